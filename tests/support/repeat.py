"""`--repeat-for=SECONDS`: run each test again until it fails or the time is used up, to expose rare races.

Fixtures of the module are kept, so a test that cannot run twice on them fails in run 2.
"""

from __future__ import annotations

import time
from itertools import count

import pytest
from _pytest.runner import runtestprotocol

_MAX_RUNS = 1000


def pytest_addoption(parser):
    parser.addoption("--repeat-for", type=float, default=0, metavar="SECONDS", help="repeat each test for so long")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item, nextitem):
    if not (seconds := item.config.getoption("--repeat-for")):
        return None
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    deadline = time.monotonic() + seconds
    for run in count(1):
        item._report_sections.clear()
        reports = runtestprotocol(item, log=False, nextitem=item.parent)
        if not all(each.passed for each in reports) or time.monotonic() > deadline or run == _MAX_RUNS:
            break
    item.session._setupstate.teardown_exact(nextitem)
    for report in reports:
        if report.failed:
            report.sections.append(("Repetition", f"failed in run {run}"))
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True
