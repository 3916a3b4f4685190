"""The stored form of a database, table or view definition.

Kinds and keys are listed here, so that a change to the command classes cannot silently change the format.
Version 2 added kinds and keys; a key that version 1 lacks gets its default.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from functools import lru_cache

from replica.api.commands import (
    CreateAlias,
    CreateDatabase,
    CreateDeclaredDatabase,
    CreateDistributed,
    CreateMemoryTable,
    CreatePlainView,
    CreateRefreshableView,
    CreateReplicatedDatabase,
    CreateSpecialTable,
    CreateTable,
    CreateView,
    Definition,
)
from replica.api.commands.entities import Entity
from replica.api.commands.serialization import from_record
from replica.api.errors import CorruptedData, UnknownFormatVersion
from replica.storage.parts import versioned_json

FORMAT_VERSION = 2

Entry = Definition | CreateDatabase

_ENTITY = ("kind", "name", "clauses", "rights", "uuid")
_DATABASE = ("database", "if_not_exists", "uuid", "comment")
_COMMON = (*_DATABASE, "table", "or_replace", "must_exist")
_TARGET = ("target_database", "target_table")
_STORAGE = ("engine", "zookeeper_path", "replica_name", "order_by", "partition_by", "primary_key", "settings")
_CLAUSES = ("merging_mode", "merging_columns", "sample_by", "ttl", "indices", "projections", "constraints")
_QUERY = ("select", "columns", "joined")
_KINDS: dict[str, tuple[type[Entry], tuple[str, ...]]] = {
    "CreateReplicatedDatabase": (
        CreateReplicatedDatabase,
        (*_DATABASE, "zookeeper_path", "shard_name", "replica_name", "settings"),
    ),
    "CreateDeclaredDatabase": (CreateDeclaredDatabase, (*_DATABASE, "clauses")),
    "CreateDatabase": (CreateDatabase, _DATABASE),
    "CreateTable": (
        CreateTable,
        (*_COMMON, *_STORAGE, *_CLAUSES, "columns", "log_engine", "metadata_version", "column_ids"),
    ),
    "CreateSpecialTable": (
        CreateSpecialTable,
        (*_COMMON, "columns", "constraints", "engine", "clauses", "arguments", "joined"),
    ),
    "CreateMemoryTable": (CreateMemoryTable, (*_COMMON, "columns", "discards", "constraints")),
    "CreateRefreshableView": (
        CreateRefreshableView,
        (*_COMMON, *_TARGET, *_QUERY, "source_database", "source_table", "inner", "refresh"),
    ),
    "CreateView": (
        CreateView,
        (*_COMMON, *_TARGET, *_QUERY, "source_database", "source_table", "inner", "ignores_extra_columns"),
    ),
    "CreatePlainView": (CreatePlainView, (*_COMMON, *_QUERY)),
    "CreateAlias": (CreateAlias, (*_COMMON, *_TARGET, "arguments")),
    "CreateDistributed": (CreateDistributed, (*_COMMON, *_TARGET, "columns", "engine_full")),
}


def encode_definition(definition: Entry) -> bytes:
    kind, keys = next((kind, keys) for kind, (cls, keys) in _KINDS.items() if isinstance(definition, cls))
    values = asdict(definition)
    return versioned_json.encode({"kind": kind, **{key: values[key] for key in keys}}, FORMAT_VERSION)


def encode_entities(entities: list[Entity]) -> bytes:
    listed = [{key: values[key] for key in _ENTITY} for values in map(asdict, entities)]
    return versioned_json.encode({"kind": "Entities", "entities": listed}, FORMAT_VERSION)


def decode_entities(data: bytes, path: str) -> list[Entity]:
    """Raises as `decode_definition`."""
    with _reading(path):
        return [from_record(Entity, each) for each in versioned_json.decode(data, FORMAT_VERSION)["entities"]]


@lru_cache(maxsize=4096)  # a throwaway cluster reads the same files at every start
def decode_definition(data: bytes, path: str) -> Entry:
    """Parse the file at `path`. Raises UnknownFormatVersion and CorruptedData."""
    with _reading(path):
        record = versioned_json.decode(data, FORMAT_VERSION)
        cls, _ = _KINDS[record.pop("kind")]
        return from_record(cls, record)


@contextmanager
def _reading(path: str) -> Iterator[None]:
    try:
        yield
    except versioned_json.NewerFormat as problem:
        raise UnknownFormatVersion(f"{path} {problem}") from None
    except (ValueError, KeyError, TypeError, AttributeError) as problem:
        reason = problem if isinstance(problem, ValueError) else "it has unknown or missing keys"
        raise CorruptedData(
            f"{path} is corrupted ({reason}). Nothing was changed. Restore the file from a "
            "backup, or copy the file of the same name from another replica. If its replica_name is not a macro, "
            "set it to this replica's name and remove the checksum key"
        ) from None
