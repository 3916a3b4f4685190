"""The JSON form of commands and outcomes on the wire. The key `kind` holds the class name."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import MISSING, fields, is_dataclass
from enum import StrEnum
from functools import cache
from types import NoneType, UnionType
from typing import Any, TypeVar, get_args, get_origin, get_type_hints

from replica.api.commands.alter import AlterTable, ModifyQuery
from replica.api.commands.databases import CreateDeclaredDatabase, CreateReplicatedDatabase, DatabaseLogCommand
from replica.api.commands.entities import EntityCommand
from replica.api.commands.faults import FaultCommand
from replica.api.commands.inserts import BlockOutcome, InsertOptions
from replica.api.commands.mutations import KillMutation, Mutate
from replica.api.commands.partitions import KillPartMove, PartitionCommand
from replica.api.commands.refresh import CreateRefreshableView, ModifyRefresh
from replica.api.commands.system import SystemCommand
from replica.api.commands.table_statements import CheckTable, NameCommand
from replica.api.commands.tables import AlterSettings, DatabaseCommand, Definition, DropTable, OptimizeTable, Question
from replica.api.errors import BadArguments

Command = (
    Definition
    | DatabaseCommand
    | DropTable
    | Question
    | OptimizeTable
    | Mutate
    | KillMutation
    | KillPartMove
    | AlterSettings
    | AlterTable
    | ModifyQuery
    | CreateRefreshableView
    | ModifyRefresh
    | PartitionCommand
    | SystemCommand
    | FaultCommand
    | NameCommand
    | CheckTable
    | EntityCommand
    | CreateDeclaredDatabase
    | CreateReplicatedDatabase
    | DatabaseLogCommand
)

T = TypeVar("T")

_KINDS = {kind.__name__: kind for kind in (*get_args(Command), InsertOptions, BlockOutcome)}
_field_types: Callable[[type], dict[str, Any]] = cache(get_type_hints)


def to_json(value: Any) -> str:
    """Return the JSON text of a command, of insert options or of an outcome."""
    return json.dumps({"kind": type(value).__name__, **_fields(value)}, default=_fields)


def _fields(value: Any) -> dict[str, Any]:
    return {name: getattr(value, name) for name in value.__dataclass_fields__}


def from_json(text: str | bytes) -> Any:
    """Return the value that `to_json` wrote. Raises BadArguments for anything else."""
    try:
        record = json.loads(text)
        return from_record(_KINDS[record.pop("kind")], record)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as problem:
        raise BadArguments(f"Unrecognized command: {problem}") from problem


def from_record(kind: type[T], record: Any) -> T:
    """Build a dataclass from a JSON object. Omitted fields get their defaults. Raises ValueError and TypeError."""
    if not isinstance(record, dict):
        raise TypeError(f"{kind.__name__} must be an object, not {type(record).__name__}")
    types = _field_types(kind)
    return kind(**{name: _decoded(types.get(name), value) for name, value in record.items()})


def _decoded(kind: Any, value: Any) -> Any:
    """Restore what JSON lacks: tuples, enums and dataclasses. Other values are passed on unchecked."""
    if kind in (str, bool, int, float):
        return value
    if isinstance(kind, UnionType):
        options = [each for each in get_args(kind) if each is not NoneType]
        fitting = (each for each in options if _has_required_fields(each, value))
        return None if value is None else _decoded(next(fitting, options[0]), value)
    if get_origin(kind) is tuple:
        items = get_args(kind)
        items = items[:1] * len(value) if items[-1] is ... and isinstance(value, list) else items
        if not isinstance(value, list) or len(value) != len(items):
            raise TypeError(f"{json.dumps(value)[:60]} is not a {kind}")
        return tuple(map(_decoded, items, value))
    if isinstance(kind, type) and is_dataclass(kind):
        return from_record(kind, value)
    return kind(value) if isinstance(kind, type) and issubclass(kind, StrEnum) else value


def _has_required_fields(kind: Any, value: Any) -> bool:
    """A nested object has no `kind` key, so its fields select the first class of a union that fits."""
    if not (is_dataclass(kind) and isinstance(value, dict)):
        return False
    return all(each.name in value for each in fields(kind) if each.default is each.default_factory is MISSING)
