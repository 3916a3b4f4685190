"""The stored form of a table, view or alias definition.

Kinds and keys are listed here, so that a change to the command classes cannot silently change the format.
"""

from __future__ import annotations

from typing import Any

from replica.api.commands import ColumnDefinition, CreateAlias, CreateTable, CreateView, Definition, Engine
from replica.api.errors import CorruptedData, UnknownFormatVersion
from replica.storage import versioned_json

FORMAT_VERSION = 1

_COMMON = ("database", "table", "if_not_exists", "uuid")
_TARGET = ("target_database", "target_table")
_STORAGE = ("engine", "zookeeper_path", "replica_name", "order_by", "partition_by", "primary_key", "settings")
_KINDS: dict[str, tuple[type[Definition], tuple[str, ...]]] = {
    "CreateTable": (CreateTable, (*_COMMON, *_STORAGE, "columns")),
    "CreateView": (CreateView, (*_COMMON, *_TARGET, "source_database", "source_table", "select", "columns")),
    "CreateAlias": (CreateAlias, (*_COMMON, *_TARGET, "arguments")),
}


def encode_definition(definition: Definition) -> bytes:
    kind, keys = next((kind, keys) for kind, (cls, keys) in _KINDS.items() if isinstance(definition, cls))
    record: dict[str, Any] = {"kind": kind, **{key: getattr(definition, key) for key in keys}}
    if "columns" in record:
        record["columns"] = [
            {"name": each.name, "type": each.type, "default": each.default} for each in record["columns"]
        ]
    return versioned_json.encode(record, FORMAT_VERSION)


def decode_definition(data: bytes, path: str) -> Definition:
    """Parse the file at `path`. Raises UnknownFormatVersion and CorruptedData."""
    try:
        record = versioned_json.decode(data, FORMAT_VERSION)
        cls, _ = _KINDS[record.pop("kind")]
        if "columns" in record:
            record["columns"] = tuple(ColumnDefinition(**column) for column in record["columns"])
        if "engine" in record:
            record["engine"] = Engine(record["engine"])
        if "arguments" in record:
            record["arguments"] = tuple(record["arguments"])
        return cls(**record)
    except versioned_json.NewerFormat as problem:
        raise UnknownFormatVersion(f"{path} {problem}") from None
    except (ValueError, KeyError, TypeError) as problem:
        reason = problem if isinstance(problem, ValueError) else "it has unknown or missing keys"
        raise CorruptedData(
            f"{path} is corrupted ({reason}). Nothing was changed. Restore the file from a "
            "backup, or copy the file of the same name from another replica. If its replica_name is not a macro, "
            "set it to this replica's name and remove the checksum key"
        ) from None
