"""Read the packets of a client, after their type. Every function raises ClickHouseError for a malformed one."""

from __future__ import annotations

import logging
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from clickhouse_sim.access.credentials import DEFAULT_USER, Credentials
from clickhouse_sim.endpoints.compressed_blocks import decompress_blocks
from clickhouse_sim.formats.native.binary import IncorrectData, Reader
from clickhouse_sim.formats.native.block import Block, read_block
from clickhouse_sim.formats.native.revisions import Since
from clickhouse_sim.sql.session.query_settings import canonical_name, setting_type
from replica.api.errors import LimitExceeded
from replica.protocol.quoting import abbreviated, unescape
from replica.storage.runtime.insert_memory import Reservation

_TCP_INTERFACE, _HTTP_INTERFACE = 1, 2
_NO_QUERY, _SECONDARY_QUERY = 0, 2
_COMPLETE_STAGE = 2

_log = logging.getLogger(__name__)

_IMPORTANT = 0x01
_MAX_ENTRIES = 100_000
_UNSIGNED = ("Bool", "UInt64", "NonZeroUInt64", "UInt64Auto", "MaxThreads", "Seconds", "Milliseconds")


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
    settings = _read_settings(reader, revision)
    if revision >= Since.INTERSERVER_SECRET:
        reader.string()
    stage, compression, text = reader.varint(), reader.varint(), reader.read(reader.varint())
    parameters = _read_parameters(reader) if revision >= Since.PARAMETERS else {}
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


# --- settings and parameters (BaseSettings.h) ----------------------------------------------------------------


def _read_settings(reader: Reader, revision: int) -> dict[str, str]:
    """Read a query's settings as text. As in ClickHouse, an unknown one is dropped unless it is marked important."""
    if revision < Since.TEXT_SETTINGS:
        return {name: _binary_value(reader, name) for name in _names(reader)}
    settings = {}
    for name, flags, value in _entries(reader):
        if flags & _IMPORTANT or setting_type(name):
            settings[name] = value
        else:
            _log.warning("Ignoring the unknown setting %r", abbreviated(name))
    return settings


def _read_parameters(reader: Reader) -> dict[str, str]:
    """Read a query's parameters. Each value is a string literal, whose content is escaped as in TabSeparated."""
    return {name: _unquoted(value) for name, _, value in _entries(reader)}


def _unquoted(value: str) -> str:
    return unescape(value[1:-1]) if len(value) > 1 and value[0] == value[-1] == "'" else value


def _entries(reader: Reader) -> Iterator[tuple[str, int, str]]:
    return ((name, reader.varint(), reader.string()) for name in _names(reader))


def _names(reader: Reader) -> Iterator[str]:
    for _ in range(_MAX_ENTRIES):
        if not (name := reader.string()):
            return
        yield name
    raise LimitExceeded(f"A query must have fewer than {_MAX_ENTRIES:,} settings or parameters")


def _binary_value(reader: Reader, name: str) -> str:
    """Read a setting in the old binary encoding. Raises UnknownSetting, because its size depends on its type."""
    type_name = setting_type(canonical_name(name))
    if type_name == "Int64":
        zigzag = reader.varint()
        return str(zigzag >> 1 ^ -(zigzag & 1))
    return str(reader.varint()) if type_name in _UNSIGNED else reader.string()
