"""Read the packets of a client, after their type. Every function raises ClickHouseError for a malformed one."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from clickhouse_sim.access.credentials import DEFAULT_USER, Credentials
from clickhouse_sim.endpoints.compressed_blocks import decompress_blocks
from clickhouse_sim.endpoints.native.settings import read_parameters, read_settings
from clickhouse_sim.formats.native.binary import IncorrectData, Reader
from clickhouse_sim.formats.native.block import Block, read_block
from clickhouse_sim.formats.native.revisions import Since
from replica.storage.runtime.insert_memory import Reservation

_TCP_INTERFACE, _HTTP_INTERFACE = 1, 2
_NO_QUERY, _SECONDARY_QUERY = 0, 2
_COMPLETE_STAGE = 2


@dataclass(frozen=True, slots=True)
class Hello:
    revision: int
    database: str
    credentials: Credentials


@dataclass(frozen=True, slots=True)
class Query:
    """Another server may ask for an intermediate result (`is_partial`) or for only some rows (`shares_reading`)."""

    id: str
    settings: Mapping[str, str]
    is_partial: bool
    is_compressed: bool
    text: bytes
    parameters: Mapping[str, str]
    is_forwarded: bool
    shares_reading: bool


def read_hello(reader: Reader) -> Hello:
    reader.string()  # the client's name
    _major, _minor, revision = reader.varint(), reader.varint(), reader.varint()
    database, user, password = reader.string(), reader.string(), reader.string()
    return Hello(revision, database or "default", Credentials(user or DEFAULT_USER, password))


def read_query(reader: Reader, revision: int) -> Query:
    query_id = reader.string()
    kind = reader.byte()
    shares_reading = kind != _NO_QUERY and _read_client_info(reader, revision)
    settings = read_settings(reader, revision)
    if revision >= Since.INTERSERVER_SECRET:
        reader.string()
    stage, compression, text = reader.varint(), reader.varint(), reader.read(reader.varint())
    parameters = read_parameters(reader) if revision >= Since.PARAMETERS else {}
    is_partial, is_forwarded = stage != _COMPLETE_STAGE, kind == _SECONDARY_QUERY
    return Query(query_id, settings, is_partial, bool(compression), text, parameters, is_forwarded, shares_reading)


def read_data(reader: Reader, revision: int, memory: Reservation, *, is_compressed: bool) -> tuple[str, Block]:
    """Return the name of an external table or scalar, and the block."""
    name = reader.string()
    source = Reader(decompress_blocks(reader)) if is_compressed else reader
    source.reserve = memory.hold_block
    block = read_block(source, revision)
    if is_compressed and source.available:
        raise IncorrectData(f"The compressed data has {source.available:,} bytes after the end of its block")
    return name, block


def _read_client_info(reader: Reader, revision: int) -> bool:
    """Return whether this server is one of several parallel replicas (`ClientInfo::read`)."""
    reader.skip_strings(3)  # the initial user, query id and address
    reader.skip(8 if revision >= Since.QUERY_START_TIME else 0)
    interface = reader.byte()  # for a forwarded query, the one on which its initiator received it
    if interface == _TCP_INTERFACE:
        reader.skip_strings(3)  # the OS user, host and client name
        _skip_varints(reader, 3)  # the version and revision
    elif interface == _HTTP_INTERFACE:
        reader.byte()  # the method, before the user agent
        reader.skip_strings(1 + (revision >= Since.FORWARDED_FOR) + (revision >= Since.REFERER))
    reader.string()  # the quota key
    _skip_varints(reader, (revision >= Since.DISTRIBUTED_DEPTH) + (interface == _TCP_INTERFACE))  # and patch version
    if revision >= Since.OPENTELEMETRY and reader.byte():
        reader.skip(16 + 8)  # the trace and span ids
        reader.string()
        reader.byte()
    if revision < Since.PARALLEL_REPLICAS:
        return False
    collaborates, _replicas, _number = reader.varint(), reader.varint(), reader.varint()
    return bool(collaborates)


def _skip_varints(reader: Reader, count: int) -> None:
    for _ in range(count):
        reader.varint()
