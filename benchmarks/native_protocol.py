"""The same prebuilt blocks over the native protocol and over HTTP, each on one persistent connection."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
from clickhouse_driver import Client

from benchmarks.clickhouse_server import HttpConnection
from benchmarks.our_pair import OurPair
from benchmarks.processes import NotMeasured
from benchmarks.report import Row, compared, in_turns
from clickhouse_sim.endpoints.native.protocol import ClientPacket
from clickhouse_sim.formats.native.binary import strings, varints
from clickhouse_sim.formats.native.block import Block, EncodedColumn
from clickhouse_sim.formats.native.revisions import REVISION

_SETTINGS = {"async_insert": 0}
_INSERT = "INSERT INTO default.t FORMAT"
_DAY = (20_000).to_bytes(2, "little")


def native_protocol(inserts: int) -> list[Row]:
    """Measure the median latency of synchronous inserts. The protocols take turns after every insert."""
    with (
        TemporaryDirectory(prefix="chsim-bench-") as folder,
        OurPair(Path(folder, "pair"), None) as pair,
        closing(HttpConnection(pair.http_port(0))) as http,
        Client("127.0.0.1", pair.native_port(0), settings=_SETTINGS) as client,
    ):
        pair.stop(1)  # fetches and merges would run during the other protocol's turn
        client.execute("SYSTEM STOP MERGES default.t")
        rows, sent = [], 0
        for size, rounds in ((1, min(inserts, 200)), (100_000, min(inserts, 30))):
            rows += _latencies(client, http, sent, size, rounds)
            sent += 3 * size * (rounds + 1)
        if (stored := pair.rows(0)) != sent:
            raise NotMeasured(f"{pair.name} has {stored} of {sent} rows")
        return rows


def _latencies(client: Client, http: HttpConnection, first_key: int, size: int, rounds: int) -> list[Row]:
    rng = random.Random(0)
    texts = [strings(rng.randbytes(rng.randrange(17)).hex()) for _ in range(size)]  # 16 bytes on average
    keys = np.arange(first_key, first_key + 3 * (rounds + 1) * size, dtype="<u8").reshape(3, rounds + 1, size)
    packets = [_data_packet(_block(each, texts)) for each in keys[0]]
    bodies = {
        "Native": [_block(each, texts).encoded() for each in keys[1]],
        "RowBinary": [_row_binary(each, texts) for each in keys[2]],
    }

    def over_http(format: str) -> Callable[[], object]:
        return lambda: http.query(f"{_INSERT} {format}", bodies[format].pop(), _SETTINGS)

    ours, *others = in_turns([lambda: _insert(client, packets.pop()), *map(over_http, bodies)], rounds)
    return [
        compared(
            f"TCP insert, {size:,}-row block", 1000 * ours, f"HTTP, {name}", 1000 * other, "{:,.2f} ms", False, 1
        )
        for name, other in zip(bodies, others, strict=True)
    ]


def _insert(client: Client, packet: bytes) -> None:
    """Follow the driver's steps without its encoding of values, which the HTTP side does not include either."""
    client.connection.send_query(f"{_INSERT} Native")
    client.connection.send_external_tables(None)
    client.receive_sample_block()
    for each in (packet, _data_packet(Block())):
        client.connection.socket.sendall(each)
        client.receive_profile_events()
    client.receive_end_of_insert_query()


def _data_packet(block: Block) -> bytes:
    return varints(ClientPacket.DATA) + strings("") + block.encoded(REVISION)


def _block(keys: np.ndarray, texts: list[bytes]) -> Block:
    columns = (("d", "Date", _DAY * len(keys)), ("k", "UInt64", keys.tobytes()), ("s", "String", b"".join(texts)))
    return Block(tuple(EncodedColumn(*each) for each in columns), len(keys))


def _row_binary(keys: np.ndarray, texts: list[bytes]) -> bytes:
    return b"".join(_DAY + key.to_bytes(8, "little") + text for key, text in zip(keys.tolist(), texts, strict=True))
