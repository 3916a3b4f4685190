"""The JSON form of commands and outcomes on the wire. The key `kind` holds the class name."""

from __future__ import annotations

import json
from collections.abc import Callable
from enum import StrEnum
from typing import Any

from replica.api.commands.alter import AlterTable, ModifyQuery
from replica.api.commands.faults import ArmFault, ListFaults
from replica.api.commands.inserts import (
    BlockOutcome,
    DeduplicateInsert,
    DeduplicateInsertSelect,
    InsertOptions,
    InsertStatus,
    PartOutcome,
    RowSource,
    ViewOutcome,
)
from replica.api.commands.mutations import KillMutation, Mutate
from replica.api.commands.partitions import (
    AttachPartition,
    DropDetached,
    DropPart,
    DropPartition,
    FetchPartition,
    ForgetPartition,
    MovePartition,
    ReplacePartition,
)
from replica.api.commands.system import (
    Action,
    DropReplica,
    FlushAsyncInserts,
    RestartReplica,
    RestoreReplica,
    SwitchAction,
    SyncMode,
    SyncReplica,
)
from replica.api.commands.table_statements import AttachTable, CheckTable, DetachTable, RenameTable
from replica.api.commands.tables import (
    AlterSettings,
    ColumnDefinition,
    Constraint,
    CreateAlias,
    CreateDatabase,
    CreateDistributed,
    CreateMemoryTable,
    CreatePlainView,
    CreateTable,
    CreateView,
    Definition,
    DescribeStorage,
    DescribeTable,
    DropDatabase,
    DropTable,
    Engine,
    Index,
    ListTables,
    MergingMode,
    OptimizeTable,
    ShowCreateTable,
)
from replica.api.errors import BadArguments

_KINDS: dict[str, type[Any]] = {
    kind.__name__: kind
    for kind in (
        *(CreateTable, CreateView, CreateAlias, DropTable, DescribeTable, ShowCreateTable, OptimizeTable, ListTables),
        *(AlterSettings, DropReplica, SwitchAction, SyncReplica, RestartReplica, RestoreReplica, FlushAsyncInserts),
        *(DropPartition, DropPart, AttachPartition, DropDetached, ForgetPartition, ReplacePartition, MovePartition),
        *(CreateMemoryTable, CreatePlainView, CreateDistributed, CreateDatabase, DropDatabase, DescribeStorage),
        *(ArmFault, ListFaults),
        *(DetachTable, AttachTable, RenameTable, CheckTable, FetchPartition),
        *(Mutate, KillMutation),
        *(AlterTable, ModifyQuery),
        *(InsertOptions, BlockOutcome),
    )
}

_INSERT_CHOICES: dict[str, type[StrEnum]] = {
    "deduplicate_insert": DeduplicateInsert,
    "deduplicate_insert_select": DeduplicateInsertSelect,
    "row_source": RowSource,
}


def to_json(value: Any) -> str:
    """The JSON text of a command, of insert options or of an outcome."""
    record = {"kind": type(value).__name__, **_fields(value)}
    if isinstance(value, InsertOptions) and not value.view_settings:
        del record["view_settings"]  # a server of an earlier release does not know the key
    return json.dumps(record, default=_fields)


def _fields(value: Any) -> dict[str, Any]:
    return {name: getattr(value, name) for name in value.__dataclass_fields__}


def from_json(text: str | bytes) -> Any:
    """The value that `to_json` wrote. Raises BadArguments for anything else."""
    try:
        record = json.loads(text)
        kind = _KINDS[record.pop("kind")]
        if issubclass(kind, AlterTable | ModifyQuery | Definition):
            record = definition_fields(record)
        if kind is RenameTable and record.get("then"):
            record["then"] = from_json(json.dumps({**record["then"], "kind": kind.__name__}))
        if kind is OptimizeTable:
            record["deduplicate_by"] = tuple(record["deduplicate_by"])
        if kind is AlterSettings:
            record["reset"] = tuple(record["reset"])
        if kind is SwitchAction:
            record["action"] = Action(record["action"])
        if kind is FlushAsyncInserts:
            record["tables"] = tuple((database, table) for database, table in record["tables"])
        if kind is SyncReplica:
            record["mode"] = SyncMode(record["mode"])
        if kind is InsertOptions:
            record |= {name: of(record[name]) for name, of in _INSERT_CHOICES.items() if name in record}
            record["view_settings"] = tuple((name, value) for name, value in record.get("view_settings", ()))
        if kind is BlockOutcome:
            record["parts"] = _parts(record["parts"])
            record["inserts"] = tuple(map(_parts, record.get("inserts", ())))
            record["views"] = tuple(
                ViewOutcome(**{**each, "views": tuple(each["views"]), "parts": _parts(each["parts"])})
                for each in record.get("views", ())
            )
        return kind(**record)
    except (ValueError, KeyError, TypeError, AttributeError) as problem:
        raise BadArguments(f"Unrecognized command: {problem}") from problem


def definition_fields(record: dict[str, Any]) -> dict[str, Any]:
    """Convert the JSON values of a definition to the types of its fields. Raises ValueError and TypeError."""
    return {key: _DECODERS[key](value) if key in _DECODERS else value for key, value in record.items()}


def _inner_table(record: dict[str, Any] | None) -> CreateTable | CreateMemoryTable | None:
    if record is None:
        return None
    return (CreateTable if "order_by" in record else CreateMemoryTable)(**definition_fields(record))


_DECODERS: dict[str, Callable[[Any], object]] = {
    "columns": lambda records: tuple(ColumnDefinition(**each) for each in records),
    "indices": lambda records: tuple(Index(**each) for each in records),
    "constraints": lambda records: tuple(Constraint(**each) for each in records),
    "joined": lambda names: tuple((database, table) for database, table in names),
    "column_ids": lambda pairs: tuple((name, key) for name, key in pairs),
    "engine": Engine,
    "merging_mode": MergingMode,
    "inner": _inner_table,
    **dict.fromkeys(("actions", "arguments", "merging_columns", "projections"), tuple),
}


def _parts(records: list[dict[str, Any]]) -> tuple[PartOutcome, ...]:
    return tuple(PartOutcome(**{**part, "status": InsertStatus(part["status"])}) for part in records)
