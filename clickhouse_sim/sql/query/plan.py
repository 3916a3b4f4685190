"""Find the tables, views and dictionaries that a query reads, and describe each for the mirror.

Users' tables, views and dictionaries keep their names. Rows that belong to one query, such as those of a system
table or an inserted block, go into a private database, and the query is changed to name that database.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.mirror.objects import ABSENT, DATABASE, Mirrored
from clickhouse_sim.sql.query import definitions, system_views
from clickhouse_sim.sql.query.distributed import SHARD_NUM, is_leftmost, needs_shards
from clickhouse_sim.sql.query.gathering import Stage
from clickhouse_sim.sql.query.inner_settings import restrict_settings, settings_at
from clickhouse_sim.sql.query.merge_tables import exact_merge, matched_tables
from clickhouse_sim.sql.query.remote_reads import RemoteReads
from clickhouse_sim.sql.query.server_functions import (
    is_shard_call,
    keep_column_names,
    own_calls,
    replace_call,
    replace_server_calls,
)
from clickhouse_sim.sql.query.shards import distributed_table
from clickhouse_sim.sql.query.sources import SYSTEM, ClusterSource, GivenSource, Source, Storage, reads_rows
from clickhouse_sim.sql.query.usage import mentioned_names, only_counts, takes_all_columns
from clickhouse_sim.sql.references import (
    Reference,
    TableName,
    lookups,
    possible_tables,
    references,
    requalify,
)
from clickhouse_sim.sql.temporary.names import TEMPORARY_DATABASE
from clickhouse_sim.sql.znode_paths import ZOOKEEPER, path_expressions
from replica.api.errors import (
    ClickHouseError,
    NotImplementedInModel,
    TooDeepRecursion,
    UnknownDatabase,
    UnknownFunction,
    UnknownTable,
)
from replica.protocol.quoting import string_literal
from replica.schema import Column, TableSchema, parse_type
from replica.schema.virtual_columns import VIRTUAL_COLUMNS
from replica.sql_engine.guard import check_access
from replica.sql_engine.port import PRIVATE_MARK
from replica.sql_engine.syntax import (
    Node,
    children,
    parse,
    parse_expressions,
    string_of,
    to_sql,
    walk,
)

_MAX_DEPTH = 32
_SHARD_NUM = Column(SHARD_NUM, parse_type("UInt32"), "1", "ALIAS")


class Plan:
    """The objects of one query, each after those that it reads.

    `refused` are the definitions that the engine cannot hold. `stage` runs the queries that planning needs.
    """

    def __init__(self, context: Context, source: Source, lane: int, refused: set[str], stage: Stage) -> None:
        self._refused = refused
        self._context = context
        self._source = source
        self._stage = stage
        self._lane = lane
        self._private = 0
        self._trail: list[TableName] = []
        self._mentioned: set[str] = set()
        self._unstored: dict[str, TableName] = {}
        self._settings = dict(context.effective_settings)  # of the SELECT around the view being planned
        self.objects: dict[TableName, Mirrored] = {}
        self._needs_shards = self.reads_tables = self.has_totals = False

    def query(self, tree: Node) -> Node:
        """Add what a statement needs, and return it as the engine must run it."""
        if self._context.database not in ("default", SYSTEM, "information_schema", "INFORMATION_SCHEMA"):
            self.objects[TableName(self._context.database, "")] = DATABASE
        if isinstance(self._source, ClusterSource) and only_counts(tree, self._settings):
            (table,) = references(tree, self._context.database)
            is_local = distributed_table(table.name, self._source) is None
            if is_local and self._clause(table.name, "engine").endswith("MergeTree"):
                rows = parse(f"SELECT * FROM numbers({self._source.count(table.name)})")
                table.replace({"type": "Subquery", "children": [rows]}, table.name.table)
                return tree
        self._select(tree)
        if column := min(self._mentioned & set(self._unstored), default=""):
            raise NotImplementedInModel(
                f"Column {column} is not supported for {self._unstored[column]}, which keeps it through merges"
            )
        return tree

    def _select(self, tree: Node) -> Node:
        check_access(tree)
        self._context.check_select(tree)
        database = self._context.database
        nodes = list(walk(tree))
        for select in [node for node in nodes if node["type"] == "SelectQuery"]:
            restrict_settings(select)
            keep_column_names(select)
            self.has_totals |= bool(select.get("group_by_with_totals"))
        mentioned, whole = mentioned_names(tree), takes_all_columns(tree)
        has_shard_calls = any(map(is_shard_call, nodes))
        self._mentioned |= mentioned
        self._needs_shards |= self._settings.get("final", "0") != "0" or "_table" in mentioned
        found, unsure = list(references(tree, database)), list(possible_tables(tree, database))
        paths = self._paths([each for each in found if each.name == ZOOKEEPER])
        places = self._remote.gather(tree, found, paths, mentioned, whole=whole)
        if places:
            found = [each for each in references(tree, database) if PRIVATE_MARK not in each.name.database]
        for each in found if has_shard_calls else ():
            calls = own_calls(each.select, is_shard_call) if each.table_expression else []
            if calls and (each.is_remote or self._clause(each.name, "own_engine") == "Distributed"):
                for call in calls:
                    replace_call(call, parse_expressions("toUInt32(1)")[0])  # there is one shard
        if has_shard_calls and isinstance(self._source, ClusterSource) and (shard := self._source.shard):
            for call in list(filter(is_shard_call, walk(tree))):
                replace_call(call, parse_expressions(f"toUInt32({shard[call['name'].lower() == 'shardcount']})")[0])
        replace_server_calls(tree, self._context, self._source)
        groups: dict[TableName, list[Reference]] = defaultdict(list)
        for each in found:
            groups[each.name].append(each)
        outer = self._settings
        for name, group in groups.items():
            self._settings = settings_at(group[0], tree, outer) if any("settings" in n for n in nodes) else outer
            takes_all = whole or not all(each.table_expression for each in group)
            needed = self._needs_shards
            self._needs_shards |= any(map(_needs_shards, group))
            if place := self._referenced(name, group, mentioned, paths, whole=takes_all):
                places[name] = place
                for each in group:
                    each.move_to(place)
            self._settings, self._needs_shards = outer, needed
        for call in [node["table_function"] for node in nodes if "table_function" in node]:
            if call["name"].lower() == "merge":
                self._needs_shards |= any(needs_shards(each) for each in nodes if each["type"] == "SelectQuery")
                self._merge(call, mentioned, whole=whole)
        for function, name in lookups(tree, database, self._constant):
            self._looked_up(function, name)
        for name in unsure:  # what the engine holds under these names may be stale
            if name.database != SYSTEM:
                self.objects.setdefault(name, ABSENT)
        requalify(tree, places)
        return tree

    @property
    def _remote(self) -> RemoteReads:
        context = replace(self._context, settings=self._settings)
        return RemoteReads(context, self._source, self._stage, self._add_private, self._constant)

    def _require_plain(self, name: TableName) -> None:
        if self._needs_shards:
            raise NotImplementedInModel(
                f"FINAL, SAMPLE, joins, IN subqueries and functions of the server are not supported for the "
                f"Distributed table {name} in a Merge table, materialized view, dictionary or mutation: read it "
                "in a subquery by itself, or use its local table"
            )

    def _clause(self, name: TableName, key: str) -> str:
        return "" if system_views.is_built_in(name) else self._source.describe(name).clauses.get(key, "")

    def _referenced(
        self, name: TableName, group: list[Reference], mentioned: frozenset[str], paths: list[str], *, whole: bool
    ) -> TableName | None:
        try:
            place = self._place(name, mentioned, paths, whole=whole)
        except (UnknownTable, UnknownDatabase) as error:
            if calls := [each.node["name"] for each in group if each.is_view_call]:
                raise UnknownFunction(f"Unknown table function or view {calls[0]}. {error.message}") from None
            if name.database == SYSTEM or any(each.table_expression for each in group):
                raise
            return None  # a column after IN
        # The source of a materialized view ignores FINAL.
        if isinstance(self._source, GivenSource) and "is_inserted" in self._source.clauses.get(name, {}):
            for each in group:
                (each.table_expression or {}).pop("final", None)
        return place

    def _place(self, name: TableName, mentioned: frozenset[str], paths: Sequence[str], *, whole: bool) -> TableName:
        """Add a table or view with all that it reads, and return its name in the engine."""
        if name in system_views.ENGINE_TABLES or self.objects.get(name, ABSENT) is not ABSENT:
            return name
        if name in self._trail or len(self._trail) > _MAX_DEPTH:
            raise TooDeepRecursion("Views refer to each other in a cycle or are nested too deeply: drop one of them")
        self._trail.append(name)
        try:
            if select := self._built_in(name):
                return self._add_private(name, Mirrored("VIEW", f"AS {select}"))
            storage = self._source.describe(name)
            self.reads_tables = True
            clauses, is_own = storage.clauses, name.database in (SYSTEM, TEMPORARY_DATABASE)
            if "is_gathered" in clauses:
                self._require_plain(name)
            if "statement" in clauses or not (is_own or "is_given" in clauses):
                return self._add(name, self._table(name, storage))
            if "mirror_engine" in clauses:
                return self._add_private(name, self._table(name, storage))
            schema = definitions.used_columns(storage.schema, mentioned, whole=whole)
            is_empty = name == ZOOKEEPER and not paths
            rows = (
                schema.arrow_schema.empty_table() if is_empty else self._source.scan(name, schema.stored, paths, None)
            )
            extra = definitions.name_columns(name, schema, mentioned)
            return self._add_private(name, definitions.memory_table(schema, rows, extra))
        finally:
            self._trail.pop()

    def _built_in(self, name: TableName) -> str:
        """Return the SELECT that defines a system table, if one does."""
        if name == system_views.SETTINGS:
            return system_views.settings_select(self._context)
        if name in system_views.FIXED_TABLES:
            return system_views.constant_select(*system_views.FIXED_TABLES[name])
        if name == system_views.FUNCTIONS:
            defined = self._select(parse("SELECT name, create_query FROM system.user_defined_functions"))
            return system_views.functions_select(to_sql(defined))
        if name == system_views.CLUSTERS:
            return system_views.clusters_select(self._source.servers)
        select = system_views.information_schema_select(name)
        return select and to_sql(self._select(parse(select)))

    def _table(self, name: TableName, storage: Storage) -> Mirrored:
        schema, clauses = storage.schema, storage.clauses
        engine = clauses.get("own_engine", "")
        if "mirror_engine" in clauses:
            self._unstored |= dict.fromkeys(clauses.get("unstored_columns", "").split(), name)
            columns = definitions.column_list(schema.columns, clauses.get("mirror_elements", ""))
            if (definition := f"{columns} ENGINE = {clauses['mirror_engine']}") not in self._refused:
                return Mirrored("TABLE", definition, schema.stored, self._source.parts(name, schema.stored))
            if not clauses["mirror_engine"].startswith("MergeTree") and self._settings.get("final", "0") != "0":
                raise NotImplementedInModel(f"FINAL is not supported for {name}: ClickHouse refuses its definition")
            virtual = [each for each in VIRTUAL_COLUMNS if each.name in self._mentioned and each.name not in schema]
            schema = TableSchema((*schema.columns, *map(definitions.hidden, virtual)))
        if engine == "View":
            columns = "" if "is_parameterized" in clauses else definitions.column_list(schema.columns)
            return Mirrored("VIEW", f"{columns} AS {to_sql(self._select(parse(clauses['select'])))}")
        if "target_table" in clauses and (gathered := self._remote.whole_table(name, storage.schema)):
            self._require_plain(name)
            return gathered
        if clauses.get("engine") == engine == "Distributed" and not reads_rows(self._source):
            extra = [_SHARD_NUM] * (_SHARD_NUM.name not in schema)  # only other servers may have its target
            return definitions.memory_table(schema, schema.stored.arrow_schema.empty_table(), extra)
        if "target_table" in clauses:
            return self._forwarder(engine, storage, TableName(clauses["target_database"], clauses["target_table"]))
        if engine == "Merge":
            call = parse(clauses["statement"])["storage"]["engine"]
            self._merge(call, frozenset((*schema.names, *self._mentioned)), whole=False, own=name)
            return Mirrored("TABLE", f"{definitions.column_list(schema.columns)} ENGINE = {to_sql(call)}")
        rows = definitions.memory_table(schema, self._source.scan(name, schema.stored, (), None))
        if engine not in ("Dictionary", "Join", "Set"):
            return rows
        source = self._add(TableName(name.database, f"{name.table}{PRIVATE_MARK}"), rows)
        if engine == "Dictionary":
            return definitions.dictionary(clauses["statement"], source, rows)
        definition = f"{definitions.column_list(schema.columns)} {definitions.engine_clause(clauses['statement'])}"
        return Mirrored("TABLE", definition, schema.stored, filled_from=definitions.quoted(source), origin=rows)

    def _forwarder(self, engine: str, storage: Storage, target: TableName) -> Mirrored:
        schema = storage.schema
        place = self._place(target, frozenset((*schema.names, *self._mentioned)), (), whole=False)
        if engine == "Alias":
            return Mirrored(
                "TABLE", f"ENGINE = Alias({string_literal(place.database)}, {string_literal(place.table)})"
            )
        extra = []
        if engine == "Distributed":
            extra = definitions.name_columns(target, schema, self._mentioned)
            extra += [_SHARD_NUM] * (_SHARD_NUM.name in self._mentioned and _SHARD_NUM.name not in schema)
            held = schema if system_views.is_built_in(target) else self._source.describe(target).schema
            if any(each in held and each not in held.stored for each in schema.stored.names):
                # Of the engines that forward, only Merge reads the target's ALIAS columns.
                merge = f"Merge{exact_merge([place])[0]}"
                return Mirrored("TABLE", f"{definitions.column_list((*schema.columns, *extra))} ENGINE = {merge}")
        return definitions.forwarder((*schema.columns, *extra), place)

    def _looked_up(self, call: str, name: TableName) -> None:
        """Add what a function such as dictGet names. If nothing has that name, the engine reports it."""
        try:
            if self._place(name, frozenset(), (), whole=True) != name:
                raise NotImplementedInModel(f"Function {call} is not supported for {name}")
        except (UnknownTable, UnknownDatabase):
            self.objects.setdefault(name, ABSENT)

    def _merge(self, call: Node, mentioned: frozenset[str], *, whole: bool, own: TableName | None = None) -> None:
        """Add the tables that `merge(…)` or `Merge(…)` matches, and make it match no others that the engine holds."""
        names = matched_tables(call, self._source, self._context.database, self._constant)
        arguments, possible = exact_merge([self._place(n, mentioned, (), whole=whole) for n in names if n != own])
        for name in possible:
            self.objects.setdefault(name, ABSENT)
        call["arguments"] = parse_expressions(f"merge{arguments}")[0]["arguments"]

    def _constant(self, expression: Node) -> str:
        """Evaluate an argument that names a table."""
        if (text := string_of(expression)) is not None:
            return text
        try:
            return self._values(f"SELECT {to_sql(expression)}")[0]
        except ClickHouseError as error:
            raise NotImplementedInModel(
                f"Cannot compute the name {to_sql(expression)} by itself: write it as a string. {error.message}"
            ) from None

    def _values(self, select: str) -> list[str]:
        context = replace(self._context, settings={})
        with self._stage(parse(select), context, self._source) as (connection, sql):
            lines = connection.query(sql, "JSONCompactEachRow").text.split("\n")[:-1]
        values = (json.loads(line)[0] for line in lines)
        return [str(each) for value in values for each in (value if isinstance(value, list) else [value])]

    def _paths(self, group: list[Reference]) -> list[str]:
        paths: list[str] = []
        for reference in group:
            constants = ", ".join(map(to_sql, children(reference.select, "with")))
            for value in path_expressions(reference):
                if (path := string_of(value)) is not None:
                    paths.append(path)
                else:
                    select = f"SELECT {'* FROM ' if value['type'] == 'Subquery' else ''}{to_sql(value)}"
                    paths += self._values(f"WITH {constants} {select}" if constants else select)
        return paths

    def _add(self, name: TableName, table: Mirrored) -> TableName:
        self.objects.setdefault(TableName(name.database, ""), DATABASE)
        self.objects.pop(name, None)
        self.objects[name] = table
        return name

    def _add_private(self, name: TableName, table: Mirrored) -> TableName:
        self._private += 1
        return self._add(TableName(f"{name.database}{PRIVATE_MARK}{self._lane}_{self._private}", name.table), table)


def _needs_shards(reference: Reference) -> bool:
    table = reference.table_expression or {}
    return needs_shards(reference.select) if is_leftmost(reference) else "final" in table or "sample_size" in table
