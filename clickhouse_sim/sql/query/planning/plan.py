"""Find the names that a query reads, have each placed in the mirror, and change the query to name those places."""

from __future__ import annotations

import weakref
from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace

from clickhouse_sim.sql.query.distributed.gathering import Stage
from clickhouse_sim.sql.query.distributed.select import is_leftmost, needs_shards
from clickhouse_sim.sql.query.distributed.shards import distributed_table
from clickhouse_sim.sql.query.mirror.objects import ABSENT, DATABASE
from clickhouse_sim.sql.query.mirror.usage import mentioned_names, only_counts, takes_all_columns
from clickhouse_sim.sql.query.planning.constants import Constants
from clickhouse_sim.sql.query.planning.demand import filters_of, hides_reads, is_transparent
from clickhouse_sim.sql.query.planning.placement import Placement, Use
from clickhouse_sim.sql.query.sources import system_views
from clickhouse_sim.sql.query.sources.inner_settings import SEQUENTIAL, restrict_settings, settings_at
from clickhouse_sim.sql.query.sources.server_functions import (
    is_shard_call,
    keep_column_names,
    own_calls,
    replace_call,
    replace_server_calls,
)
from clickhouse_sim.sql.query.sources.sources import SYSTEM, ClusterSource, GivenSource, Source
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.text.references import Reference, TableName, lookups, possible_tables, references, requalify
from replica.api.commands import DECLARED_ENGINES
from replica.api.errors import UnknownDatabase, UnknownFunction, UnknownTable
from replica.definition.sql_engine.guard import check_access
from replica.definition.sql_engine.port import PRIVATE_MARK
from replica.definition.sql_engine.syntax import Node, parse, parse_expressions, settings_of, walk


