"""Record the branches of the source that each test reaches, also in its child processes. Needs Python 3.14.

`scripts/propose-ci-tests` copies this file into an environment of its own, where every process calls `start` and
pytest loads it as a plug-in. Each pytest worker has one log, to which its children append too:

    test    slow    tests/e2e/test_sql.py::test_insert
    branch  replica/replication/keeper/block_number.py:41:96:120
    call    1.52    passed

coverage.py does not fit: it saves a process's data at the exit, and many tests kill their servers.
"""

from __future__ import annotations

import fcntl
import os
import sys
from os import write  # bound now, because some tests replace functions of `os`

_PACKAGES = ("clickhouse_sim/", "replica/", "coordinator/")
_ROOT = os.environ.get("BRANCHES_ROOT", "") + "/"

_FIRST_DESCRIPTOR = 900  # above those that a process would reuse after closing all of its own

_log: int | None = None
_previous_tier = None


def start() -> None:
    """Log the first call of each function, and the first time that each side of a branch is taken."""
    monitoring = sys.monitoring
    tool, events = monitoring.COVERAGE_ID, monitoring.events
    if monitoring.get_tool(tool):  # a virtual environment reads its .pth files twice
        return
    # verify would take the log for a file that the copies of a verified program share.
    if "BRANCHES_LOG" in os.environ and "CHSIM_STATE_DIR" not in os.environ:
        _open_log()
    monitoring.use_tool_id(tool, "branches")
    for event in (events.PY_START, events.BRANCH_LEFT, events.BRANCH_RIGHT):
        monitoring.register_callback(tool, event, _reached)
    monitoring.set_events(tool, events.PY_START | events.BRANCH_LEFT | events.BRANCH_RIGHT)


def _open_log() -> None:
    """Open it once: verify has a thread in which `open` blocks until that same thread has started its listener."""
    global _log
    opened = os.open(os.environ["BRANCHES_LOG"], os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)
    _log = fcntl.fcntl(opened, fcntl.F_DUPFD_CLOEXEC, _FIRST_DESCRIPTOR)
    os.close(opened)


def _reached(code, offset, destination=0):
    file = code.co_filename.removeprefix(_ROOT)
    if file.startswith(_PACKAGES):
        _append("branch", f"{file}:{code.co_firstlineno}:{offset}:{destination}")
    return sys.monitoring.DISABLE


def _append(*fields: str) -> None:
    if _log is None:
        return
    try:
        write(_log, ("\t".join(fields) + "\n").encode())
    except OSError:  # the process has closed the log, or a test has limited the size of files
        return


def pytest_runtest_protocol(item) -> None:
    from tests.tiers.selection import tier_of

    global _previous_tier
    if _log is None:
        os.environ["BRANCHES_LOG"] = f"{os.environ['BRANCHES_FOLDER']}/{os.getpid()}.tsv"
        _open_log()
    tier = tier_of(item)
    _append("test", tier, item.nodeid)
    # All quick tests run in CI, so it does not matter which of them reaches a branch.
    if tier != "quick" or _previous_tier != "quick":
        sys.monitoring.restart_events()
    _previous_tier = tier


def pytest_runtest_logreport(report) -> None:
    _append(report.when, f"{report.duration:.3f}", report.outcome)
