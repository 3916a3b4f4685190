"""The CPU time of the requests that clickhouse-connect sends for an ordinary table, compared with chdb."""

from __future__ import annotations

import http.client
import time
from collections.abc import Callable, Mapping
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from importlib import import_module
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlencode

import psutil

from benchmarks.processes import NotMeasured
from benchmarks.report import Row, compared, in_turns
from clickhouse_sim.testing import ThrowawayCluster

_ROUNDS = 7
_TABLE = """
    CREATE TABLE customers (
        id UInt64, email String, plan LowCardinality(String), created_at DateTime,
        lsn UInt64, is_deleted UInt8, synced_at DateTime64(3) DEFAULT now64()
    ) ENGINE = {}ReplacingMergeTree(lsn, is_deleted) PARTITION BY toYYYYMM(created_at) ORDER BY id
"""
_INSERT = "INSERT INTO customers (id, email, plan, created_at, lsn, is_deleted)"
_ROWS = """
    SELECT number AS id, concat(toString(id), '@example.com') AS email,
        toLowCardinality(['free', 'pro'][1 + id % 2]) AS plan,
        toDateTime('2026-01-10') + INTERVAL id % 2 MONTH AS created_at, id AS lsn, toUInt8(0) AS is_deleted
    FROM numbers({}, 3)
"""
_REVISION = {"wait_end_of_query": "1", "client_protocol_version": "54405"}
_SESSION = {
    "session_id": "bench",
    "date_time_input_format": "best_effort",
    "cast_string_to_dynamic_use_inference": "1",
    "cancel_http_readonly_queries_on_client_close": "1",
    "send_progress_in_http_headers": "1",
    "http_headers_progress_interval_ms": "120000",
}


@dataclass(frozen=True, slots=True)
class _Request:
    sql: str
    format: str = "Native"
    parameters: Mapping[str, str] = field(default_factory=dict)


_READS = {
    "handshake: version and time zone": _Request("SELECT version(), timezone()", "TabSeparated"),
    "handshake: system.settings": _Request(
        "SELECT name, value, readonly FROM system.settings LIMIT 10000", parameters={"wait_end_of_query": "1"}
    ),
    "handshake: protocol check": _Request("SELECT 1 AS check", parameters=_REVISION),
    "DESCRIBE TABLE": _Request("DESCRIBE TABLE customers", parameters=_SESSION | _REVISION),
}
_READS_PER_ROUND = 40
_INSERTS_PER_ROUND = 10


def ordinary() -> list[Row]:
    with (
        TemporaryDirectory(prefix="chsim-bench-") as folder,
        closing(import_module("chdb._chdb").connect(folder)) as chdb,
        ThrowawayCluster(3) as cluster,
        closing(http.client.HTTPConnection(cluster.host, cluster.port)) as client,
    ):
        for run, engine in ((cluster.sql, "Replicated"), (chdb.query, "")):
            run(_TABLE.format(engine))
        cluster.sql("SYSTEM STOP MERGES ON CLUSTER default customers")
        chdb.query("SYSTEM STOP MERGES customers")
        rows = [_inserts(cluster, client, chdb)]
        for what, request in _READS.items():
            body = f"{request.sql} FORMAT {request.format}".encode()
            ours = partial(_repeat, partial(_post, client, request.parameters, body))
            theirs = partial(_repeat, partial(chdb.query, request.sql, request.format))
            rows.append(_compared(what, ours, theirs, _READS_PER_ROUND))
        return rows


def _inserts(cluster: ThrowawayCluster, client: http.client.HTTPConnection, chdb: Any) -> Row:
    inserts = (_ROUNDS + 1) * _INSERTS_PER_ROUND
    blocks = [chdb.query(_ROWS.format(3 * number), "Native").bytes() for number in range(inserts)]
    our_blocks, their_blocks = iter(blocks), iter(blocks)

    def ours() -> None:
        for _ in range(_INSERTS_PER_ROUND):
            _post(client, _SESSION, f"{_INSERT} FORMAT Native\n".encode() + next(our_blocks))
        cluster.wait_until_synced()

    def theirs() -> None:
        for _ in range(_INSERTS_PER_ROUND):
            chdb.query(f"{_INSERT} SELECT * FROM format(Native, x'{next(their_blocks).hex()}')")

    return _compared("INSERT with a default, LowCardinality and 2 partitions", ours, theirs, _INSERTS_PER_ROUND)


def _repeat(read: Callable[[], object]) -> None:
    for _ in range(_READS_PER_ROUND):
        read()


def _compared(what: str, ours: Callable[[], None], theirs: Callable[[], None], requests: int) -> Row:
    mine, other = (1000 * seconds / requests for seconds in in_turns([ours, theirs], _ROUNDS, _cpu_seconds))
    return compared(f"CPU of {what}", mine, "chdb", other, "{:,.2f} ms", False)


def _cpu_seconds() -> float:
    """Include the SQL engine, which is a child process."""
    children = psutil.Process().children()
    return time.process_time() + float(sum(sum(child.cpu_times()[:2]) for child in children))


def _post(client: http.client.HTTPConnection, parameters: Mapping[str, str], body: bytes) -> None:
    client.request("POST", f"/?{urlencode(parameters)}", body)
    response = client.getresponse()
    answer = response.read()
    if response.status != 200:
        raise NotMeasured(f"The model on {body[:60]!r}: {answer[:500]!r}")
