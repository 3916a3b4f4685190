"""`chsim check` from one URL, compared with --zookeeper and the URL of each server.

The model's system.zookeeper takes a list of paths, as current releases do. ClickHouse 18.16 needs a SELECT for each.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

from benchmarks.clickhouse_server import ClickHouseServer, HttpConnection, join_in_cluster
from benchmarks.processes import LOOPBACK, NotInstalled, NotMeasured
from benchmarks.report import Row, compared, in_turns
from benchmarks.zookeeper import ZooKeeper

_TABLES, _PARTS = 1000, 5
_FREE_PORTS = {"CHSIM_HTTP_PORT": "0", "CHSIM_NATIVE_PORT": "0"}
_REAL_QUERIES = "SELECT value FROM system.events WHERE event = 'Query'"  # includes those from other servers
_MODEL_QUERIES = "SELECT count() FROM system.query_log WHERE type != 'QueryStart' AND query ILIKE '%system.%'"

_Start = Callable[[ExitStack, Path, str], list[int]]
"""Starts two replicas in a folder and on a ZooKeeper, and returns their HTTP ports."""


def one_url() -> list[Row]:
    try:
        return _measure("the model", _start_model, _MODEL_QUERIES) + _measure("18.16", _start_real, _REAL_QUERIES)
    except NotInstalled as missing:
        return [Row("chsim check from one URL", str(missing))]


def _measure(servers: str, start: _Start, count_queries: str) -> list[Row]:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        zookeeper = stack.enter_context(ZooKeeper(folder / "zk")).address
        ports = start(stack, folder, zookeeper)
        first, second = (f"--clickhouse={LOOPBACK}:{port}" for port in ports)
        check = partial(_chsim, "check", first)
        _create(ports, range(1))
        (alone,) = in_turns([partial(check, "t0")])
        _create(ports, range(1, _TABLES))
        (named,) = in_turns([partial(check, "t0")])
        through, direct = in_turns([check, partial(check, second, "--zookeeper", zookeeper)], 3)
        before = int(_query(ports[0], count_queries))
        check()
        queries = int(_query(ports[0], count_queries)) - before
    name = f"chsim check from one URL, {_TABLES:,} tables on {servers}"
    return [
        compared(name, through, "--zookeeper and two URLs", direct, "{:,.1f} s", False, target=1.5),
        compared(name, queries, "the limit for one server", 200, "{:,.0f} queries", False, target=1),
        compared("one of those tables", named, "a cluster of one table", alone, "{:,.2f} s", False, target=2),
    ]


def _start_model(stack: ExitStack, folder: Path, zookeeper: str) -> list[int]:
    directory = f"--dir={folder / 'cluster'}"
    _chsim("up", "--replicas=2", f"--zookeeper={zookeeper}", directory)
    stack.callback(_chsim, "down", directory)
    members = map(json.loads, _chsim("status", "--format=jsonl", directory).splitlines())
    return [int(member["http"].rpartition(":")[2]) for member in members if member["http"]]


def _start_real(stack: ExitStack, folder: Path, zookeeper: str) -> list[int]:
    servers = [ClickHouseServer(name, folder / name, zookeeper) for name in ("r1", "r2")]
    join_in_cluster(servers)
    for server in servers:
        stack.callback(server.kill)
        server.start()
    return [server.http_port for server in servers]


def _create(ports: Sequence[int], numbers: range) -> None:
    for number in numbers:
        engine = f"ReplicatedMergeTree('/clickhouse/tables/{{shard}}/t{number}', '{{replica}}')"
        for port in ports:
            _query(port, f"CREATE TABLE t{number} (k UInt64) ENGINE = {engine} PARTITION BY k ORDER BY k")
        _query(ports[0], f"INSERT INTO t{number} SELECT number FROM numbers({_PARTS})")
    for number in numbers:
        _query(ports[1], f"SYSTEM SYNC REPLICA default.t{number}")


def _query(port: int, statement: str) -> str:
    with closing(HttpConnection(port)) as connection:
        return connection.query(statement)


def _chsim(*arguments: str) -> str:
    command = [sys.executable, "-m", "clickhouse_sim", *arguments]
    done = subprocess.run(command, capture_output=True, text=True, env=os.environ | _FREE_PORTS)
    if done.returncode:
        raise NotMeasured(f"chsim {arguments[0]} exited with {done.returncode}: {done.stdout[:500]} {done.stderr}")
    return done.stdout
