"""Identify the failing mutation by the exception, since one entry can apply several mutations."""

from __future__ import annotations

import re
from collections.abc import Mapping

from clickhouse_sim.inspector.diagnosis.wording import mutation_text
from clickhouse_sim.inspector.model.table import Mutation, Replica, Table
from clickhouse_sim.inspector.syntax import clauses, words
from replica.protocol.log_entry import EntryType, LogEntry

_NAME = r"(?:`([^`]+)`|(\w+))"
_CONVERSION = re.compile(rf"(?:Cannot convert column |FUNCTION _?CAST\((?:__table[0-9]+\.)?){_NAME}")
_TYPES = re.compile(r"Cannot convert column (?:`[^`]+`|\S+) from (.+?) to ")
_CALL = re.compile(r"FUNCTION (\w+)\((.*?)\) ->")
_INPUT = re.compile(rf"(?:^|, )(?:__table[0-9]+\.)?(?!\d){_NAME} ::")
_CONVERTING = ("MODIFY", "MATERIALIZE", "UPDATE", "CAST", "_CAST")
# The mutation may be valid, and succeeds when the cause is gone.
_ENVIRONMENTAL = re.compile(
    r"MEMORY_LIMIT_EXCEEDED|[Mm]emory limit|CANNOT_ALLOCATE_MEMORY|TIMEOUT_EXCEEDED|KEEPER_EXCEPTION|ABORTED|S3_ERROR"
    r"|CANNOT_(READ|OPEN|SCHEDULE|DECOMPRESS)|CORRUPTED_DATA|CHECKSUM_DOESNT_MATCH|FILE_DOESNT_EXIST|TOO_MANY_"
)


def is_environmental(exception: str) -> bool:
    return bool(_ENVIRONMENTAL.search(exception))


def converted_column(exception: str) -> str:
    """Return the column whose values cannot be converted, or ""."""
    found = _CONVERSION.search(exception)
    return found[1] or found[2] if found else ""


def applied_by(table: Table, entry: LogEntry) -> list[Mutation]:
    """Return the mutations of a MUTATE_PART. A merge has none."""
    if entry.type is not EntryType.MUTATE_PART or entry.new_part is None:
        return []
    partition, end = entry.new_part.partition_id, entry.new_part.data_version
    return [mutation for mutation in _pending(table, entry) if mutation.entry.block_numbers[partition] <= end]


def _pending(table: Table, entry: LogEntry) -> list[Mutation]:
    """Return the mutations that the entry's sources have not had."""
    oldest = min(entry.source_parts, key=lambda part: part.data_version)
    return [
        each
        for each in table.mutations
        if oldest.data_version < each.entry.block_numbers.get(oldest.partition_id, -1)
    ]


def suspects(table: Table, entry: LogEntry, exception: str) -> list[Mutation]:
    """Return the mutations that contain the failing conversion or call, or else all that the entry applies."""
    applied = applied_by(table, entry)
    if column := converted_column(exception):
        return _converting(column, _pending(table, entry), applied, exception)
    if call := _CALL.search(exception):
        return _calling(call[1], call[2], applied) or applied
    return applied


def _converting(column: str, pending: list[Mutation], applied: list[Mutation], exception: str) -> list[Mutation]:
    """Return the pending mutations that convert the column, except one that changes it back to its old type.

    A new column type takes effect at once, so its MODIFY COLUMN also makes earlier mutations and merges fail. If no
    mutation converts the column, that MODIFY COLUMN was killed, and the result is empty.
    """
    named = [mutation for mutation in pending if _mentions(mutation, column)]
    found = [mutation for mutation in named if mutation in applied and _may_convert(mutation)]
    found += (mutation for mutation in named if mutation not in applied and mutation.entry.alter_version >= 0)
    if old := _TYPES.search(exception):
        changing_back = ["MODIFY", "COLUMN", column, *words(old[1])]
        return [mutation for mutation in found if words(mutation_text(mutation)) != changing_back]
    return found


def _may_convert(mutation: Mutation) -> bool:
    return "::" in mutation.entry.commands or any(_mentions(mutation, word) for word in _CONVERTING)


def _calling(function: str, arguments: str, applied: list[Mutation]) -> list[Mutation]:
    """Return the mutations that mention the function and every column among its arguments."""
    names = [function, *(quoted or plain for quoted, plain in _INPUT.findall(arguments))]
    return [mutation for mutation in applied if all(_mentions(mutation, name) for name in names)]


def _mentions(mutation: Mutation, name: str) -> bool:
    """The name of a Nested column may be written as its components."""
    found = {piece for word in words(mutation.entry.commands) for piece in word.lower().split(".")}
    return found.issuperset(name.lower().split("."))


def is_beside_killed(table: Table, mutation: Mutation) -> bool:
    """Whether the mutation before or after it is gone. An entry keeps that one's exception until its next attempt."""
    node, number = table.node("mutations"), int(mutation.id) if mutation.id.isdecimal() else 0
    created = node.next_number
    return any(0 <= other < created and f"{other:010}" not in node.children for other in (number - 1, number + 1))


def has_old_type(columns: str, types: Mapping[str, object]) -> bool:
    """Whether the column was changed back after the exception. `types` are from `type_values`."""
    column, old = types.get("column"), types.get("old type")
    return bool(old) and f"`{column}` {old}\n" in columns.replace("\t", "\n")


def trial(mutation: Mutation) -> str:
    """Return a condition that evaluates the expressions of a single DELETE or UPDATE, or ""."""
    text = mutation_text(mutation)
    command, condition = (clauses(text, "WHERE").get(key, "") for key in ("", "WHERE"))
    if not condition or text.count(" WHERE ") > 1:
        return ""
    return condition if command == "DELETE" else f"({condition}) AND NOT ignore({command.removeprefix('UPDATE ')})"


def type_values(replica: Replica, columns: str, exception: str) -> dict[str, object]:
    """Return the column that cannot be converted and its old type, where known. `columns` is the table's znode."""
    if not (column := converted_column(exception)):
        return {}
    stored = replica.server.column_types.get(column, set()) if replica.server else set()
    old = {name for name in stored if f"`{column}` {name}\n" not in columns.replace("\t", "\n")}
    if found := _TYPES.search(exception):
        old = {found[1]}
    return {"column": column, "old type": old.pop() if len(old) == 1 else None}
