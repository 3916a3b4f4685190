"""`chsim check` of real servers from one URL, compared with --zookeeper and the URL of each server."""

from __future__ import annotations

import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from benchmarks.clickhouse_server import ClickHouseServer, join_in_cluster
from benchmarks.processes import LOOPBACK, NotInstalled, NotMeasured
from benchmarks.report import Row, compared, in_turns
from benchmarks.zookeeper import ZooKeeper

_TABLES, _PARTS = 1000, 5


def one_url() -> list[Row]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        try:
            zookeeper = stack.enter_context(ZooKeeper(folder / "zk")).address
            servers = [ClickHouseServer(name, folder / name, zookeeper) for name in ("r1", "r2")]
        except NotInstalled as missing:
            return [Row("chsim check from one URL", str(missing))]
        join_in_cluster(servers)
        for server in servers:
            stack.callback(server.kill)
            server.start()
        first, second = (f"--clickhouse={LOOPBACK}:{server.http_port}" for server in servers)
        _create(servers, range(1))
        (alone,) = in_turns([partial(_check, "t0", first)])
        _create(servers, range(1, _TABLES))
        (named,) = in_turns([partial(_check, "t0", first)])
        through, direct = in_turns(
            [partial(_check, first), partial(_check, first, second, "--zookeeper", zookeeper)], 3
        )
        before = list(map(_queries, servers))
        _check(first)
        queries = max(_queries(server) - count for server, count in zip(servers, before, strict=True))
    name = f"chsim check from one URL, {_TABLES:,} tables"
    return [
        compared(name, through, "--zookeeper and two URLs", direct, "{:,.1f} s", False, target=1.5),
        compared(name, queries, "the limit for one server", 200, "{:,.0f} queries", False, target=1),
        compared("one of those tables", named, "a cluster of one table", alone, "{:,.2f} s", False, target=2),
    ]


def _create(servers: Sequence[ClickHouseServer], numbers: range) -> None:
    for number in numbers:
        engine = f"ReplicatedMergeTree('/clickhouse/tables/{{shard}}/t{number}', '{{replica}}')"
        for server in servers:
            server.query(f"CREATE TABLE t{number} (k UInt64) ENGINE = {engine} PARTITION BY k ORDER BY k")
        servers[0].query(f"INSERT INTO t{number} SELECT number FROM numbers({_PARTS})")
    for number in numbers:
        servers[1].query(f"SYSTEM SYNC REPLICA default.t{number}")


def _queries(server: ClickHouseServer) -> int:
    """Return how many it has received, including those from other servers."""
    return int(server.query("SELECT value FROM system.events WHERE event = 'Query'"))


def _check(*arguments: str) -> None:
    command = [sys.executable, "-m", "clickhouse_sim", "check", *arguments]
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode:
        raise NotMeasured(f"chsim check exited with {done.returncode}: {done.stdout[:500]} {done.stderr.strip()}")
