"""The CREATE TABLE statement of a table, as ClickHouse prints it: with macros unexpanded and without the UUID."""

from __future__ import annotations

from dataclasses import replace

from replica.api.commands import ColumnDefinition, CreateSpecialTable, CreateTable, TableDefinition
from replica.api.errors import SqlSyntaxError
from replica.definition.expression.key import Key
from replica.definition.metadata.clauses import comment_clause, elements_text, engine_full, qualified, words
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.sql_engine.syntax import formatted
from replica.schema import Column


def canonical(definition: CreateTable, structure: TableStructure) -> CreateTable:
    """Return the definition with the compiled spelling of its types, defaults and keys."""
    declared = {each.name: each for each in definition.columns}
    columns = tuple(_spelled(declared.get(each.name), each) for each in structure.schema.columns)
    return replace(
        definition,
        columns=columns,
        partition_by=_key(structure.partition_key.key) if structure.partition_key.key else "",
        primary_key=definition.primary_key and _key(structure.primary_key),
        order_by=_key(structure.sorting_key),
        settings={**definition.settings, "index_granularity": str(structure.settings.index_granularity)},
    )


def _spelled(declared: ColumnDefinition | None, compiled: Column) -> ColumnDefinition:
    declared, text = declared or ColumnDefinition(compiled.name, ""), compiled.type.text
    if (declared.type, declared.default) == (text, compiled.default):
        return declared
    return replace(declared, type=text, default=compiled.default)


def create_table_query(definition: TableDefinition) -> str:
    """Return the statement on one line."""
    if isinstance(definition, CreateSpecialTable) and definition.engine == "Dictionary":
        name = qualified(*definition.name)
        return words("CREATE DICTIONARY", name, definition.clauses, comment_clause(definition.comment))
    head = f"CREATE TABLE {qualified(definition.database, definition.table)} {elements_text(definition)}"
    return words(head, f"ENGINE = {engine_full(definition)}", comment_clause(definition.comment))


def laid_out(query: str) -> str:
    """Break a CREATE statement into lines with the SQL engine. Blocks."""
    try:
        return formatted(query, one_line=False)
    except SqlSyntaxError:
        return query  # an older chsim stored it, whose parser accepted other dialects too


def _key(key: Key) -> str:
    match key.expressions:
        case ():
            return "tuple()"
        case (_,):
            return key.text
        case _:
            return f"({key.text})"
