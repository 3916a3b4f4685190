"""Each guarantee of what stands in front of a table has a broken variant, and its own tests catch it.

A broken variant is one small edit of the source, applied while its module is imported; then the tests that it names
must fail. What only a whole history shows is broken in `test_dedupe_scenario.py` and
`test_partition_log_scenario.py`.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from benchmarks.postgres_server import postgres_binaries
from tests.support.paths import ROOT

GATEWAY, LOG = "clickhouse_sim/ingest/gateway", "clickhouse_sim/ingest/partition_log"

_RUN = """
import importlib.util, sys
root, file, old, new, tests, names = sys.argv[1:]
spec = importlib.util.spec_from_file_location("broken_protocols", f"{root}/tests/simulation/broken_protocols.py")
broken_protocols = sys.modules["broken_protocols"] = importlib.util.module_from_spec(spec)
spec.loader.exec_module(broken_protocols)
breaker = broken_protocols._Breaker(broken_protocols.BrokenProtocol("", "", (), ((file, old, new),)))
sys.meta_path.insert(0, breaker)
sys.path.insert(0, root)
import pytest
options = ["-x", "-q", "-p", "no:cacheprovider", "--hypothesis-seed=0", "-c", f"{root}/pyproject.toml"]
ended = pytest.main([*options, f"{root}/{tests}", "-k", names, "-m", "not search"])
sys.exit(int(ended) if breaker.applied else 99)
"""


class Broken(NamedTuple):
    """`file` without its ending, the text that stands there once, what stands there instead, the tests to fail."""

    what: str
    file: str
    old: str
    new: str
    tests: str
    names: str


BROKEN = [
    # The gateway.
    Broken(
        "a preset has another window",
        f"{GATEWAY}/windows",
        "Windows(480, 900)",
        "Windows(480, 960)",
        "test_dedupe_gateway",
        "preset",
    ),
    Broken(
        "a window may exceed its maximum",
        f"{GATEWAY}/windows",
        "if sliding_window_seconds > max_sliding_window_seconds:",
        "if False:",
        "test_dedupe_gateway",
        "",
    ),
    Broken(
        "an infinite window is taken",
        f"{GATEWAY}/windows",
        "0 < value < math.inf",
        "0 < value",
        "test_dedupe_gateway",
        "window or duration or finite",
    ),
    Broken(
        "update_window leaves its bounds",
        f"{GATEWAY}/gateway",
        "min(max(seconds, self._windows.sliding_seconds), self._windows.max_seconds)",
        "seconds",
        "test_dedupe_gateway",
        "update",
    ),
    Broken(
        "update_window takes what is no number of seconds",
        f"{GATEWAY}/gateway",
        "if is_duration(seconds):",
        "if True:",
        "test_dedupe_gateway",
        "update",
    ),
    Broken(
        "the window that is configured is not the one that counts",
        f"{GATEWAY}/gateway",
        "now - _milliseconds(self._window_seconds)",
        "now - _milliseconds(self._windows.max_seconds)",
        "test_dedupe_model",
        "",
    ),
    Broken(
        "what is exactly as old as the window goes",
        f"{GATEWAY}/window_memory",
        "if self._accepted_at[oldest] >= at_ms:",
        "if self._accepted_at[oldest] > at_ms:",
        "test_dedupe_gateway",
        "",
    ),
    Broken(
        "destroy keeps the counts",
        f"{GATEWAY}/gateway",
        "self._accepted = self._dropped = 0\n        self._ledger = None",
        "self._ledger = None",
        "test_dedupe_gateway",
        "destroy",
    ),
    Broken(
        "destroy leaves the gateway's own ledger open",
        f"{GATEWAY}/gateway",
        "            self._own_ledger.close()",
        "            pass",
        "test_dedupe_ledger",
        "",
    ),
    Broken(
        "path and caller's ledger may be given both",
        f"{GATEWAY}/gateway",
        "if path is not None and identity_ledger is not None:",
        "if False:",
        "test_dedupe_gateway",
        "",
    ),
    Broken(
        "the capacity need not be given",
        f"{GATEWAY}/gateway",
        "if path is None or max_identities is None:",
        "max_identities = max_identities or 10**9\n    if path is None:",
        "test_dedupe_gateway",
        "",
    ),
    Broken(
        "a full ledger evicts nothing, and takes one more",
        f"{GATEWAY}/sqlite_ledger",
        "CHECK (stored_identities <= max_identities)",
        "CHECK (stored_identities <= max_identities + 1)",
        "test_dedupe_ledger",
        "",
    ),
    Broken(
        "a claim does not wait for the disk",
        f"{GATEWAY}/sqlite_ledger",
        'connection.execute("PRAGMA synchronous = FULL")',
        'connection.execute("PRAGMA synchronous = OFF")',
        "test_dedupe_ledger",
        "",
    ),
    Broken(
        "a file may hold unknown fields",
        f"{GATEWAY}/config_file",
        "if field not in _FIELDS:\n            raise",
        "if field not in _FIELDS:\n            continue\n            raise",
        "test_dedupe_config_file",
        "",
    ),
    Broken(
        "a file may mix a preset with windows",
        f"{GATEWAY}/config_file",
        "if preset is not None and windows != [None, None]:",
        "if False:",
        "test_dedupe_config_file",
        "",
    ),
    # The partition log.
    Broken(
        "partitions share a request key",
        f"{LOG}/identity",
        "_SEPARATOR.join((queue, partition, transaction_id))",
        "_SEPARATOR.join((queue, transaction_id))",
        "test_partition_log_contract",
        "different_partition",
    ),
    Broken(
        "window 0 writes no hashes",
        f"{LOG}/push",
        'sidecar.append(partition.id, base, now, b"".join(hashes), body)',
        "sidecar.append(partition.id, base, now, bytes(16 * len(hashes)) if not "
        'partition.options.dedup_window_seconds else b"".join(hashes), body)',
        "test_partition_log_contract",
        "window_seconds_0",
    ),
    Broken(
        "the purge watermark is no lower bound",
        f"{LOG}/push",
        "after = max(verified, partition.txns_start - 1)",
        "after = verified",
        "test_partition_log_contract",
        "lower_bounds",
    ),
    Broken(
        "what the broker vouches for is probed all the same",
        f"{LOG}/push",
        "after = max(verified, partition.txns_start - 1)",
        "after = partition.txns_start - 1",
        "test_partition_log_contract",
        "lower_bounds",
    ),
    Broken(
        "locks are taken as the bundle stands",
        f"{LOG}/push",
        "transaction.lock(sorted(segment.partition_id for segment in bundle))",
        "transaction.lock([segment.partition_id for segment in bundle])",
        "test_partition_log_contract",
        "order",
    ),
    Broken(
        "a duplicate writes its segment",
        f"{LOG}/push",
        "    if not originals:\n",
        "    if True:\n",
        "test_partition_log_contract",
        "nothing_written or savepoint",
    ),
    Broken(
        "configure keeps what is left out",
        f"{LOG}/sql_transaction",
        "dedup_window_seconds = excluded.dedup_window_seconds,",
        "dedup_window_seconds = queues.dedup_window_seconds,",
        "test_partition_log_contract",
        "configure_called",
    ),
    Broken(
        "a transaction with a duplicate commits the rest",
        f"{LOG}/log",
        "                if receipt.status is PushStatus.DUPLICATE:",
        "                if False:",
        "test_partition_log_contract",
        "duplicate_inside_a_transaction",
    ),
    Broken(
        "the sidecar goes with the messages",
        f"{LOG}/retention",
        "min(log_start, in_window)",
        "log_start",
        "test_partition_log_contract",
        "deleted_by_retention",
    ),
    Broken(
        "hydration has no slack",
        f"{LOG}/cache",
        "SLACK_SECONDS = 5",
        "SLACK_SECONDS = 0",
        "test_partition_log_contract",
        "hydration",
    ),
    Broken(
        "a changed window is forgotten when the old one returns",
        f"{LOG}/cache",
        "entry.stale |= entry.window_seconds != window_seconds",
        "entry.stale = entry.window_seconds != window_seconds",
        "test_partition_log_cache",
        "sticky",
    ),
    Broken(
        "an overlap is no reason for a rebuild",
        f"{LOG}/cache",
        "entry.stale = True  # no allocator that only grows does this",
        "pass",
        "test_partition_log_cache",
        "overlap",
    ),
    Broken(
        "a rebuild is admitted up to the cap",
        f"{LOG}/cache",
        "ADMISSION_PERCENT = 90",
        "ADMISSION_PERCENT = 100",
        "test_partition_log_cache",
        "figures",
    ),
    Broken(
        "there is no cool-down",
        f"{LOG}/cache",
        "COOLDOWN_SECONDS = 30",
        "COOLDOWN_SECONDS = 0",
        "test_partition_log_cache",
        "figures",
    ),
    Broken(
        "who was used just now is evicted",
        f"{LOG}/cache",
        "RECENT_USE_SECONDS = 5",
        "RECENT_USE_SECONDS = 0",
        "test_partition_log_cache",
        "figures",
    ),
    Broken(
        "warnings come as they may",
        f"{LOG}/cache",
        "WARNING_SECONDS = 60",
        "WARNING_SECONDS = 0",
        "test_partition_log_cache",
        "figures",
    ),
    Broken(
        "side maps grow for ever",
        f"{LOG}/soft_map",
        "if len(self._values) > self._cap:",
        "if False:",
        "test_partition_log_cache",
        "soft_cap",
    ),
    Broken(
        "a block goes with its first stale hash",
        f"{LOG}/hash_blocks",
        "self._hot_newest = max(self._hot_newest, created_at)",
        "self._hot_newest = self._hot_newest or created_at",
        "test_partition_log_cache",
        "stale or superset",
    ),
    Broken(
        "a sealed block goes a little early",
        f"{LOG}/hash_blocks",
        "self._sealed[0].newest < before",
        "self._sealed[0].newest < before + 1_000_000",
        "test_partition_log_verdicts",
        "",
    ),
    Broken(
        "the memo lives longer",
        f"{LOG}/log",
        "MEMO_SECONDS = 30",
        "MEMO_SECONDS = 31",
        "test_partition_log_verdicts",
        "memo",
    ),
]

_IN_POSTGRES = [
    Broken(what, f"{LOG}/postgres_functions", old, new, "test_log_push_one", "")
    for what, old, new in (
        (
            "the last occurrence is taken for the original",
            "min(t.base_offset + th.idx)",
            "max(t.base_offset + th.idx)",
        ),
        ("the row is not locked", "    FOR UPDATE;", "    ;"),
        ("the purge watermark is no bound", ", v_txns_start - 1)", ", -1)"),
        ("the vouch is no bound", "greatest(coalesce(p_verified, -1), ", "greatest(-1, "),
        ("the window has no end", "t.created_at >= log_push_one_v1.created_at - p_window * 1000000", "true"),
        ("a duplicate goes on to write", "            RETURN;\n", ""),
        ("time goes back", "greatest(log_now(), v_written_at)", "log_now()"),
    )
]


@pytest.mark.search
@pytest.mark.parametrize("broken", BROKEN, ids=[each.what for each in BROKEN])
def test_its_own_tests_catch_it(broken: Broken, tmp_path: Path) -> None:
    _see_it_caught(broken, tmp_path)


@pytest.mark.search
@pytest.mark.skipif(postgres_binaries() is None, reason="PostgreSQL is not installed here")
@pytest.mark.parametrize("broken", _IN_POSTGRES, ids=[each.what for each in _IN_POSTGRES])
def test_the_tests_of_the_stored_procedure_catch_it(broken: Broken, tmp_path: Path) -> None:
    _see_it_caught(broken, tmp_path)


def _see_it_caught(broken: Broken, folder: Path) -> None:
    file = f"{broken.file}.py"
    assert (ROOT / file).read_text("utf-8").count(broken.old) == 1, "the text to break must stand there once"
    tests = f"tests/clickhouse_sim/ingest/{broken.tests}.py"
    done = subprocess.run(
        [sys.executable, "-c", _RUN, str(ROOT), file, broken.old, broken.new, tests, broken.names],
        cwd=folder,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1, f"not noticed ({done.returncode}):\n{done.stdout[-800:]}{done.stderr[-800:]}"
