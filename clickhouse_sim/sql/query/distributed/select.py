"""Make a SELECT from a Distributed table or a cluster function run on the initiator, over gathered rows."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from clickhouse_sim.sql.query.distributed.gathering import SHARD_NUMBER, Gatherer
from clickhouse_sim.sql.query.distributed.scopes import Scopes
from clickhouse_sim.sql.query.distributed.shard_subqueries import SHARD, USE_A_SUBQUERY, ShardSubqueries, is_local_in
from clickhouse_sim.sql.query.distributed.shards import Remote, distributed_table
from clickhouse_sim.sql.query.mirror.objects import Mirrored
from clickhouse_sim.sql.query.sources.server_functions import (
    is_host_call,
    is_shard_call,
    own_calls,
    own_nodes,
    replace_call,
)
from clickhouse_sim.sql.query.sources.sources import SYSTEM, reads_rows
from clickhouse_sim.sql.query.sources.system_views import is_built_in
from clickhouse_sim.sql.query.sources.znode_paths import ZOOKEEPER
from clickhouse_sim.sql.session.setting_rules import refuse_settings
from clickhouse_sim.sql.text.references import Reference, TableName, identifier, is_lookup_call
from replica.api.errors import NotImplementedInModel
from replica.definition.sql_engine.syntax import Node, children, string_node, to_sql, walk
from replica.protocol.quoting import backquote, string_literal

SHARD_NUM = "_shard_num"
TIE_BREAK = "_chsim_tie_break"  # the alias of a row number that only orders ties, so that any numbering is right

_OF_INDEX = re.compile(r"indexHint|has(Any|All)?Tokens?\w*|hasPhrase")
_OF_STREAM = re.compile(r"rowNumberIn\w+|block(Number|Size)|running\w+|neighbor")
_READ_CLAUSES = ("final", "sample_size", "sample_offset")


def needs_shards(select: Node, *, but_read_clauses: bool = False) -> bool:
    """Return whether a SELECT does more than filter and aggregate rows, so that their shard may matter."""
    elements = children(select, "tables")
    tables = [] if but_read_clauses else [each.get("table_expression", {}) for each in elements]
    has_clauses = any(key in each for each in tables for key in _READ_CLAUSES)
    return (
        has_clauses or any("table_join" in each for each in elements) or any(map(_is_per_server, own_nodes(select)))
    )


def is_leftmost(reference: Reference) -> bool:
    """Only the first table of a SELECT has the rest of it sent to its shards."""
    first = [each.get("table_expression") for each in children(reference.select, "tables")[:1]]
    return any(each is not None and each is reference.table_expression for each in first)


def _is_per_server(node: Node) -> bool:
    if node.get("type") == "Identifier":
        return bool(node["name"].endswith(SHARD_NUM))
    tests = (is_local_in, is_host_call, is_shard_call, is_lookup_call)
    return any(test(node) for test in tests) or _is_call(node, _OF_STREAM)


def _is_call(node: Node, names: re.Pattern[str]) -> bool:
    return node.get("type") == "Function" and bool(names.fullmatch(node["name"]))


@dataclass(frozen=True, slots=True)
class DistributedSelect:
    """`keep` adds a table to the plan under a name like the given one, and returns that name."""

    reference: Reference
    remote: Remote
    gatherer: Gatherer
    scopes: Scopes
    keep: Callable[[TableName, Mirrored], TableName]
    whole: bool

    def rewrite(self, paths: Sequence[str]) -> TableName:
        """Change the SELECT in place, and return the name of the gathered table. Raises ClickHouseError.

        Each server applies FINAL and SAMPLE, and evaluates calls such as hostName().
        """
        reference, remote, gatherer = self.reference, self.remote, self.gatherer
        refuse_settings("a read from other servers", gatherer.context.settings)
        if any(node["type"] == "Function" and node["name"] == "exists" for node in walk(reference.select)):
            refuse_settings("EXISTS in a read from other servers", gatherer.context.settings)
        if self.whole:
            refuse_settings("* from other servers", gatherer.context.settings)
        table = reference.table_expression or {}
        hidden = {SHARD_NUM: SHARD_NUMBER} if SHARD_NUM in gatherer.mentioned else {}
        if is_leftmost(reference):
            self._refuse_differences()
            hidden |= self._send()
        visible, others = gatherer.columns(remote.target, remote.schema, whole=self.whole or not table)
        if backquote(SHARD_NUM) in visible:
            hidden.pop(SHARD_NUM, None)
        name = {**identifier(remote.target.database, remote.target.table), "type": "TableIdentifier"}
        read = {key: table.pop(key) for key in _READ_CLAUSES if key in table}
        tail = f"FROM {to_sql({'type': 'TableExpression', 'database_and_table_name': name, **read})}"
        if remote.target == ZOOKEEPER:
            listed = ", ".join(map(string_literal, paths))
            tail += f" WHERE path IN ({listed})" if paths else " WHERE path = '/' LIMIT 0"
        else:
            gatherer.require_placed_by_key(remote, tail)
        place = self.keep(reference.name, gatherer.table(visible, hidden | others, tail, declared=remote.schema))
        reference.move_to(place)
        return place

    def _refuse_differences(self) -> None:
        select, first, target = self.reference.select, self.gatherer.first, self.remote.target
        is_final = (self.reference.table_expression or {}).get("final") or self.gatherer.context.is_on("final")
        if "prewhere" in select and is_final:
            raise NotImplementedInModel("PREWHERE with FINAL is not supported for other servers' rows: use WHERE")
        is_users = target.database != SYSTEM and not is_built_in(target)
        for call in own_calls(select, lambda node: is_users and _is_call(node, _OF_INDEX)):
            elements = first.describe(target).clauses.get("mirror_elements", " TYPE text")
            if call["name"] == "indexHint" or " TYPE text" in elements:  # the gathered rows have no indices
                raise NotImplementedInModel(
                    f"{call['name']} is not supported for other servers' rows: put the SELECT into a view "
                    "on each server"
                )
        for call in own_calls(select, lambda node: len(self.gatherer.chosen) > 1 and _is_call(node, _OF_STREAM)):
            if call.get("alias") != TIE_BREAK:
                raise NotImplementedInModel(f"{call['name']} is not supported for several shards: {USE_A_SUBQUERY}")
        behind = distributed_table(target, first)
        if behind and len(behind.shards) > 1 and needs_shards(select, but_read_clauses=True):
            raise NotImplementedInModel(
                f"{target} is itself a Distributed table, so joins, IN subqueries and functions of the server are "
                f"not supported: {USE_A_SUBQUERY}"
            )
        for item in self.scopes.used_by(select):
            if item["type"] != "WithElement" and any(map(_is_per_server, own_nodes({"with": item}))):
                raise NotImplementedInModel(
                    f"{item['alias']} of an outer WITH clause depends on the server: move it into the inner SELECT"
                )

    def _send(self) -> dict[str, str]:
        """Have the shards evaluate what depends on them. Return the hidden columns that this takes."""
        select, source, hidden = self.reference.select, self.gatherer.source, {}
        if reads_rows(source):
            if ShardSubqueries(select, self.gatherer, self.scopes, self.keep, self.whole).rewrite():
                hidden[SHARD] = SHARD_NUMBER
            if any(each.get("type") == "Subquery" for each in own_nodes(select)):  # ClickHouse refuses them here
                change = {"name": "allow_experimental_correlated_subqueries", "value": string_node("0")["value"]}
                select.setdefault("settings", {"type": "SetQuery", "changes": []})["changes"].append(change)
        values = {"shardnum": SHARD_NUMBER, "shardcount": f"toUInt32({len(self.remote.shards)})"}
        rest = {**select, "tables": {"children": children(select, "tables")[1:]}}
        for call in own_calls(rest, lambda node: is_host_call(node) or is_shard_call(node)):
            text = to_sql({key: value for key, value in call.items() if key != "alias"})
            hidden[f"_{text}"] = values.get(call["name"].lower(), text)
            replace_call(call, identifier(f"_{text}"))
        return hidden
