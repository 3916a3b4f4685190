"""Inserts into ClickHouse 18.16, directly and through the proxy of `verify --against` in a run without faults."""

from __future__ import annotations

import multiprocessing
import resource
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from itertools import count
from multiprocessing.connection import Connection
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import cast

from clickhouse_driver import Client

from benchmarks.blocks import COLUMNS, ORDER_BY, PARTITION_BY, Block
from benchmarks.clickhouse_server import ClickHouseServer, HttpConnection
from benchmarks.processes import LOOPBACK, NotInstalled, NotMeasured
from benchmarks.report import Row, compared, in_turns
from benchmarks.zookeeper import ZooKeeper
from clickhouse_sim.verify.backends.authority import Authority
from clickhouse_sim.verify.backends.proxy.backend import ServerBackend
from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.injection.listener import Listener
from clickhouse_sim.verify.options import Options

_ROWS, _ROUNDS = 100_000, 7
_IN_A_ROW = 8  # the proxy finishes the record of an insert during the next one
_SCHEMA = (
    f"CREATE TABLE t ({', '.join(map(' '.join, COLUMNS))}) ENGINE = ReplicatedMergeTree PARTITION BY {PARTITION_BY} "
    f"ORDER BY {ORDER_BY} SETTINGS max_bytes_to_merge_at_max_space_in_pool = 1, parts_to_delay_insert = 1000, "
    "parts_to_throw_insert = 1000"
)

_Insert = Callable[[], object]


class _NoProgram:
    """Without faults, a backend calls no other method of its listener."""

    def on_write(self, statement: Statement) -> None: ...


def verify_proxy() -> list[Row]:
    """The proxy has its own process. Its time includes the guard and the recording of each insert."""
    with TemporaryDirectory(prefix="chsim-bench-") as folder, ExitStack() as stack:
        try:
            zookeeper = stack.enter_context(ZooKeeper(Path(folder, "zookeeper")))
            server = ClickHouseServer("r1", Path(folder, "r1"), zookeeper.address)
        except NotInstalled as missing:
            return [Row("proxy", "not measured", str(missing))]
        stack.callback(server.kill)
        server.start()
        pipe, theirs = multiprocessing.Pipe()
        url = f"http://{LOOPBACK}:{server.http_port}?native_port={server.tcp_port}"
        proxy = multiprocessing.get_context("spawn").Process(target=_serve, args=(url, theirs))
        proxy.start()
        theirs.close()
        stack.callback(proxy.join)
        stack.callback(pipe.close)
        return list(_measured(server, pipe))


def _measured(server: ClickHouseServer, proxy: Connection) -> Iterator[Row]:
    http, native = zip(proxy.recv(), (server.http_port, server.tcp_port), strict=True)
    keys, sent = count(0, 10 * _ROWS), 0
    for name, ports, prepare in (
        ("HTTP, RowBinary", http, _row_binary),
        ("HTTP, JSONEachRow", http, _json),
        ("native, clickhouse-driver", native, _native),
    ):
        works = [
            prepare(port, [Block(next(keys), _ROWS) for _ in range(_IN_A_ROW * (_ROUNDS + 1))]) for port in ports
        ]
        turns = [partial(_repeated, work) for work in works]
        ours, direct = (_IN_A_ROW * _ROWS / seconds for seconds in in_turns(turns, _ROUNDS))
        yield compared(f"proxy, {name}", ours, "direct", direct, "{:,.0f} rows/s", True, 0.8)
        usual = _peak_megabytes(proxy)
        prepare(ports[0], [Block(next(keys), 10 * _ROWS)])()
        yield compared(
            "  peak memory at 10 times the rows", _peak_megabytes(proxy), "before", usual, "{:,.0f} MB", False, 1.05
        )
        sent += _ROWS * (2 * _IN_A_ROW * (_ROUNDS + 1) + 10)
    if (stored := int(server.query("SELECT count() FROM t"))) != sent:
        raise NotMeasured(f"ClickHouse has {stored} of {sent} rows")


def _repeated(insert: _Insert) -> None:
    for _ in range(_IN_A_ROW):
        insert()


def _row_binary(port: int, blocks: list[Block]) -> _Insert:
    return _over_http(port, "RowBinary", [block.row_binary for block in blocks])


def _json(port: int, blocks: list[Block]) -> _Insert:
    line = b'{"d":"2024-10-04","k":%d,"s":"%016d"}\n'
    return _over_http(port, "JSONEachRow", [b"".join(line % (k, k) for k in block.keys.tolist()) for block in blocks])


def _over_http(port: int, data_format: str, bodies: list[bytes]) -> _Insert:
    send = partial(HttpConnection(port).query, f"INSERT INTO t FORMAT {data_format}")
    return lambda: send(bodies.pop())


def _native(port: int, blocks: list[Block]) -> _Insert:
    client, batches = Client(LOOPBACK, port), [list(block.arrow.to_pydict().values()) for block in blocks]
    waiting = iter(batches)
    return lambda: client.execute("INSERT INTO t VALUES", next(waiting), columnar=True)


def _peak_megabytes(proxy: Connection) -> float:
    proxy.send(None)
    return float(proxy.recv()) / 1000


def _serve(url: str, pipe: Connection) -> None:
    options = Options((), against=(url,))
    with TemporaryDirectory() as folder, closing(ServerBackend(options, _SCHEMA, Authority(Path(folder)))) as backend:
        backend.reset(Conditions(), None, cast(Listener, _NoProgram()))
        backend.start()
        pipe.send([int(backend.environment()[name]) for name in ("CLICKHOUSE_PORT", "CLICKHOUSE_NATIVE_PORT")])
        try:
            while pipe.recv() is None:
                pipe.send(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss)
        except EOFError:
            return
