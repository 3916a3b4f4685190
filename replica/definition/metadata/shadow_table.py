"""Validate and normalise a table definition by creating it, empty and not replicated, in the SQL engine."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TypeVar, cast

from replica.api.commands import CreateMemoryTable, CreateSpecialTable, CreateTable, Engine, TableDefinition
from replica.api.errors import NotImplementedInModel
from replica.definition.expression.engine_evaluator import non_deterministic_functions
from replica.definition.metadata.clauses import comment_clause, elements_text, engine_full
from replica.definition.metadata.settings import SETTINGS, MergeTreeSettings
from replica.definition.metadata.stored_settings import UNCHECKED
from replica.definition.metadata.table_syntax import table_definition
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.guard import check_access, is_lookup
from replica.definition.sql_engine.memo import Memo
from replica.definition.sql_engine.port import Connection
from replica.definition.sql_engine.syntax import (
    Node,
    children,
    name_parts,
    parse,
    parse_expressions,
    string_of,
    to_sql,
    walk,
)
from replica.protocol.quoting import backquote, string_literal

SHADOW = "shadow"
"""The name by which a statement passed to `normalised` refers to the table."""

_T = TypeVar("_T", bound=TableDefinition)

SUSPICIOUS_TYPES = tuple(f"allow_suspicious_{name}_types" for name in ("low_cardinality", "fixed_string", "variant"))
"""These guard against slow tables. They are 1 unless given, because a stored table may have been created so."""
ALLOW_DIMENSIONS = "allow_dimensions_outside_sorting_key"
"""Is 1 unless given, because a stored table may predate this check."""

_AS_STORED = dict.fromkeys(SUSPICIOUS_TYPES, "1")
# An existing table may have been created with these, whatever the session that alters it has set.
_WAIVERS = ("allow_suspicious_ttl_expressions", "allow_suspicious_primary_key", "allow_suspicious_codecs")
_SAMPLE_CHECK = "check_sample_column_is_correct"
KEY_SETTINGS = ("allow_nullable_key", "allow_floating_point_partition_key")

_MARK = "masked lookup "
_RESULTS = Memo[tuple[TableDefinition, tuple[str, ...]]](2**20)  # characters of CREATE statements


def normalised(definition: _T, statement: str = "", settings: Mapping[str, str] | None = None) -> _T:
    """Return the definition as ClickHouse stores it, after `statement`, an optional ALTER of `SHADOW`.

    Types are inferred and spelled out, Nested is flattened and codecs get their parameters. The table's identity,
    replication and settings are kept. `settings` are those of the query. Blocks, and raises ClickHouse's error.
    """
    return run_on_shadow(definition, statement, settings or {})[0]


def run_on_shadow(definition: _T, statement: str, settings: Mapping[str, str]) -> tuple[_T, tuple[str, ...]]:
    """As `normalised`, and also return the commands of the mutation that the statement starts."""
    if isinstance(definition, CreateSpecialTable):  # its engine must never run there
        shown_as = {name: getattr(definition, name) for name in ("columns", "constraints", "comment")}
        memory, started = run_on_shadow(CreateMemoryTable(*definition.name, **shown_as), statement, settings)
        return cast("_T", replace(definition, **{name: getattr(memory, name) for name in shown_as})), started
    local = _local(definition)
    statements = [statement] if statement else []
    if statement and isinstance(local, CreateTable) and local.sample_by and _SAMPLE_CHECK not in local.settings:
        # ClickHouse does not check the key of an existing table, or an invalid one could not be removed.
        local = replace(local, settings={**local.settings, _SAMPLE_CHECK: "0"})
        statements.insert(0, f"ALTER TABLE {SHADOW} RESET SETTING {_SAMPLE_CHECK}")
    create = f"CREATE TEMPORARY TABLE {SHADOW} {elements_text(local)} ENGINE = {engine_full(local)} "
    # An inferred type or the command of a mutation may depend on the time, so those are not cached.
    arguments = ((create + comment_clause(local.comment), *statements), tuple(settings.items()))
    if all(each.type for each in local.columns) and not (statement and _may_vary(statement)):
        result, commands = _RESULTS.get(arguments, partial(_executed, *arguments), lambda _: len(create))
    else:
        result, commands = _executed(*arguments)
    kept = ["database", "table", "uuid", "if_not_exists", "or_replace", "must_exist"]
    if isinstance(definition, CreateTable):
        kept += ["engine", "zookeeper_path", "replica_name", "settings", "log_engine"]
    return cast("_T", replace(result, **{name: getattr(definition, name) for name in kept})), commands


def _may_vary(statement: str) -> bool:
    calls = {node["name"].lower() for node in walk(parse(statement)) if node["type"] == "Function"}
    return bool(calls) and not calls.isdisjoint(non_deterministic_functions())


def _executed(
    statements: tuple[str, ...], changed: tuple[tuple[str, str], ...]
) -> tuple[TableDefinition, tuple[str, ...]]:
    """The session is fresh and sees no tables, so the arguments are all that the engine has."""
    trees, settings = list(map(parse, statements)), dict(changed)
    check_access(trees[0])
    masked = _MaskedLookups(trees[0], trees[1:])
    _refuse_lookups([node for tree in trees for node in walk(tree)])
    with connect() as connection:
        for text, tree in zip(statements, trees, strict=True):
            is_existing = tree is not trees[-1]
            waived = {name: "1" if is_existing else settings.get(name, "0") for name in _WAIVERS}
            if is_existing:
                waived |= _AS_STORED
            connection.set({**_AS_STORED, **settings, **waived, "alter_sync": "0"})
            check_access(tree)
            is_changed = _mark_moves(tree) or masked.has_defaults
            connection.query(to_sql(tree) if is_changed else text)  # to format a wide table takes long
        shown = parse(connection.query(f"SHOW CREATE TEMPORARY TABLE {SHADOW}", "RawBLOB").text)
        commands = _mutation_commands(connection) if trees[1:] else []
    _unmark_moves(shown)
    masked.restore(shown, is_altered=bool(trees[1:]))
    return table_definition(shown, "", SHADOW), tuple(commands)


def _mutation_commands(connection: Connection) -> list[str]:
    """Two queries take less time than one with a subquery."""
    uuid = connection.query("SELECT uuid FROM system.tables WHERE database = '' AND is_temporary").text.strip()
    select = f"SELECT command FROM system.mutations WHERE table = '_tmp_{uuid}'"
    return [json.loads(line)[0] for line in connection.query(select, "JSONCompactEachRow").text.split("\n") if line]


def _local(definition: TableDefinition) -> TableDefinition:
    if not isinstance(definition, CreateTable):
        return definition
    MergeTreeSettings.from_text(definition.settings)
    settings = {
        name: text
        for name, text in definition.settings.items()
        if name in KEY_SETTINGS or not (name in SETTINGS or name in UNCHECKED)
    }
    return replace(definition, engine=Engine.MERGE_TREE, log_engine="", settings={ALLOW_DIMENSIONS: "1", **settings})


def _refuse_lookups(nodes: list[Node]) -> None:
    """Each replica would evaluate these over stored rows, with its own tables."""
    calls = [(node, children(node, "arguments")) for node in nodes if node["type"] == "Function"]
    local = {node["name"] for node in nodes if node["type"] == "ColumnDeclaration"}
    local |= {node["alias"] for node in nodes if "alias" in node}
    local |= {each.get("name") for call, given in calls if call["name"] == "lambda" for each in walk(given[0])}
    for call, given in calls:
        is_in = re.fullmatch(r"(?i)(global)?(not)?(null)?in", call["name"]) and len(given) == 2
        if is_lookup(call) or (is_in and given[1]["type"] == "Identifier" and given[1]["name"] not in local):
            raise NotImplementedInModel(
                f"{to_sql(call)} is not supported here: a key, TTL, constraint or ALTER cannot read another "
                "table or a dictionary. Use dictGet or joinGet in a default of CREATE TABLE, or a materialized view"
            )


def _mark_moves(tree: Node) -> bool:
    """Add IF EXISTS to TTL moves, as the engine lacks the volumes, and return whether there are any.

    A prefix of the name records the original.
    """
    moves = [node for node in walk(tree) if node["type"] == "TTLElement" and node["mode"] == "MOVE"]
    for node in moves:
        node.update(if_exists=True, destination_name=f"{node.get('if_exists', 0):d}{node['destination_name']}")
    return bool(moves)


def _unmark_moves(tree: Node) -> None:
    for node in children(tree["storage"], "ttl_table"):
        if node["mode"] == "MOVE":
            node.update(if_exists=node["destination_name"][0] == "1", destination_name=node["destination_name"][1:])


# --- defaults that read a dictionary -------------------------------------------------------------------------


class _MaskedLookups:
    """Hides from the shadow table the defaults that read a dictionary, because its session has no dictionaries.

    Each such default is replaced with an expression of the same type that reads the same columns. Of the `alters`,
    only ALIAS columns are masked, because no stored row needs their values.
    """

    def __init__(self, create: Node, alters: Sequence[Node] = ()) -> None:
        self._defaults: dict[str, tuple[Node, str, list[str]]] = {}
        altered = [node for alter in alters for node in walk(alter) if node["type"] == "ColumnDeclaration"]
        names = {column["name"] for column in (*_columns(create), *altered)}
        for column in (*_columns(create), *(each for each in altered if each.get("default_specifier") == "ALIAS")):
            default = column.get("default_expression")
            if not default or not any(map(is_lookup, walk(default))):
                continue
            if "data_type" not in column:
                raise NotImplementedInModel(f"The type of column {column['name']} cannot be inferred: declare it")
            identifiers = (node for node in walk(default) if node["type"] == "Identifier")
            read = sorted({name for node in identifiers for name in (node["name"], name_parts(node)[0])} & names)
            mark, data_type = f"{_MARK}{len(self._defaults)}", to_sql(column["data_type"])
            elements = [f"defaultValueOfTypeName({string_literal(data_type)})", f"'{mark}'", *map(backquote, read)]
            (column["default_expression"],) = parse_expressions(f"tupleElement(tuple({', '.join(elements)}), 1)")
            self._defaults[mark] = (default, data_type, read)

    @property
    def has_defaults(self) -> bool:
        return bool(self._defaults)

    def restore(self, create: Node, *, is_altered: bool) -> None:
        """Put the defaults back. Raises NotImplementedInModel if stored rows could now need one computed."""
        if not self._defaults:
            return
        for column in _columns(create):
            nodes = list(walk(column.get("default_expression") or {"type": ""}))
            if mark := next((text for text in map(string_of, nodes) if text in self._defaults), None):
                default, data_type, read = self._defaults[mark]
                now_read = sorted(node["name"] for node in nodes if node["type"] == "Identifier")
                is_changed = is_altered and (to_sql(column["data_type"]), now_read) != (data_type, read)
                if is_changed or "ttl" in column:
                    raise NotImplementedInModel(
                        f"Column {column['name']} reads a dictionary or Join table, so a TTL, another type and a "
                        "rename of the columns that it reads are not supported: remove its default first"
                    )
                column["default_expression"] = default


def _columns(create: Node) -> list[Node]:
    return children(create.get("columns_list", {}), "columns")
