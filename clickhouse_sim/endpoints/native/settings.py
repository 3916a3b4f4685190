"""Read the settings and parameters of a Query packet as text (`BaseSettings.h`)."""

from __future__ import annotations

import logging
from collections.abc import Iterator

from clickhouse_sim.formats.native.binary import Reader
from clickhouse_sim.formats.native.revisions import Since
from clickhouse_sim.sql.session.query_settings import canonical_name, setting_type
from replica.api.errors import LimitExceeded
from replica.protocol.quoting import abbreviated, unescape

_log = logging.getLogger(__name__)

_IMPORTANT = 0x01
_MAX_ENTRIES = 100_000
_UNSIGNED = ("Bool", "UInt64", "NonZeroUInt64", "UInt64Auto", "MaxThreads", "Seconds", "Milliseconds")


def read_settings(reader: Reader, revision: int) -> dict[str, str]:
    """As in ClickHouse, an unknown setting is dropped unless the client marks it as important."""
    if revision < Since.TEXT_SETTINGS:
        return {name: _binary_value(reader, name) for name in _names(reader)}
    settings = {}
    for name, flags, value in _entries(reader):
        if flags & _IMPORTANT or setting_type(name):
            settings[name] = value
        else:
            _log.warning("Ignoring the unknown setting %r", abbreviated(name))
    return settings


def read_parameters(reader: Reader) -> dict[str, str]:
    """Each value is a string literal, whose content is escaped as in TabSeparated."""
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
    """Raises UnknownSetting, because the size of the value depends on its type."""
    type_name = setting_type(canonical_name(name))
    if type_name == "Int64":
        zigzag = reader.varint()
        return str(zigzag >> 1 ^ -(zigzag & 1))
    return str(reader.varint()) if type_name in _UNSIGNED else reader.string()
