"""Decide which tables of a query need other servers, and replace them with gathered rows."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

from clickhouse_sim.sql.query.distributed.gathering import Gatherer, Stage
from clickhouse_sim.sql.query.distributed.scopes import Scopes
from clickhouse_sim.sql.query.distributed.select import SHARD_NUM, DistributedSelect, is_leftmost
from clickhouse_sim.sql.query.distributed.shards import Remote, chosen_servers, distributed_table, remote_of
from clickhouse_sim.sql.query.mirror import definitions
from clickhouse_sim.sql.query.mirror.objects import Mirrored
from clickhouse_sim.sql.query.sources.inner_settings import settings_at
from clickhouse_sim.sql.query.sources.sources import Source, reads_rows
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.text.references import Reference, TableName
from replica.definition.sql_engine.syntax import Node, walk
from replica.schema import TableSchema


@dataclass(frozen=True, slots=True)
class RemoteReads:
    """`keep` adds a table to the plan and returns its name there. `constant` evaluates an argument."""

    context: Context
    source: Source
    stage: Stage
    keep: Callable[[TableName, Mirrored], TableName]
    constant: Callable[[Node], str]

    def gather(
        self, tree: Node, found: Sequence[Reference], paths: Sequence[str], mentioned: frozenset[str], *, whole: bool
    ) -> dict[TableName, TableName]:
        """Change the references that read other servers, in place. Return where they have moved."""
        remotes = [(each, remote) for each in found if (remote := remote_of(each, self.source, self.constant))]
        if not remotes:
            return {}
        scopes, places = Scopes(tree), {}
        for each, remote in sorted(remotes, key=lambda pair: not is_leftmost(pair[0])):
            if not any(node is each.node for node in walk(tree)):
                continue  # it was in a subquery that the shards have run
            gatherer = self._gatherer(remote, settings_at(each, tree, self.context.settings), mentioned)
            is_numbered = each.all_replicas or (each.is_remote and SHARD_NUM in mentioned)
            if is_numbered or not self._is_local(remote, gatherer):
                places[each.name] = DistributedSelect(each, remote, gatherer, scopes, self.keep, whole).rewrite(paths)
        return places

    def whole_table(self, name: TableName, schema: TableSchema) -> Mirrored | None:
        """Return the rows of a Distributed table that a Merge table reads, unless the local table has them all."""
        if (remote := distributed_table(name, self.source)) is None:
            return None
        gatherer = self._gatherer(remote, self.context.settings, frozenset(schema.names))
        if self._is_local(remote, gatherer):
            return None
        visible, hidden = gatherer.columns(remote.target, remote.schema, whole=True)
        return gatherer.table(visible, hidden, f"FROM {definitions.quoted(remote.target)}", declared=remote.schema)

    def _gatherer(self, remote: Remote, settings: Mapping[str, str], mentioned: frozenset[str]) -> Gatherer:
        context = replace(self.context, settings=dict(settings))
        chosen = chosen_servers(remote, context, self.source)
        return Gatherer(chosen, len(remote.shards), context, self.source, self.stage, mentioned)

    def _is_local(self, remote: Remote, gatherer: Gatherer) -> bool:
        if not reads_rows(self.source):
            return True
        if len(remote.shards) > 1 or gatherer.chosen[0][1].name != self.source.servers.local().name:
            return False
        behind = distributed_table(remote.target, self.source)
        return behind is None or len(behind.shards) == 1