class Plan:
    """`refused` are the definitions that the engine cannot hold. `stage` runs the queries that planning needs."""

    def __init__(self, context: Context, source: Source, lane: int, refused: set[str], stage: Stage) -> None:
        self._context = context
        self._source = source
        self._constants = Constants(context, source, stage)
        plan = weakref.proxy(self)  # a cycle would keep the query's rows in memory until it is collected
        self.placement = Placement(self._constants, lane, refused, lambda tree, use: plan._select(tree, use))
        self.objects = self.placement.objects
        self.has_totals = False
        self.is_transparent = is_transparent(context.effective_settings)

    @property
    def reads_tables(self) -> bool:
        return self.placement.reads_tables

    def query(self, tree: Node) -> Node:
        """Add what a statement needs to `objects`, and return it as the engine must run it."""
        settings = self._context.effective_settings
        if self._context.database not in ("default", SYSTEM, "information_schema", "INFORMATION_SCHEMA"):
            self.objects[TableName(self._context.database, "")] = DATABASE
        if isinstance(self._source, ClusterSource) and only_counts(tree, settings):
            (table,) = references(tree, self._context.database)
            is_local = distributed_table(table.name, self._source) is None
            if is_local and self._clause(table.name, "engine").endswith("MergeTree"):
                rows = parse(f"SELECT * FROM numbers({self._source.count(table.name)})")
                table.replace({"type": "Subquery", "children": [rows]}, table.name.table)
                return tree
        is_sequential = isinstance(self._source, ClusterSource) and self._source.sequential_consistency
        if is_sequential and any(
            SEQUENTIAL in settings_of(node) for node in walk(tree) if node["type"] == "SetQuery"
        ):
            settings = {SEQUENTIAL: "0", **settings}  # that of a subquery covers only its own tables
        self._select(tree, Use(settings))
        self.placement.refuse_unstored_columns()
        return tree

    def _select(self, tree: Node, outer: Use) -> Node:
        """Plan the statement, or the SELECT of a view, whose own use is `outer`."""
        check_access(tree)
        self._context.check_select(tree)
        database, placement = self._context.database, self.placement
        nodes = list(walk(tree))
        selects = [node for node in nodes if node["type"] == "SelectQuery"]
        for select in selects:
            restrict_settings(select)
            keep_column_names(select)
            self.has_totals |= bool(select.get("group_by_with_totals"))
        self.is_transparent &= not any(map(hides_reads, nodes))
        mentioned, has_shard_calls = mentioned_names(tree), any(map(is_shard_call, nodes))
        placement.mentioned |= mentioned
        found, unsure = list(references(tree, database)), list(possible_tables(tree, database))
        is_per_shard = outer.needs_shards or outer.settings.get("final", "0") != "0" or "_table" in mentioned
        use = Use(
            outer.settings, is_per_shard, mentioned, takes_all_columns(tree), self._constants.znode_paths(found)
        )
        places = placement.remote_reads(use.settings).gather(tree, found, use.paths, mentioned, whole=use.whole)
        if places:
            found = [each for each in references(tree, database) if PRIVATE_MARK not in each.name.database]
        if has_shard_calls:
            self._replace_shard_calls(tree, found)
        replace_server_calls(tree, self._context, self._source)
        has_settings = any("settings" in node for node in nodes)
        places |= self._place_references(tree, found, unsure, use, has_settings=has_settings)
        for call in [node["table_function"] for node in nodes if "table_function" in node]:
            if call["name"].lower() == "merge":
                is_per_shard = use.needs_shards or any(map(needs_shards, selects))
                placement.place_merged(call, replace(use, needs_shards=is_per_shard))
        for function, name in lookups(tree, database, self._constants.name):
            placement.place_looked_up(function, name, use)
        for name in unsure:  # what the engine holds under these names may be stale
            if name.database != SYSTEM:
                self.objects.setdefault(name, ABSENT)
        requalify(tree, places)
        return tree

    def _replace_shard_calls(self, tree: Node, found: list[Reference]) -> None:
        for reference in found:
            calls = own_calls(reference.select, is_shard_call) if reference.table_expression else []
            if calls and (reference.is_remote or self._clause(reference.name, "own_engine") == "Distributed"):
                for call in calls:
                    replace_call(call, parse_expressions("toUInt32(1)")[0])  # there is one shard
        if isinstance(self._source, ClusterSource) and (shard := self._source.shard):
            for call in list(filter(is_shard_call, walk(tree))):
                replace_call(call, parse_expressions(f"toUInt32({shard[call['name'].lower() == 'shardcount']})")[0])

    def _place_references(
        self, tree: Node, found: list[Reference], unsure: list[TableName], use: Use, *, has_settings: bool
    ) -> dict[TableName, TableName]:
        """Move the references to their places in the engine, and return those."""
        groups: dict[TableName, list[Reference]] = defaultdict(list)
        for reference in found:
            groups[reference.name].append(reference)
        places = {}
        for name, group in groups.items():
            # The engine may take another name for this table, which seems to be an alias or a WITH clause.
            is_plain = unsure.count(name) <= len(group) and all(reference.table_expression for reference in group)
            own = replace(
                use,
                settings=_settings_of(group, tree, use.settings) if has_settings else use.settings,
                whole=use.whole or not is_plain,
                filters=filters_of(group, tree, use.settings) if is_plain else (),
                needs_shards=use.needs_shards or any(map(_needs_shards, group)),
            )
            if place := self._referenced(name, group, own):
                places[name] = place
                for reference in group:
                    reference.move_to(place)
        return places

    def _referenced(self, name: TableName, group: list[Reference], use: Use) -> TableName | None:
        try:
            place = self.placement.place(name, use)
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
        # A declared table is here only for the analysis of a view, as a Memory table without FINAL.
        for table in (each.table_expression or {} for each in group):
            if "final" in table and self._clause(name, "own_engine") in DECLARED_ENGINES:
                del table["final"]
        return place

    def _clause(self, name: TableName, key: str) -> str:
        return "" if system_views.is_built_in(name) else self._source.describe(name).clauses.get(key, "")


def _settings_of(group: list[Reference], tree: Node, outer: Mapping[str, str]) -> dict[str, str]:
    """A table is read once, so it is sequentially consistent only if all of its references are."""
    first, *others = (settings_at(reference, tree, outer) for reference in group)
    if any(other.get(SEQUENTIAL) != first.get(SEQUENTIAL) for other in others):
        first[SEQUENTIAL] = "0"
    return first


def _needs_shards(reference: Reference) -> bool:
    table = reference.table_expression or {}
    return needs_shards(reference.select) if is_leftmost(reference) else "final" in table or "sample_size" in table
