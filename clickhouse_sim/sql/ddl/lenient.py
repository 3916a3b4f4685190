"""Keep accepting the CREATE TABLE statements that release 0.1.0 accepted and ClickHouse refuses."""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import replace

from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.script import tokens
from replica.api.commands import ColumnDefinition, CreateTable, TableDefinition
from replica.api.errors import ClickHouseError, SqlSyntaxError
from replica.definition.expression import compile_expression
from replica.definition.metadata.shadow_table import SUSPICIOUS_TYPES
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.sql_engine.syntax import Node, parse
from replica.protocol.quoting import backquote
from replica.schema.types import Kind

_CREATE_TABLE = re.compile(r"(CREATE|ATTACH)\s+(OR\s+REPLACE\s+)?TABLE\b", re.IGNORECASE)
_ELEMENT_KEYWORDS = ("INDEX", "CONSTRAINT", "PROJECTION")
_CLAUSE_RANKS = {"ENGINE": 1, "PARTITION": 2, "PRIMARY": 2, "ORDER": 2, "SETTINGS": 3}


def parse_leniently(sql: str) -> Node:
    """Parse any statement. CREATE TABLE may have its clauses in any order, and bare names like `index` or `é`."""
    try:
        return parse(sql)
    except SqlSyntaxError:
        if _CREATE_TABLE.match(sql):
            with suppress(SqlSyntaxError):
                return parse(_respelled(sql))
        raise


def _respelled(sql: str) -> str:
    found = list(tokens(sql))
    words = [token[0].upper() for token in found]
    clauses, rank, depth, end = ["", "", "", ""], 0, 0, 0
    for position, (token, word) in enumerate(zip(found, words, strict=True)):
        depth += (word == "(") - (word == ")")
        if depth == 0 and ")" in words[:position] and words[position - 1] not in ("BY", "KEY"):
            rank = _CLAUSE_RANKS.get(word, rank)
        is_name = (word.isidentifier() and not token[0].isascii()) or (
            word in _ELEMENT_KEYWORDS and _ends_as_column(words[position + 2 :])
        )
        if token.start() > end:
            clauses[rank] += " "
        clauses[rank] += backquote(token[0]) if is_name else token[0]
        end = token.end()
    return " ".join(clauses)


def _ends_as_column(words: list[str]) -> bool:
    """Return False if the rest of a list element has a keyword of an index, a constraint or a projection."""
    depth = 0
    for word in words:
        depth += (word == "(") - (word == ")")
        if depth < 0 or (depth, word) == (0, ","):
            break
        if word in ("TYPE", "CHECK", "ASSUME", "SELECT"):
            return False
    return True


def type_settings(context: Context) -> dict[str, str]:
    """Return the settings that allow suspicious types in a new table. Only with `strict` do they default to 0."""
    defaults = dict.fromkeys(SUSPICIOUS_TYPES, "0") if context.profile.strict else {}
    return defaults | {name: text for name, text in context.changed_settings.items() if name in SUSPICIOUS_TYPES}


def was_accepted(definition: TableDefinition) -> bool:
    """Return True for a table with only plain columns and keys that the Arrow evaluator can compile."""
    if not isinstance(definition, CreateTable) or definition.merging_mode or not definition.order_by:
        return False
    columns = tuple(ColumnDefinition(each.name, each.type, each.default) for each in definition.columns)
    if definition != replace(
        definition, columns=columns, sample_by="", ttl="", indices=(), projections=(), constraints=()
    ):
        return False
    try:
        structure = TableStructure.from_definition(definition)
    except ClickHouseError:
        return False
    defaults = [compile_expression(each.default, structure.schema) for each in columns if each.default]
    expressions = (*structure.sorting_key.expressions, *structure.partition_key.key.expressions, *defaults)
    has_new_type = any(each.type.kind is Kind.OPAQUE for each in structure.schema.columns)
    return not has_new_type and not any(each.uses_engine for each in expressions)
