"""Parts that store a column in another type than the table's, with no mutation left to convert them.

MODIFY COLUMN changes the table's type at once, and a query casts the values of each part that still has the old one
(IMergeTreeReader.cpp, `performRequiredConversions`). If the mutation is killed or lost, that stays so, and no system
table has an error, although every read of the column may fail.

Healthy tables have such parts too: after a metadata-only ALTER, after ATTACH, and even after a finished mutation to
Nullable. So a difference counts only if the cast can fail.
"""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.waits.mutation_errors import converted_column
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.model.table import Mutation, Replica, Table
from clickhouse_sim.inspector.sources.secrets import unescaped
from clickhouse_sim.inspector.syntax import arguments, clauses, elements, leading_name, terms
from replica.protocol.plurals import listed

# Casts between these wrap around.
_INTEGERS = {f"{sign}Int{bits}" for sign in ("", "U") for bits in (8, 16, 32, 64, 128, 256)}
_INTEGERS |= {"Bool", "Date", "Date32", "DateTime"}
_FLOATS = {"BFloat16", "Float32", "Float64"}
_DECIMAL_WIDTHS = (9, 18, 38, 76)  # the most digits of Decimal32 to Decimal256
# Their parameters can change without a mutation. For the type hints of JSON, that cast can fail all the same.
_ANY_PARAMETERS = ("DateTime64", "AggregateFunction", "JSON")
_ALIASES = {
    "Point": "Tuple(Float64, Float64)",
    **dict.fromkeys(("Ring", "LineString", "MultiPoint"), "Array(Point)"),
    **dict.fromkeys(("Polygon", "MultiLineString"), "Array(Ring)"),
    "MultiPolygon": "Array(Polygon)",
}


def unconverted(waits: Waits) -> Iterator[Finding]:
    table = waits.table
    for replica, progress in waits.mutations.items():
        server = replica.server
        if not (server and server.column_types) or table.node("mutations").gap:
            continue
        failing = {converted_column(row["last_exception"]) for row in server.queue.values()}  # `queues` reports these
        for column, declared in _settled_types(table, replica).items():
            stored = sorted(each for each in server.column_types.get(column, ()) if not always_casts(each, declared))
            if stored and column not in failing and not any(_alters(each, column) for each in progress.unfinished):
                yield _finding(table, replica, column, stored, declared)


def _settled_types(table: Table, replica: Replica) -> dict[str, str]:
    """Return the type of each column, unless an ALTER that changes it is queued or any began during the read."""
    if {"", "columns"} & set(table.changed(replica)):
        return {}
    own = _declared_types(table.node(f"replicas/{replica.name}/columns").text)
    shared = _declared_types(table.node("columns").text)
    return {name: declared for name, declared in shared.items() if own.get(name) == declared}


def _declared_types(columns: str) -> dict[str, str]:
    """Read a `columns` znode. It has a line for each column, with a tab before its default, codec or comment."""
    lines = (leading_name(line.partition("\t")[0]) for line in columns.split("\n") if line.startswith("`"))
    return {name[0]: unescaped(declared) for name, declared in lines if declared}


def _alters(mutation: Mutation, column: str) -> bool:
    """Whether it converts, drops or renames the column. That of a Nested column may name only its first component."""
    for element in elements(mutation.entry.commands):
        command = element[1:-1] if element.startswith("(") else element  # newer releases enclose each command
        stated = clauses(command, "COLUMN IF EXISTS", "COLUMN", "TO")
        for keyword in stated.keys() - {""}:
            name = ".".join(leading_name(stated[keyword])[0])
            if name.partition(".")[0] == column.partition(".")[0]:
                return True
    return False


def _finding(table: Table, replica: Replica, column: str, stored: list[str], declared: str) -> Finding:
    """A finished conversion has proved that the table's other values fit, so the rest is only unknown."""
    evidence = (
        f"Column {column} has the type {declared}, but active parts on {replica.name} store it as {listed(stored)}, "
        "and no mutation will convert them. Queries and merges fail if they read a value that cannot be converted."
    )
    last = next((each for each in reversed(table.mutations) if _alters(each, column)), None)
    if last and f" {declared}" in last.entry.commands:
        severity, origin = Severity.UNKNOWN, f"The parts were probably attached after mutation {last.id}."
    else:
        severity, origin = Severity.WARNING, "A MODIFY COLUMN was killed or lost, or the parts were attached later."
    values = {"column": column, "old type": stored[0] if len(stored) == 1 else None}
    return finding(severity, "column-not-converted", table, replica.name, f"{evidence} {origin}", **values)


def always_casts(stored: str, declared: str) -> bool:
    """Whether every value of the stored type can be read as the declared one. False for a pair that is not known."""
    if stored == declared:
        return True
    (old, old_arguments), (new, new_arguments) = _parsed(stored), _parsed(declared)
    if (old, old_arguments) == (new, new_arguments) or new in ("Dynamic", "Object"):  # a part has a Tuple for Object
        return True
    if new == "Nullable":
        return always_casts(old_arguments[0] if old == new else stored, new_arguments[0])
    if old == "Nullable":
        return False
    if new == "String":
        return True
    if old == new and new in ("Array", "Map", "Tuple"):
        return _elements_cast(old_arguments, new_arguments)
    if old == new == "Variant":
        return set(old_arguments) <= set(new_arguments)
    if old == new == "Decimal":
        return old_arguments[1:] == new_arguments[1:] and _width(old_arguments[0]) <= _width(new_arguments[0])
    if old.startswith("Enum") and new.startswith("Enum"):
        return _enum_numbers(old_arguments) <= _enum_numbers(new_arguments)
    if old in _INTEGERS or old.startswith("Enum"):
        return new in _INTEGERS or new in _FLOATS or new == "DateTime64"
    if old in _FLOATS:
        return new in _FLOATS
    return old == new and new in _ANY_PARAMETERS


def _parsed(text: str) -> tuple[str, list[str]]:
    """Return the name and the arguments of a type, without the wrappers and aliases that keep its values."""
    text = _ALIASES.get(text, text)
    name, inner = text.partition("(")[0], arguments(text)
    if inner and name in ("LowCardinality", "SimpleAggregateFunction"):
        return _parsed(inner[-1])
    if name == "Nested":
        return "Array", [f"Tuple({', '.join(inner)})"]
    if not inner and name in ("Nullable", "Decimal"):  # a damaged text
        return "", []
    return name, inner


def _elements_cast(stored: list[str], declared: list[str]) -> bool:
    """Named elements are matched by name if some name is in both, and all others by position."""
    old, new = _elements(stored), _elements(declared)
    if shared := [name for name in old if isinstance(name, str) and name in new]:
        return all(always_casts(old[name], new[name]) for name in shared)
    return len(old) == len(new) and all(map(always_casts, old.values(), new.values()))


def _elements(texts: list[str]) -> dict[str | int, str]:
    found: dict[str | int, str] = {}
    for position, text in enumerate(texts):
        match terms(text):
            case [name, declared, *_] if declared.text[0] != "(":
                found[name.text] = text[declared.start :]
            case _:
                found[position] = text
    return found


def _width(digits: str) -> int:
    return sum(int(digits) > most for most in _DECIMAL_WIDTHS) if digits.isdecimal() else 0


def _enum_numbers(members: list[str]) -> set[str]:
    return {member.rpartition(" ")[2] for member in members}
