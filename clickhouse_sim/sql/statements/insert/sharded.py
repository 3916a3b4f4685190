"""What an INSERT into a Distributed table needs from the statement as a whole (StorageDistributed.cpp)."""

from __future__ import annotations

import uuid
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import chain, islice

import pyarrow as pa

from clickhouse_sim.sql.query.select import query_of
from clickhouse_sim.sql.query.sources.sources import ClusterSource, source_on
from clickhouse_sim.sql.servers import Member, Servers
from clickhouse_sim.sql.session.query_settings import amount
from clickhouse_sim.sql.session.temporary.names import TEMPORARY_DATABASE
from clickhouse_sim.sql.statements.insert.insert import InsertSelect, InsertStatement
from clickhouse_sim.sql.text.references import TableName, identifier, references
from replica.api.commands import InsertOptions, ProbeTable, RowSource
from replica.api.errors import AllConnectionTriesFailed, UnknownDatabase, UnknownTable, UnsupportedMethod
from replica.cluster.distributed.settings import SendSettings
from replica.definition.sql_engine.syntax import children, copied, parse


@dataclass(frozen=True, slots=True)
class _Sharded:
    target: TableName
    shards: list[list[str]]


def per_shard(step: InsertStatement, servers: Servers) -> list[tuple[InsertStatement, Servers]]:
    """Return the statements to run, each with the cluster as its server sees it. Raises AllConnectionTriesFailed.

    With `parallel_distributed_insert_select`, a SELECT from one Distributed table into another with the same shards
    runs on each shard. At its default, 2, the rows then stay on their shard, whatever the sharding key.
    """
    if not (isinstance(step, InsertSelect) and step.query.tables):
        return [(step, servers)]
    context, target = step.query.context, TableName(step.database, step.table)
    mode = amount(context.effective_settings.get("parallel_distributed_insert_select", "2"))
    if not mode or (destination := _sharded(target, servers)) is None:
        return [(step, servers)]
    tree = parse(step.query.sql)
    select, *others = children(tree, "list_of_selects")
    tables = [each["table_expression"] for each in children(select, "tables") if "table_expression" in each]
    if others or len(tables) != 1 or "database_and_table_name" not in tables[0]:
        return [(step, servers)]
    read = next((each for each in references(tree, context.database) if each.table_expression is tables[0]), None)
    if read is None or (origin := _sharded(read.name, servers)) is None or origin.shards != destination.shards:
        return [(step, servers)]
    name = {**identifier(origin.target.database, origin.target.table), "type": "TableIdentifier"}
    tables[0]["database_and_table_name"] = {**name, "alias": read.node.get("alias", read.name.table)}
    into = destination.target if mode == 2 else target
    local = replace(step, database=into.database, table=into.table)
    return [
        (replace(local, query=query_of(copied(tree), context)), source_on(member, ClusterSource(servers)).servers)
        for member in [_running(each, servers) for each in origin.shards]
    ]


def _running(replicas: Sequence[str], servers: Servers) -> Member:
    members = [each for each in (servers.local(), *servers.members()) if each.name in replicas and each.address]
    if not members:
        raise AllConnectionTriesFailed(f"No replica of a shard is running: start {' or '.join(replicas)}")
    return members[0]


def _sharded(name: TableName, servers: Servers) -> _Sharded | None:
    """Describe a table if it is a Distributed one with several shards."""
    if name.database == TEMPORARY_DATABASE:
        return None
    with suppress(UnknownTable, UnknownDatabase, UnsupportedMethod), servers.connect(servers.local()) as replica:
        (row,) = replica.execute(ProbeTable(name.database, name.table))
        if len(row.get("shards", ())) > 1:
            return _Sharded(TableName(*row["target"]), row["shards"])
    return None


def as_one_statement(
    step: InsertStatement, servers: Servers, options: InsertOptions, blocks: Iterator[pa.Table]
) -> tuple[InsertOptions, Iterator[pa.Table]]:
    """Mark the blocks of a foreground insert as one INSERT, so that each shard's shares are joined."""
    if not (SendSettings.of(options).is_foreground and _sharded(TableName(step.database, step.table), servers)):
        return options, blocks
    is_batched = options.async_insert and options.row_source is RowSource.DATA
    if SendSettings.of(options).distributed_foreground_insert and not (
        is_batched or step.context.profile.strict_input
    ):
        # The initiator passes on the chunks of its parser or SELECT unjoined (InterpreterInsertQuery.cpp).
        blocks = (pa.Table.from_batches([chunk]) for block in blocks for chunk in block.to_batches())
    first = list(islice(blocks, 2))
    if len(first) < 2:
        return options, iter(first)
    return replace(options, statement_id=str(uuid.uuid4())), chain(first, blocks, [first[0].schema.empty_table()])
