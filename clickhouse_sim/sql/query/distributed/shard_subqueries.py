"""The joins and IN subqueries of a SELECT that ClickHouse sends to the shards (buildQueryTreeForShard.cpp).

Without GLOBAL, each reads the tables of the shard's server. Here the SELECT runs on the initiator, and each gathered
row has the number of its shard. A joined table is gathered too and joined on that number, and IN chooses its set
by it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace

from clickhouse_sim.sql.query.distributed.gathering import SHARD_NUMBER, Gatherer
from clickhouse_sim.sql.query.distributed.scopes import Scopes
from clickhouse_sim.sql.query.distributed.shards import distributed_table
from clickhouse_sim.sql.query.mirror.objects import Mirrored
from clickhouse_sim.sql.query.sources.server_functions import is_host_call, is_shard_call, own_nodes, replace_call
from clickhouse_sim.sql.query.sources.sources import ClusterSource
from clickhouse_sim.sql.query.sources.system_views import is_built_in
from clickhouse_sim.sql.session.temporary.names import TEMPORARY_DATABASE
from clickhouse_sim.sql.text.references import (
    Reference,
    TableName,
    identifier,
    is_in_call,
    is_lookup_call,
    lookups,
    references,
    requalify,
)
from replica.api.errors import DistributedInJoinSubqueryDenied, NotImplementedInModel, UnknownDatabase, UnknownTable
from replica.definition.sql_engine.rows import describe
from replica.definition.sql_engine.syntax import (
    Node,
    children,
    copied,
    name_parts,
    parse,
    parse_expressions,
    string_of,
    subtrees,
    to_sql,
    walk,
)

SHARD = "_shard_of_IN_or_JOIN_without_GLOBAL"
"""The hidden column with a row's shard. The engine's error names it if a query needs it after GROUP BY."""

USE_A_SUBQUERY = "read the Distributed table in a subquery, or put the SELECT into a view on each server"

_HELD_ENGINES = ("Set", "Join", "Dictionary")
_BEFORE_WINDOWS = ("tables", "prewhere", "where", "group_by")
_MATCHERS = ("Asterisk", "ColumnsRegexpMatcher")
_LOGICAL = ("and", "or", "not")


def is_local_in(node: Node) -> bool:
    """Return whether a node is IN without GLOBAL, over what may be a table or a subquery."""
    if not is_in_call(node) or node["name"].lower().startswith("global"):
        return False
    return children(node, "arguments")[1]["type"] in ("Subquery", "Identifier")


@dataclass(frozen=True, slots=True)
class ShardSubqueries:
    """`keep` adds a table to the plan under a name like the given one, and returns that name."""

    select: Node
    gatherer: Gatherer
    scopes: Scopes
    keep: Callable[[TableName, Mirrored], TableName]
    whole: bool

    def rewrite(self) -> bool:
        """Change the SELECT in place. Return whether it now uses `SHARD`. Raises ClickHouseError."""
        nodes = list(own_nodes(self.select))
        calls = [each for each in nodes if is_lookup_call(each)]
        for _, name in (found for call in calls for found in lookups(call, self._database, string_of)):
            self._require_same(name)
        on_initiator = {id(each) for each in self._after_grouping(self.select.get("having", {}))}
        found = [(each, self._set_of(each)) for each in nodes if is_local_in(each) and id(each) not in on_initiator]
        sent = [(call, text) for call, text in found if text]
        self._keep_names([call for call, _ in sent])
        for call, text in reversed(sent):  # inner calls first, since the outer ones copy them
            self._rewrite_in(call, text)
        for number, element in enumerate(children(self.select, "tables")):
            if "table_join" in element:
                self._rewrite_join(element, f"{SHARD}_{number}")
        return any(each.get("name") == SHARD for each in own_nodes(self.select))

    @property
    def _database(self) -> str:
        return self.gatherer.context.database

    @property
    def _is_spread(self) -> bool:
        return len(self.gatherer.chosen) > 1

    def _after_grouping(self, condition: Node) -> Iterator[Node]:
        """Yield the terms of HAVING that the initiator evaluates."""
        if condition.get("name") in _LOGICAL:
            for each in children(condition, "arguments"):
                yield from self._after_grouping(each)
        elif is_local_in(condition):
            self._sent(children(condition, "arguments")[1])  # it may be denied all the same
            if to_sql(condition) not in map(to_sql, children(self.select, "group_by")):
                yield condition

    def _set_of(self, call: Node) -> Node | None:
        return self._sent(children(call, "arguments")[1])

    def _sent(self, node: Node) -> Node | None:
        """Return `SELECT * FROM node` as the shards run it, or None if its rows are the same on all of them."""
        original, context = self.scopes.original(node), self.gatherer.context
        used = {each.get("alias") for each in self.scopes.used_by(node)}
        if node["type"] == "Identifier" and node["name"] in {*used, *self.scopes.aliases} - self.scopes.common_names:
            return None
        unaliased = original if "TableExpression" in node["type"] else {**original, "alias": ""}
        text = to_sql({key: value for key, value in unaliased.items() if value != ""})
        tree = parse(f"{self.scopes.with_clause(node)} SELECT * FROM {text}")
        found = [each for each in references(tree, self._database) if self._exists(each)]
        if context.is_on("prefer_global_in_and_join") or not self._apply_product_mode(tree, found):
            return None
        if (
            (first := next(iter(found), None))
            and self._engine(first) in _HELD_ENGINES
            and _is_only_table(first, tree)
        ):
            self._require_same(first.name)
            return None
        reads = any(each.name.database != TEMPORARY_DATABASE for each in found)
        calls = (each for each in walk(tree) if is_host_call(each) or is_shard_call(each) or is_lookup_call(each))
        return tree if reads or any(calls) or any(each.get("name") == "merge" for each in walk(tree)) else None

    def _exists(self, reference: Reference) -> bool:
        """A name after IN may be a column. The shards may have a table that the initiator lacks."""
        if reference.is_remote or is_built_in(reference.name):
            return True
        for source in (self.gatherer.source, self.gatherer.first):
            with suppress(UnknownTable, UnknownDatabase):
                return bool(source.describe(reference.name))
        return False

    def _engine(self, reference: Reference) -> str:
        with suppress(UnknownTable, UnknownDatabase):
            if not (reference.is_remote or is_built_in(reference.name)):
                return self.gatherer.source.describe(reference.name).clauses.get("own_engine", "")
        return ""

    def _apply_product_mode(self, tree: Node, found: list[Reference]) -> bool:
        """Apply distributed_product_mode to the Distributed tables in `tree`. Return False if it becomes GLOBAL."""
        mode = self.gatherer.context.settings.get("distributed_product_mode", "deny").lower()
        depths = dict(_depths(tree))
        for each in found:
            is_table = self._engine(each) == "Distributed" and id(each.node) in depths
            remote = distributed_table(each.name, self.gatherer.source) if is_table else None
            if remote is None or len(remote.shards) < 2:
                continue
            if mode == "deny":
                raise DistributedInJoinSubqueryDenied(
                    f"Each shard would read the Distributed table {each.name} in IN or JOIN. Write GLOBAL IN or "
                    "GLOBAL JOIN, use the local table, or set distributed_product_mode"
                )
            if mode == "global" and not depths[id(each.node)]:
                return False
            if mode == "local":
                each.replace(identifier(remote.target.database, remote.target.table), each.name.table)
        return True

    def _keep_names(self, calls: list[Node]) -> None:
        """Give an alias to each result column whose name would change with these calls."""
        changed = {id(each) for each in calls}
        items = [each for each in children(self.select, "select") if each["type"] in ("Function", "Subquery")]
        if any(each.get("is_window_function") for each in own_nodes(self.select)):
            early = {id(each) for key in _BEFORE_WINDOWS if key in self.select for each in walk(self.select[key])}
            if changed - early:
                raise NotImplementedInModel(
                    "IN with a subquery beside a window function is not supported for other servers' rows: "
                    "use GLOBAL IN"
                )
        unnamed = [each for each in items if "alias" not in each and changed & set(map(id, walk(each)))]
        if not unnamed:
            return
        listed = {"type": "ExpressionList", "children": list(map(self.scopes.original, items))}
        select = {**self.scopes.original(self.select), "select": listed}
        if common := [*self.scopes.used_by(self.select), *children(select, "with")]:
            select["with"] = {"type": "ExpressionList", "children": common}
        source = self.gatherer.source
        source = replace(source, has_rows=False) if isinstance(source, ClusterSource) else source
        with self.gatherer.stage(parse(to_sql(select)), self.gatherer.context, source) as staged:
            names = [name for name, _ in describe(*staged)]
        if len(names) != len(items):
            raise NotImplementedInModel(f"Give {to_sql(unnamed[0])} an alias, since other servers evaluate it")
        for item, name in zip(items, names, strict=True):
            if any(item is each for each in unnamed):
                item["alias"] = name

    def _rewrite_in(self, call: Node, tree: Node) -> None:
        branches: list[Node] = []
        for chosen in self.gatherer.chosen:
            rows = replace(self.gatherer, chosen=[chosen]).table(["*"], {}, f"FROM ({to_sql(tree)})")
            place = self.keep(TableName(self._database, "set"), rows)
            own = copied({key: value for key, value in call.items() if key != "alias"})
            own["arguments"]["children"][1] = identifier(place.database, place.table)
            branches += [*parse_expressions(f"{SHARD} = {chosen[0]}"), own]
        del branches[-2]
        choice = {
            "type": "Function",
            "name": "multiIf",
            "arguments": {"type": "ExpressionList", "children": branches},
        }
        replace_call(call, choice if self._is_spread else branches[0])

    def _rewrite_join(self, element: Node, column: str) -> None:
        join, table = element["table_join"], element["table_expression"]
        tree = None if join.get("locality") == "GLOBAL" else self._sent(table)
        strictness = join.get("strictness") or self.gatherer.context.settings.get("join_default_strictness", "ALL")
        kind = f"{strictness.upper()} INNER" if join["kind"] == "INNER" else join["kind"]
        # These joins treat all left rows together, and in ClickHouse each shard has only its own.
        is_refused = kind in ("RIGHT", "FULL", "PASTE") or (kind == "ANY INNER" and tree is None)
        if self._is_spread and (is_refused or (tree is not None and join.get("is_natural"))):
            kind = "NATURAL" if join.get("is_natural") else kind
            raise NotImplementedInModel(f"{kind} JOIN is not supported for several shards: {USE_A_SUBQUERY}")
        if tree is None:
            return
        select = next(each for each in walk(tree) if each["type"] == "SelectQuery")
        sent = children(select, "tables")[0]["table_expression"]
        named = next((each for each in references(tree, self._database) if each.table_expression is sent), None)
        is_table = named is not None and not named.is_view_call
        visible, hidden = self.gatherer.columns(named.name, whole=self.whole) if named and is_table else (["*"], {})
        is_using = "using_expression_list" in join
        hidden |= {SHARD if is_using else column: SHARD_NUMBER} if self._is_spread else {}
        head = ""
        if "with" in select:
            keyword = "WITH RECURSIVE" if select.get("recursive_with") else "WITH"
            head = f"{keyword} {to_sql(select['with'])}"
        rows = self.gatherer.table(visible, hidden, f"FROM {to_sql(sent)}", head)
        written = next(
            table[key] for key in ("database_and_table_name", "table_function", "subquery") if key in table
        )
        own_name = name_parts(written)[-1] if written["type"] == "TableIdentifier" else "joined"
        place = self.keep(TableName(named.name.database if named else self._database, own_name), rows)
        alias = {"alias": written["alias"]} if "alias" in written else {}
        table.clear()
        table["type"] = "TableExpression"
        table["database_and_table_name"] = {
            **identifier(place.database, place.table),
            "type": "TableIdentifier",
            **alias,
        }
        if written["type"] == "TableIdentifier" and named:
            requalify(self.select, {TableName(named.name.database, own_name): place})
        if self._is_spread:
            self._join_by_shard(join, column)

    def _join_by_shard(self, join: Node, column: str) -> None:
        if "using_expression_list" in join:
            for call in (each for each in own_nodes(self.select) if each.get("type") == "Function"):
                if call["name"].lower() != "count" and any(
                    a["type"] in _MATCHERS for a in children(call, "arguments")
                ):
                    raise NotImplementedInModel(
                        f"{call['name']}(*) with JOIN … USING is not supported for several shards: name the columns"
                    )
            join["using_expression_list"]["children"].insert(0, identifier(SHARD))
            (omitted,) = children(parse_expressions(f"* EXCEPT ({SHARD})")[0], "transformers")
            for each in children(self.select, "select"):
                if each["type"] in _MATCHERS:  # they would show a column of USING
                    listed = each.setdefault("transformers", {"type": "ColumnsTransformerList", "children": []})
                    listed["children"].insert(0, omitted)
            return
        (same,) = parse_expressions(f"{SHARD} = {column}")
        if "on_expression" in join:
            both = {"type": "ExpressionList", "children": [join["on_expression"], same]}
            join["on_expression"] = {"type": "Function", "name": "and", "arguments": both}
        else:
            join.update(kind="INNER", strictness="ALL", on_expression=same)

    def _require_same(self, name: TableName) -> None:
        """A dictionary, Set or Join table is read on the initiator, so it must have the same rows everywhere."""
        source = self.gatherer.source
        try:
            columns = source.describe(name).schema.stored
        except (UnknownTable, UnknownDatabase):
            return  # the query reports it
        own = source.scan(name, columns, (), None)
        for _, member in self.gatherer.chosen:
            rows = source.scan(name, columns, (), member)
            if not rows.equals(own) and Counter(map(repr, rows.to_pylist())) != Counter(map(repr, own.to_pylist())):
                raise NotImplementedInModel(
                    f"{name} differs between the servers, and reading each one's own is not supported: "
                    f"{USE_A_SUBQUERY}"
                )


def _is_only_table(reference: Reference, tree: Node) -> bool:
    return reference.select is next(each for each in walk(tree) if each["type"] == "SelectQuery")


def _depths(node: Node, depth: int = 0) -> Iterator[tuple[int, int]]:
    """Yield the id of each node that the shards evaluate, with the number of INs and JOINs around it."""
    yield id(node), depth
    is_in = is_in_call(node)
    if (is_in and not is_local_in(node)) or node.get("table_join", {}).get("locality") == "GLOBAL":
        return
    for each in children(node, "arguments") if is_in else subtrees(node):
        is_scalar = each.get("type") == "Subquery" and node.get("type") not in ("TableExpression", "WithElement")
        if is_in or not is_scalar:
            yield from _depths(each, depth + (is_in or "table_join" in node))
