"""Describe for the mirror each table, view or dictionary that a query names, with all that it reads in turn.

Users' tables, views and dictionaries keep their names. Rows that belong to one query, such as those of a system
table or an inserted block, go into a private database.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from clickhouse_sim.sql.query.distributed.remote_reads import RemoteReads
from clickhouse_sim.sql.query.distributed.select import SHARD_NUM
from clickhouse_sim.sql.query.mirror import definitions
from clickhouse_sim.sql.query.mirror.cache import DEFAULT, share_a_file
from clickhouse_sim.sql.query.mirror.objects import ABSENT, DATABASE, Mirrored
from clickhouse_sim.sql.query.planning.constants import Constants
from clickhouse_sim.sql.query.planning.demand import Condition, demand_on
from clickhouse_sim.sql.query.planning.merge_tables import exact_merge, matched_tables
from clickhouse_sim.sql.query.sources import system_views
from clickhouse_sim.sql.query.sources.inner_settings import SEQUENTIAL
from clickhouse_sim.sql.query.sources.sources import SYSTEM, ClusterSource, Source, Storage, reads_rows
from clickhouse_sim.sql.query.sources.znode_paths import ZOOKEEPER
from clickhouse_sim.sql.session.temporary.names import TEMPORARY_DATABASE
from clickhouse_sim.sql.text.references import TableName
from replica.api.errors import (
    ClickHouseError,
    NoSuchDataPart,
    NotImplementedInModel,
    TooDeepRecursion,
    UnknownDatabase,
    UnknownTable,
)
from replica.definition.sql_engine.port import PRIVATE_MARK
from replica.definition.sql_engine.syntax import Node, parse, parse_expressions, to_sql
from replica.protocol.quoting import string_literal
from replica.schema import Column, TableSchema, parse_type
from replica.schema.virtual_columns import PART, VIRTUAL_COLUMNS
from replica.storage.parts.row_mask import ROW_EXISTS

_MAX_DEPTH = 32
_SHARD_NUM = Column(SHARD_NUM, parse_type("UInt32"), "1", "ALIAS")


@dataclass(frozen=True, slots=True)
class Use:
    """How a SELECT reads a name: under `settings`, and either the `mentioned` columns or the `whole` table.

    With `needs_shards`, the shard that a row comes from may matter. `paths` are those of system.zookeeper.
    With `filters`, it reads only the rows that meet all conditions of one of them.
    """

    settings: Mapping[str, str]
    needs_shards: bool = False
    mentioned: frozenset[str] = frozenset()
    whole: bool = False
    paths: Sequence[str] = ()
    filters: Sequence[Sequence[Condition]] = ()


class Placement:
    """The `objects` of one query, each after those that it reads.

    `refused` are the definitions that the engine cannot hold. `plan_select` places what the SELECT of a view reads,
    and returns that SELECT as the engine must run it.
    """

    def __init__(
        self, constants: Constants, lane: int, refused: set[str], plan_select: Callable[[Node, Use], Node]
    ) -> None:
        self._constants = constants
        self._context, self._source = constants.context, constants.source
        self._lane = lane
        self._refused = refused
        self._plan_select = plan_select
        self._private = 0
        self._trail: list[TableName] = []
        self._unstored: dict[str, TableName] = {}
        self._versions: dict[TableName, str] = {}
        self._uses: dict[TableName, list[Use]] = defaultdict(list)
        self.objects: dict[TableName, Mirrored] = {}
        self.mentioned: set[str] = set()  # in all SELECTs so far
        self.reads_tables = False

    def place(self, name: TableName, use: Use) -> TableName:
        """Add a table or view with all that it reads, and return its name in the engine."""
        self._uses[name].append(use)
        if name in system_views.ENGINE_TABLES or self.objects.get(name, ABSENT) is not ABSENT:
            return name
        if name in self._trail or len(self._trail) > _MAX_DEPTH:
            raise TooDeepRecursion("Views refer to each other in a cycle or are nested too deeply: drop one of them")
        self._trail.append(name)
        try:
            if select := self._built_in(name, use):
                return self._add_private(name, Mirrored("VIEW", f"AS {select}"))
            storage = self._source.describe(name)
            self.reads_tables = True
            clauses, is_own = storage.clauses, name.database in (SYSTEM, TEMPORARY_DATABASE)
            if "version" in clauses:
                self._versions[name] = clauses["version"]
            if "is_gathered" in clauses:
                _require_plain(name, use)
            if "statement" in clauses or not (is_own or "is_given" in clauses):
                return self._add(name, self._table(name, storage, use))
            if "mirror_engine" in clauses:
                return self._add_private(name, self._table(name, storage, use))
            return self._add_private(name, self._own_rows(name, storage, use))
        finally:
            self._trail.pop()

    def place_looked_up(self, call: str, name: TableName, use: Use) -> None:
        """Add what a function such as dictGet names. If nothing has that name, the engine reports it."""
        try:
            if self.place(name, Use(use.settings, use.needs_shards, whole=True)) != name:
                raise NotImplementedInModel(f"Function {call} is not supported for {name}")
        except (UnknownTable, UnknownDatabase):
            self.objects.setdefault(name, ABSENT)

    def place_merged(self, call: Node, use: Use, own: TableName | None = None) -> None:
        """Add the tables that `merge(…)` or `Merge(…)` matches, and make it match no others that the engine holds."""
        names = matched_tables(call, self._source, self._context.database, self._constants.name)
        arguments, possible = exact_merge(
            [self.place(matched, replace(use, paths=())) for matched in names if matched != own]
        )
        for name in possible:
            self.objects.setdefault(name, ABSENT)
        call["arguments"] = parse_expressions(f"merge{arguments}")[0]["arguments"]

    def remote_reads(self, settings: Mapping[str, str]) -> RemoteReads:
        context = replace(self._context, settings=dict(settings))
        return RemoteReads(context, self._source, self._constants.stage, self._add_private, self._constants.name)

    def add_demands(self, *, is_transparent: bool, keeps_blocks: bool) -> None:
        """Give each table the `Demand` of this query. Without `is_transparent`, that is all of the table."""
        for name, table in self.objects.items():
            if not table.parts:
                continue
            uses = self._uses.get(name, [])  # none for a table in a private database
            mentioned = self.mentioned.union(*(use.mentioned for use in uses))
            if keeps_blocks:
                mentioned.add(ROW_EXISTS)
            if not is_transparent:
                mentioned.add(PART.name)
            is_whole = keeps_blocks or not is_transparent or not uses or any(use.whole for use in uses)
            filters = [each for use in uses for each in use.filters] if all(use.filters for use in uses) else []
            self.objects[name] = replace(table, demand=demand_on(table, mentioned, filters, whole=is_whole))

    def refuse_unstored_columns(self) -> None:
        if column := min(self.mentioned & set(self._unstored), default=""):
            raise NotImplementedInModel(
                f"Column {column} is not supported for {self._unstored[column]}, which keeps it through merges"
            )

    def is_outdated(self) -> bool:
        """Return whether a name has another definition than when it was placed, so that its rows may not fit."""
        try:
            return any(
                self._source.describe(name).clauses.get("version") != old for name, old in self._versions.items()
            )
        except ClickHouseError as error:
            return isinstance(error, UnknownTable | UnknownDatabase)

    def _built_in(self, name: TableName, use: Use) -> str:
        """Return the SELECT that defines a system table, if one does."""
        if name == system_views.SETTINGS:
            return system_views.settings_select(self._context)
        if name in system_views.FIXED_TABLES:
            return system_views.constant_select(*system_views.FIXED_TABLES[name])
        if name == system_views.FUNCTIONS:
            defined = self._planned("SELECT name, create_query FROM system.user_defined_functions", use)
            return system_views.functions_select(defined)
        if name == system_views.CLUSTERS:
            return system_views.clusters_select(self._source.servers)
        select = system_views.information_schema_select(name)
        return select and self._planned(select, use)

    def _planned(self, select: str, use: Use) -> str:
        return to_sql(self._plan_select(parse(select), use))

    def _own_rows(self, name: TableName, storage: Storage, use: Use) -> Mirrored:
        schema = definitions.used_columns(storage.schema, use.mentioned, whole=use.whole)
        if name == ZOOKEEPER and not use.paths:
            rows = schema.arrow_schema.empty_table()
        else:
            rows = self._source.scan(name, schema.stored, use.paths, None)
        return definitions.memory_table(schema, rows, definitions.name_columns(name, schema, use.mentioned))

    def _table(self, name: TableName, storage: Storage, use: Use) -> Mirrored:
        schema, clauses = storage.schema, storage.clauses
        engine = clauses.get("own_engine", "")
        if "mirror_engine" in clauses:
            self._unstored |= dict.fromkeys(clauses.get("unstored_columns", "").split(), name)
            columns = definitions.column_list(schema.columns, clauses.get("mirror_elements", ""))
            if (definition := f"{columns} ENGINE = {clauses['mirror_engine']}") not in self._refused:
                parts = self._source_for(use).parts(name, schema.stored)
                if parts.version and parts.version != clauses.get("version", parts.version):
                    raise NoSuchDataPart(f"Table {name} was altered or replaced while it was read: try again")
                return Mirrored("TABLE", definition, schema.stored, parts)
            if not clauses["mirror_engine"].startswith("MergeTree") and use.settings.get("final", "0") != "0":
                raise NotImplementedInModel(f"FINAL is not supported for {name}: ClickHouse refuses its definition")
            virtual = [
                column for column in VIRTUAL_COLUMNS if column.name in self.mentioned and column.name not in schema
            ]
            schema = TableSchema((*schema.columns, *map(definitions.hidden, virtual)))
        if engine == "View":
            columns = "" if "is_parameterized" in clauses else definitions.column_list(schema.columns)
            return Mirrored("VIEW", f"{columns} AS {self._planned(clauses['select'], use)}")
        if "target_table" in clauses:
            return self._forwarder(name, storage, use)
        if engine == "Merge":
            call = parse(clauses["statement"])["storage"]["engine"]
            self.place_merged(call, self._passed_on(schema, use), own=name)
            return Mirrored("TABLE", f"{definitions.column_list(schema.columns)} ENGINE = {to_sql(call)}")
        rows = definitions.memory_table(schema, self._source_for(use).scan(name, schema.stored, (), None))
        if engine not in ("Dictionary", "Join", "Set"):
            return rows
        source = self._add(TableName(name.database, f"{name.table}{PRIVATE_MARK}"), rows)
        if engine == "Dictionary":
            return definitions.dictionary(clauses["statement"], source, rows)
        definition = f"{definitions.column_list(schema.columns)} {definitions.engine_clause(clauses['statement'])}"
        return Mirrored("TABLE", definition, schema.stored, filled_from=definitions.quoted(source), origin=rows)

    def _source_for(self, use: Use) -> Source:
        if isinstance(self._source, ClusterSource) and SEQUENTIAL in use.settings:
            return replace(self._source, sequential_consistency=use.settings[SEQUENTIAL] not in ("0", "false"))
        return self._source

    def _forwarder(self, name: TableName, storage: Storage, use: Use) -> Mirrored:
        schema, clauses = storage.schema, storage.clauses
        engine, target = clauses.get("own_engine", ""), TableName(clauses["target_database"], clauses["target_table"])
        if gathered := self.remote_reads(use.settings).whole_table(name, schema):
            _require_plain(name, use)
            return gathered
        if clauses.get("engine") == engine == "Distributed" and not reads_rows(self._source):
            extra = [] if SHARD_NUM in schema else [_SHARD_NUM]  # only other servers may have its target
            return definitions.memory_table(schema, schema.stored.arrow_schema.empty_table(), extra)
        place = self.place(target, self._passed_on(schema, use))
        if engine == "Alias":
            return Mirrored(
                "TABLE", f"ENGINE = Alias({string_literal(place.database)}, {string_literal(place.table)})"
            )
        extra = []
        if engine == "Distributed":
            extra = definitions.name_columns(target, schema, self.mentioned)
            if SHARD_NUM in self.mentioned and SHARD_NUM not in schema:
                extra.append(_SHARD_NUM)
            held = schema if system_views.is_built_in(target) else self._source.describe(target).schema
            if any(stored in held and stored not in held.stored for stored in schema.stored.names):
                # Of the engines that forward, only Merge reads the target's ALIAS columns.
                merge = f"Merge{exact_merge([place])[0]}"
                return Mirrored("TABLE", f"{definitions.column_list((*schema.columns, *extra))} ENGINE = {merge}")
        return definitions.forwarder((*schema.columns, *extra), place)

    def _passed_on(self, schema: TableSchema, use: Use) -> Use:
        """Return how a table with these columns reads the tables behind it."""
        return Use(use.settings, use.needs_shards, frozenset((*schema.names, *self.mentioned)))

    def _add(self, name: TableName, table: Mirrored) -> TableName:
        held = [DEFAULT, *(other for other, each in self.objects.items() if each is not ABSENT)]
        if any(share_a_file(name, other) for other in held):
            return self._add_private(name, table)
        self.objects.setdefault(TableName(name.database, ""), DATABASE)
        self.objects.pop(name, None)
        self.objects[name] = table
        return name

    def _add_private(self, name: TableName, table: Mirrored) -> TableName:
        self._private += 1
        return self._add(TableName(f"{name.database}{PRIVATE_MARK}{self._lane}_{self._private}", name.table), table)


def _require_plain(name: TableName, use: Use) -> None:
    if use.needs_shards:
        raise NotImplementedInModel(
            f"FINAL, SAMPLE, joins, IN subqueries and functions of the server are not supported for the "
            f"Distributed table {name} in a Merge table, materialized view, dictionary or mutation: read it "
            "in a subquery by itself, or use its local table"
        )
