"""Copy the tables that a query reads into temporary tables of the engine, and rewrite the query to use them."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

import pyarrow as pa

from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.query import system_views
from clickhouse_sim.sql.query.final import final_setting, has_final, parts_of, with_target_columns
from clickhouse_sim.sql.query.server_functions import (
    keep_column_names,
    replace_call,
    replace_revision,
    server_calls,
    value_of,
)
from clickhouse_sim.sql.query.sources import INSERTED_BLOCK, ClusterSource, Source, Storage
from clickhouse_sim.sql.query.table_names import TableNames
from clickhouse_sim.sql.query.temporary_table import (
    LOADING,
    copied_columns,
    declaration,
    hidden,
    is_merge_tree,
    merge_tree_engine,
    name_columns,
)
from clickhouse_sim.sql.query.usage import mentioned_names, only_counts, rows_for_limit, takes_all_columns
from clickhouse_sim.sql.query_settings import select_settings
from clickhouse_sim.sql.references import Reference, TableName, identifier, references
from clickhouse_sim.sql.servers import Member
from clickhouse_sim.sql.session import parse_change
from clickhouse_sim.sql.znode_paths import ZOOKEEPER, path_expressions
from replica.api.errors import (
    AllConnectionTriesFailed,
    NotImplementedInModel,
    TooDeepRecursion,
    UnknownDatabase,
    UnknownTable,
)
from replica.protocol.quoting import backquote
from replica.schema import Column, TableSchema, parse_type
from replica.schema.virtual_columns import PARTITION_ID, with_part
from replica.sql_engine.guard import check_access
from replica.sql_engine.port import Connection
from replica.sql_engine.rows import create_table, insert_rows
from replica.sql_engine.syntax import Node, children, copied, parse, string_node, string_of, to_sql, walk
from replica.storage.engine_merge import load_parts

_MAX_VIEW_DEPTH = 32
_ONE = TableName("system", "one")
_ONE_STORAGE = Storage(TableSchema((Column("dummy", parse_type("UInt8")),)), {})


def stage(connection: Connection, tree: Node, context: Context, source: Source) -> str:
    """Prepare the connection for a query, and return the SQL to run on it. Changes `tree`. Raises ClickHouseError."""
    if context.database != "default":  # for currentDatabase()
        database = backquote(context.database)
        connection.query(f"CREATE DATABASE IF NOT EXISTS {database} ENGINE = Memory; USE {database}")
    if isinstance(source, ClusterSource) and (rows := rows_for_limit(tree, context.effective_settings)):
        source = replace(source, enough_rows={each.name: rows for each in references(tree, context.database)})
    tree = _Staging(connection, context, source).rewritten(tree, final=context.is_on("final"))
    # Last, because settings such as `limit` would affect loading.
    connection.set(select_settings(context.effective_settings))
    return to_sql(tree)


class _Staging:
    def __init__(self, connection: Connection, context: Context, source: Source) -> None:
        self._connection = connection
        self._context = context
        self._source = source
        self._taken: set[str] = set()

    def rewritten(self, tree: Node, depth: int = 0, *, final: bool = False) -> Node:
        """Return the tree, changed to read copies. `final` is the value of that setting around it."""
        if depth > _MAX_VIEW_DEPTH:
            raise TooDeepRecursion("Views refer to each other in a cycle or are nested too deeply: drop one of them")
        check_access(tree)
        self._taken |= {node["name"] for node in walk(tree) if node["type"] == "WithElement"}
        groups: dict[tuple[TableName, bool, bool, bool], list[Reference]] = defaultdict(list)
        for each in references(tree, self._context.database):
            groups[each.name, each.all_replicas, has_final(each), final_setting(tree, each, final)].append(each)
        remote = [each.select for (_, all_replicas, *_), group in groups.items() if all_replicas for each in group]
        for select in [node for node in walk(tree) if node["type"] == "SelectQuery"]:
            _restrict_settings(select)
            keep_column_names(select)
            for call in () if any(select is each for each in remote) else server_calls(select):
                replace_call(call, string_node(value_of(call, self._context, self._source, None)))
        replace_revision(tree)
        paths = [path for (name, *_), group in groups.items() if name == ZOOKEEPER for path in self._paths(group)]
        mentioned, whole = mentioned_names(tree), takes_all_columns(tree)
        names = TableNames(tree, list(groups.values()))
        for (name, _, by_clause, by_setting), group in groups.items():
            found = self._resolve(name, group, depth, final=by_setting)  # a view ignores the clause
            if isinstance(found, Storage) and is_merge_tree(found) and not by_setting:
                found = self._rows_to_count(tree, name) or found
            if isinstance(found, Storage):
                # Its own name appears as expected in messages.
                table = self._unused(str(name) if names.is_ambiguous(group) else name.table)
                self._copy(table, group, found, mentioned, paths, whole=whole, final=by_clause or by_setting)
                names.read_copy(group, table)
            elif found is not None:
                names.read_query(group, found)
        return tree

    def _resolve(self, name: TableName, group: list[Reference], depth: int, *, final: bool) -> Storage | Node | None:
        """Return a table to copy, a query to read in its place, or None to leave the name to the engine."""
        first = group[0]
        if name == _ONE and first.all_replicas:
            return _ONE_STORAGE
        found: Storage | Node | None = None
        if name in system_views.ENGINE_TABLES:
            for each in group:
                each.replace(identifier(name.database, name.table))
        elif name == system_views.SETTINGS:
            found = parse(system_views.settings_select(self._context))
        elif name in system_views.FIXED_TABLES:
            found = parse(system_views.constant_select(*system_views.FIXED_TABLES[name]))
        elif name == system_views.CLUSTERS:
            found = parse(system_views.clusters_select(self._source.servers))
        elif select := system_views.information_schema_select(name):
            found = self.rewritten(parse(select), depth + 1)
        else:
            try:
                found = self._source.describe(name)
            except (UnknownTable, UnknownDatabase):
                if name.database == "system" or any(each.table_expression for each in group):
                    raise
                return None  # a column after IN
            if select := found.clauses.get("select", ""):
                found = self.rewritten(parse(select), depth + 1, final=final)
        if not isinstance(found, Storage) and first.all_replicas:
            raise NotImplementedInModel(f"clusterAllReplicas is not supported for {name}: query each replica")
        return found

    def _rows_to_count(self, tree: Node, name: TableName) -> Node | None:
        """If the query only counts the table's rows, return one that generates as many."""
        if isinstance(self._source, ClusterSource) and only_counts(tree, self._context.effective_settings):
            return parse(f"SELECT * FROM numbers({self._source.count(name)})")
        return None

    def _paths(self, group: list[Reference]) -> list[str]:
        paths: list[str] = []
        for reference in group:
            constants = ", ".join(map(to_sql, children(reference.select, "with")))
            for value in path_expressions(reference):
                if (path := string_of(value)) is not None:
                    paths.append(path)
                    continue
                select = f"SELECT {'* FROM ' if value['type'] == 'Subquery' else ''}{to_sql(value)}"
                tree = self.rewritten(parse(f"WITH {constants} {select}" if constants else select))
                for line in self._connection.query(to_sql(tree), "JSONCompactEachRow").text.split("\n")[:-1]:
                    found = json.loads(line)[0]
                    paths += map(str, found if isinstance(found, list) else [found])
        return paths

    def _copy(
        self,
        table: str,
        group: list[Reference],
        storage: Storage,
        mentioned: frozenset[str],
        paths: list[str],
        *,
        whole: bool,
        final: bool,
    ) -> None:
        name, all_replicas = group[0].name, group[0].all_replicas
        merging = storage.clauses.get("copy_engine", "") if final else ""
        is_sorted = is_merge_tree(storage) and any(map(_needs_merge_tree, group))
        whole = whole or bool(merging) or is_sorted or not all(each.table_expression for each in group)
        # The copy has the same partitions. Its own virtual column selects parts before FINAL, as the table's would.
        native = {PARTITION_ID.name} if merging and not all_replicas else set()
        columns = copied_columns(storage, mentioned - native, whole=whole)
        if merging:
            columns = with_target_columns(columns, storage)
        calls = self._calls_as_columns(group) if all_replicas else {}
        per_server = (hidden(Column(each, parse_type("String"))) for each in calls)
        schema = TableSchema((*columns.columns, *per_server, *name_columns(name, storage, mentioned)))
        engine = merge_tree_engine(storage.clauses) if is_sorted else "Memory"
        self._connection.set(LOADING)
        self._create(table, schema, merging if merging and not all_replicas else engine)
        scanned = with_part(columns.stored) if merging else columns.stored
        for member in self._all_members() if all_replicas else [None]:
            if storage is _ONE_STORAGE:
                rows = pa.table([[0]], storage.schema.arrow_schema)
            elif name == ZOOKEEPER and not paths:
                continue
            else:
                rows = self._source.scan(name, scanned, paths, member)
            for column, call in calls.items():
                value = pa.scalar(value_of(call, self._context, self._source, member), pa.large_binary())
                rows = rows.append_column(column, pa.repeat(value, rows.num_rows))
            if not merging:
                insert_rows(self._connection, table, rows, schema)
            elif all_replicas:
                self._append_final(table, rows, schema, merging)
            else:
                load_parts(self._connection, table, merging, parts_of(rows, schema.stored.names), schema)
        for each in group:
            if each.table_expression and ((merging and all_replicas) or storage.clauses == INSERTED_BLOCK):
                each.table_expression.pop("final", None)

    def _create(self, table: str, schema: TableSchema, engine: str) -> None:
        create_table(self._connection, table, ", ".join(map(declaration, schema.columns)), engine)

    def _append_final(self, table: str, rows: pa.Table, schema: TableSchema, engine: str) -> None:
        """Apply FINAL to the rows of one replica, since it never combines rows of different servers."""
        own, names = self._unused(table), ", ".join(map(backquote, schema.stored.names))
        self._create(own, schema, engine)
        load_parts(self._connection, own, engine, parts_of(rows, schema.stored.names), schema)
        self._connection.query(f"INSERT INTO {backquote(table)} ({names}) SELECT {names} FROM {backquote(own)} FINAL")

    def _calls_as_columns(self, group: list[Reference]) -> dict[str, Node]:
        """Make calls such as hostName() read a column, which holds the value of each row's own server."""
        columns: dict[str, Node] = {}
        for reference in group:
            for call in server_calls(reference.select):
                bare = copied({key: value for key, value in call.items() if key != "alias"})
                column = f"_{to_sql(bare)}"
                columns[column] = bare
                replace_call(call, identifier(column))
        return columns

    def _all_members(self) -> Sequence[Member]:
        members = self._source.servers.members()
        stopped = [each.name for each in members if not each.address]
        if stopped and not self._context.is_on("skip_unavailable_shards"):
            raise AllConnectionTriesFailed(
                f"Cannot read from {', '.join(stopped)}: not running. Start it, or set skip_unavailable_shards = 1"
            )
        return [each for each in members if each.address]

    def _unused(self, name: str) -> str:
        while name in self._taken:
            name += "_"
        self._taken.add(name)
        return name


def _needs_merge_tree(reference: Reference) -> bool:
    clauses = reference.table_expression or {}
    return has_final(reference) or "sample_size" in clauses or "prewhere" in reference.select


def _restrict_settings(select: Node) -> None:
    """Apply the rules for session settings to the SETTINGS clause of a subquery or view."""
    if settings := select_settings(parse_change(select.pop("settings", {})).settings):
        changes = [{"name": name, "value": string_node(value)["value"]} for name, value in settings.items()]
        select["settings"] = {"type": "SetQuery", "changes": changes}
