"""Check a healthy, busy cluster of ClickHouse 26.11 again and again, and exit with 1 if there is any finding.

Usage: python -m tests.conformance.clickhouse_26.busy_cluster [SECONDS]

`chsim check` runs with its default thresholds, from one URL and as the guide's user. The servers keep their default
timers. The load is two inserts a second, and every two seconds one of `MAINTENANCE`.
"""

import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from threading import Event

from tests.support.chsim import Chsim
from tests.support.clickhouse_26 import inspector_url, inspector_user, replicas

_STEP_SECONDS = 0.5
_STEPS_PER_STATEMENT = 4
_SECONDS_BETWEEN_CHECKS = 3
_PATH = "('/clickhouse/tables/{shard}/{table}', '{replica}')"
_WORK = """
SELECT
    (SELECT sum(value) FROM system.events WHERE event IN ('ReplicatedPartMerges', 'ReplicatedPartMutations')),
    (SELECT max(k) + 1 - count() FROM recent),
    (SELECT count() FROM system.detached_parts)"""

SCHEMA = (
    f"CREATE TABLE events (p UInt32, k UInt64, v UInt64) ENGINE = ReplicatedMergeTree{_PATH} "
    "PARTITION BY p ORDER BY k",
    f"CREATE TABLE recent (at DateTime, k UInt64) ENGINE = ReplicatedMergeTree{_PATH} ORDER BY k "
    "TTL at + INTERVAL 10 SECOND SETTINGS merge_with_ttl_timeout = 10",
    "CREATE MATERIALIZED VIEW to_recent TO recent AS SELECT now() AS at, k FROM events",
    "CREATE TABLE all_events AS events ENGINE = Distributed(default, default, events, k)",
)
MAINTENANCE = (
    "ALTER TABLE events UPDATE v = v + 1 WHERE k % 7 = 0",
    "OPTIMIZE TABLE events PARTITION {current}",
    "ALTER TABLE events DETACH PARTITION {detached}",
    "DELETE FROM events WHERE k % 11 = 0",
    "ALTER TABLE events DROP PARTITION {dropped}",
    "ALTER TABLE events DELETE WHERE k % 13 = 0",
)
"""Each round fills three new partitions: it detaches one for good, drops one and keeps one."""


def load(servers, is_over):
    """Return the number of inserts."""
    for step in count():
        server = servers[step % len(servers)]
        statements, offset = divmod(step, _STEPS_PER_STATEMENT)
        round_, position = divmod(statements, len(MAINTENANCE))
        first = 3 * round_
        target = "all_events" if step % 3 == 0 else "events"
        server.query(f"INSERT INTO {target} SELECT {first} + number % 3, {step} * 100 + number, 0 FROM numbers(100)")
        if offset == 0:
            statement = MAINTENANCE[position].format(current=first, detached=first + 1, dropped=first + 2)
            servers[(round_ + position) % len(servers)].query(statement)
        if is_over.wait(_STEP_SECONDS):
            return step + 1
    return None


def main(seconds=900):
    with tempfile.TemporaryDirectory() as folder, replicas(Path(folder), users=inspector_user()) as servers:
        for server in servers:
            for statement in SCHEMA:
                server.query(statement)
        chsim, is_over, started = Chsim(Path(folder, "none")), Event(), time.monotonic()
        checks = failures = 0
        with ThreadPoolExecutor(1) as thread:
            inserts = thread.submit(load, servers, is_over)
            try:
                while time.monotonic() - started < float(seconds) and not inserts.done():
                    done = chsim.run("check", "--clickhouse", inspector_url(servers[0]), "--format", "jsonl")
                    checks += 1
                    if done.returncode or done.stdout:
                        failures += 1
                        print(f"After {time.monotonic() - started:.0f} s, exit code {done.returncode}:")
                        print(done.stdout + done.stderr, flush=True)
                    is_over.wait(_SECONDS_BETWEEN_CHECKS)
            finally:
                is_over.set()
        merges, expired, detached = servers[0].query(_WORK).split()
        print(
            f"{failures} of {checks} checks had a finding in {time.monotonic() - started:.0f} s, during "
            f"{inserts.result()} inserts. r1 ran {merges} merges and mutations, its TTL removed {expired} rows, "
            f"and it has {detached} detached parts."
        )
        return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
