"""The parts of a CREATE statement, each on one line as ClickHouse prints it (ASTCreateQuery.cpp)."""

from __future__ import annotations

import re
from collections.abc import Mapping

from replica.api.commands import (
    ColumnDefinition,
    Constraint,
    CreateAlias,
    CreateDistributed,
    CreateMemoryTable,
    CreatePlainView,
    CreateSpecialTable,
    CreateTable,
    CreateView,
    Definition,
    Engine,
    Index,
    TableDefinition,
)
from replica.protocol.quoting import backquote, backquote_if_needed, string_literal

_NUMBER = re.compile(r"-?[0-9]+(\.[0-9]+)?")
_IMPLICIT_EPHEMERAL = re.compile(r"EPHEMERAL defaultValueOfTypeName\('([^'\\]|\\.)*'\)")


def words(*parts: str) -> str:
    """Join the parts that are not empty."""
    return " ".join(filter(None, parts))


def qualified(database: str, table: str) -> str:
    return f"{backquote_if_needed(database)}.{backquote_if_needed(table)}"


def comment_clause(comment: str) -> str:
    return comment and f"COMMENT {string_literal(comment)}"


def column_text(column: ColumnDefinition) -> str:
    default = "" if column.default is None else f"{column.default_kind} {column.default}"
    storage = words(
        column.codec,
        column.statistics,
        column.ttl and f"TTL {column.ttl}",
        column.settings and f"SETTINGS ({column.settings})",
    )
    # Right after a bare EPHEMERAL, the parser would take CODEC(…) for its expression.
    if _IMPLICIT_EPHEMERAL.fullmatch(default) and (column.comment or not storage):
        default = "EPHEMERAL"
    return words(backquote(column.name), column.type, default, comment_clause(column.comment), storage)


def index_text(index: Index) -> str:
    return f"{backquote_if_needed(index.name)} {index.expression} TYPE {index.type} GRANULARITY {index.granularity}"


def constraint_text(constraint: Constraint) -> str:
    return f"{backquote_if_needed(constraint.name)} {constraint.kind} {constraint.expression}"


def elements_text(definition: TableDefinition) -> str:
    """Return the columns, indices, constraints and projections, in parentheses."""
    elements = [f"CONSTRAINT {constraint_text(each)}" for each in definition.constraints]
    if isinstance(definition, CreateTable):
        indices = [f"INDEX {index_text(each)}" for each in definition.indices]
        elements = [*indices, *elements, *(f"PROJECTION {each}" for each in definition.projections)]
    return f"({', '.join([*map(column_text, definition.columns), *elements])})"


def settings_text(settings: Mapping[str, str]) -> str:
    return ", ".join(
        f"{backquote_if_needed(name)} = {text if _NUMBER.fullmatch(text) else string_literal(text)}"
        for name, text in settings.items()
    )


def engine_name(definition: Definition) -> str:
    match definition:
        case CreateTable():
            return definition.engine.replace("MergeTree", f"{definition.merging_mode}MergeTree")
        case CreateSpecialTable():
            return definition.engine
        case CreateMemoryTable():
            return "Null" if definition.discards else "Memory"
        case CreateView():
            return "MaterializedView"
        case CreatePlainView():
            return "View"
        case CreateAlias():
            return "Alias"
        case CreateDistributed():
            return "Distributed"


def engine_full(definition: Definition) -> str:
    """Return the engine with its arguments and the clauses that follow it; empty for a view."""
    match definition:
        case CreateTable():
            return definition.log_engine or _merge_tree(definition)
        case CreateSpecialTable():
            return "" if definition.engine == "Dictionary" else definition.clauses
        case CreateMemoryTable():
            return engine_name(definition)
        case CreateAlias():
            return f"Alias({', '.join(map(string_literal, definition.arguments))})"
        case CreateDistributed():
            return definition.engine_full
    return ""


def _merge_tree(table: CreateTable) -> str:
    arguments = list(map(backquote_if_needed, table.merging_columns))
    if table.merging_mode.lists_columns and len(arguments) > 1:
        arguments = [f"({', '.join(arguments)})"]
    if table.engine is not Engine.MERGE_TREE:
        arguments = [string_literal(table.zookeeper_path), string_literal(table.replica_name), *arguments]
    clauses = {
        "PARTITION BY": table.partition_by,
        "PRIMARY KEY": table.primary_key,
        "ORDER BY": table.order_by,
        "SAMPLE BY": table.sample_by,
        "TTL": table.ttl,
        "SETTINGS": settings_text(table.settings),
    }
    engine = engine_name(table) + (f"({', '.join(arguments)})" if arguments else "")
    return words(engine, *(f"{keyword} {text}" for keyword, text in clauses.items() if text))


def described_column(column: ColumnDefinition, *, full: bool) -> dict[str, str]:
    """Return a row of DESCRIBE."""
    row = {
        "name": column.name,
        "type": column.type,
        "default_type": "" if column.default is None else column.default_kind,
        "default_expression": column.default or "",
    }
    codec = column.codec.removeprefix("CODEC(").removesuffix(")")
    return row | {"comment": column.comment, "codec_expression": codec, "ttl_expression": column.ttl} if full else row
