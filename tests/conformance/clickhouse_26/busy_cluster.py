"""Check a busy cluster of ClickHouse 26.11 again and again, and exit with 1 if there is a false finding.

Usage: python -m tests.conformance.clickhouse_26.busy_cluster [CHECKS]

The coordinator behaves as ZooKeeper, and then as Keeper. With each, the cluster is checked while it is healthy,
after a restart, while r2 is down, and after crashes under the load. `chsim check` runs with its default thresholds,
from one URL and as the guide's user. The servers keep their default timers. The load is five inserts a second, and
every two seconds one of `MAINTENANCE`.
"""

import json
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from threading import Event

from benchmarks.processes import NotMeasured, wait_until
from coordinator.core.tree import Flavor, behaving_as
from tests.support.clickhouse_26 import inspector_url, inspector_user, servers_on
from tests.support.incidents.reference_site import Keeper
from tests.support.inspected import chsim

_STEP_SECONDS = 0.2
_STEPS_PER_STATEMENT = 10
_CRASHES = 4
_ONE_IS_DOWN = {"replica-inactive", "replica-lost", "server-unreachable", "part-on-inactive-replica"}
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
    "ALTER TABLE events UPDATE v = v + 1 IN PARTITION {current} WHERE k % 7 = 0",
    "OPTIMIZE TABLE events PARTITION {current}",
    "ALTER TABLE events DETACH PARTITION {detached}",
    "DELETE FROM events WHERE k % 11 = 0",
    "ALTER TABLE events DROP PARTITION {dropped}",
    "ALTER TABLE events DELETE IN PARTITION {current} WHERE k % 13 = 0",
)
"""Each round fills three new partitions: it detaches one for good, drops one and keeps one.

Only one mutation rewrites all partitions, because their outdated parts make each check slower than the last.
"""


class Cluster:
    def __init__(self, keeper, servers):
        self.keeper, self.servers, self.steps = keeper, servers, count()
        self.running = list(servers)

    @contextmanager
    def load(self):
        with ThreadPoolExecutor(1) as thread:
            work = thread.submit(self._work, is_over := Event())
            try:
                yield
            finally:
                is_over.set()
            work.result()

    def _work(self, is_over):
        while not is_over.wait(_STEP_SECONDS):
            step = next(self.steps)
            statements, offset = divmod(step, _STEPS_PER_STATEMENT)
            round_, position = divmod(statements, len(MAINTENANCE))
            first = 3 * round_
            target = "all_events" if step % 3 == 0 else "events"
            rows = f"SELECT {first} + number % 3, {step} * 100 + number, 0 FROM numbers(100)"
            self._run(step, f"INSERT INTO {target} {rows}")
            if offset == 0:
                statement = MAINTENANCE[position].format(current=first, detached=first + 1, dropped=first + 2)
                self._run(round_ + position, statement)

    def _run(self, turn, statement):
        """A statement may fail only while a server is down."""
        running = self.running
        try:
            running[turn % len(running)].query(statement, {"receive_timeout": 5})
        except (NotMeasured, OSError):
            if self.running is running and len(running) == len(self.servers):
                raise

    def kill(self, server):
        self.running = [other for other in self.servers if other is not server]
        server.kill()

        def has_expired():
            self.keeper.expire_disconnected()
            return self.running[0].query("SELECT max(active_replicas) FROM system.replicas").strip() == "1"

        wait_until(has_expired, "its session expires", 60)

    def start(self, server):
        server.start()
        query = "SELECT countIf(is_readonly OR absolute_delay > 2), count() FROM system.replicas"
        wait_until(lambda: server.query(query).split() == ["0", "2"], "the replica catches up", 120)
        self.running = list(self.servers)

    def false_findings(self, checks, expected=frozenset()):
        """Return the number of checks that have another finding or exit code."""
        failures = 0
        for _ in range(checks):
            done = chsim("check", "--clickhouse", inspector_url(self.servers[0]), "--format", "jsonl")
            roots = [json.loads(line) for line in done.stdout.splitlines()]
            false = [each for root in roots for each in (root, *root["also"]) if each["kind"] not in expected]
            if done.exit_code != int(bool(expected)) or false:
                failures += 1
                print(f"Exit code {done.exit_code}:", *(f"{each['kind']}: {each['evidence']}" for each in false))
        return failures


def phases(cluster, checks):
    """Yield the name of each, and the number of its checks with a false finding."""
    r1, r2 = cluster.servers
    with cluster.load():
        yield "healthy", cluster.false_findings(checks)
    for server in cluster.servers:  # the reference has no orderly shutdown, but an idle server leaves the same
        server.query("SYSTEM FLUSH DISTRIBUTED all_events")
        for table in ("events", "recent"):
            server.query(f"SYSTEM SYNC REPLICA {table}")
        cluster.kill(server)
        cluster.start(server)
    with cluster.load():
        yield "after a restart", cluster.false_findings(checks)
        cluster.kill(r2)
        yield "r2 is down", cluster.false_findings(checks, _ONE_IS_DOWN)
        cluster.start(r2)
        failures = 0
        for crash in range(_CRASHES):
            cluster.kill(server := (r1, r2)[crash % 2])
            cluster.start(server)
            failures += cluster.false_findings(checks // _CRASHES)
        yield "after crashes", failures


def main(checks=100):
    failed = False
    for flavor in Flavor:
        with (
            behaving_as(flavor),
            tempfile.TemporaryDirectory() as folder,
            Keeper(Path(folder, "coordinator")) as keeper,
            servers_on(keeper.address, Path(folder), users=inspector_user()) as servers,
        ):
            for server in servers:
                for statement in SCHEMA:
                    server.query(statement)
            cluster = Cluster(keeper, servers)
            for name, failures in phases(cluster, int(checks)):
                print(f"{flavor.value}, {name}: {failures} of {checks} checks had a false finding.", flush=True)
                failed |= bool(failures)
            merges, expired, detached = servers[0].query(_WORK).split()
            print(
                f"There were {next(cluster.steps)} inserts. Since its start, r1 ran {merges} merges and mutations. "
                f"Its TTL removed {expired} rows, and it has {detached} detached parts."
            )
    return int(failed)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
