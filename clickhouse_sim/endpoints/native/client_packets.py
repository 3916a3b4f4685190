"""Read the packets of a client, after their type. Every function raises ClickHouseError for a malformed one."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from clickhouse_sim.access.credentials import DEFAULT_USER, Credentials
from clickhouse_sim.endpoints.compressed_blocks import decompress_blocks
from clickhouse_sim.endpoints.native.protocol import Since
from clickhouse_sim.endpoints.native.settings import read_parameters, read_settings
from clickhouse_sim.formats.native.binary import IncorrectData, Reader
from clickhouse_sim.formats.native.block import Block, read_block

_TCP_INTERFACE = 1
_COMPLETE_STAGE = 2


@dataclass(frozen=True, slots=True)
class Hello:
    revision: int
    database: str
    credentials: Credentials


@dataclass(frozen=True, slots=True)
class Query:
    """`is_partial` means that another server asks for an intermediate result."""

    id: str
    settings: Mapping[str, str]
    is_partial: bool
    is_compressed: bool
    text: bytes
    parameters: Mapping[str, str]


def read_hello(reader: Reader) -> Hello:
    reader.string()  # the client's name
    _major, _minor, revision = reader.varint(), reader.varint(), reader.varint()
    database, user, password = reader.string(), reader.string(), reader.string()
    return Hello(revision, database or "default", Credentials(user or DEFAULT_USER, password))


def read_query(reader: Reader, revision: int) -> Query:
    query_id = reader.string()
    _skip_client_info(reader, revision)
    settings = read_settings(reader, revision)
    if revision >= Since.INTERSERVER_SECRET:
        reader.string()
    stage, compression, text = reader.varint(), reader.varint(), reader.read(reader.varint())
    parameters = read_parameters(reader) if revision >= Since.PARAMETERS else {}
    return Query(query_id, settings, stage != _COMPLETE_STAGE, bool(compression), text, parameters)


def read_data(reader: Reader, revision: int, *, is_compressed: bool) -> Block:
    reader.string()  # the name of an external table
    if not is_compressed:
        return read_block(reader, revision)
    block = read_block(decompressed := Reader(decompress_blocks(reader)), revision)
    if decompressed.available:
        raise IncorrectData(f"The compressed data has {decompressed.available:,} bytes after the end of its block")
    return block


def _skip_client_info(reader: Reader, revision: int) -> None:
    """ClickHouse: `ClientInfo::read`."""
    if not reader.byte():  # the kind of query
        return
    reader.skip_strings(3)  # the initial user, query id and address
    reader.skip(8 if revision >= Since.QUERY_START_TIME else 0)
    if (interface := reader.byte()) != _TCP_INTERFACE:
        raise IncorrectData(f"The query was forwarded from interface {interface}: connect to this server directly")
    reader.skip_strings(3)  # the OS user, host and client name
    _skip_varints(reader, 3)  # the version and revision
    reader.string()  # the quota key
    _skip_varints(reader, 2 if revision >= Since.DISTRIBUTED_DEPTH else 1)  # the depth and the patch version
    if revision >= Since.OPENTELEMETRY and reader.byte():
        reader.skip(16 + 8)  # the trace and span ids
        reader.string()
        reader.byte()
    _skip_varints(reader, 3 if revision >= Since.PARALLEL_REPLICAS else 0)


def _skip_varints(reader: Reader, count: int) -> None:
    for _ in range(count):
        reader.varint()
