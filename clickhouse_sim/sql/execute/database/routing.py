"""Which statements go through the log of a database (ClickHouse: DatabaseReplicated.cpp, `shouldReplicateQuery`)."""

from __future__ import annotations

from clickhouse_sim.sql.execute.implied import logged_table
from clickhouse_sim.sql.servers import Servers
from clickhouse_sim.sql.session.temporary.names import TEMPORARY_DATABASE
from clickhouse_sim.sql.statements.create.create import DerivedCreate
from clickhouse_sim.sql.statements.parse import Parsed, Statement
from replica.api.commands import (
    Command,
    DescribeDatabase,
    DropPartition,
    ListTables,
    MovePartition,
    Mutate,
    ReplacePartition,
)
from replica.cluster.database.refusals import MetadataChange, check_one_kind


def logging_database(step: Statement, parsed: Parsed, servers: Servers) -> str:
    """Return the Replicated database whose log takes this step of a client's statement, or an empty string.

    DROP, DETACH, ATTACH and FETCH of partitions and OPTIMIZE never enter it, and so reach only one shard.
    """
    is_truncate = isinstance(step, DropPartition) and parsed.tree.get("type") == "DropQuery"
    if isinstance(step, DerivedCreate):
        name = step.context.table_of(step.tree)
    elif isinstance(step, MetadataChange | Mutate | ReplacePartition | MovePartition) or (
        isinstance(step, DropPartition) and is_truncate
    ):
        name = (step.database, step.table)
    else:
        return ""
    if not parsed.tree or name[0] == TEMPORARY_DATABASE:
        return ""
    with servers.connect(servers.local()) as server:
        described = server.execute(DescribeDatabase(name[0]))
        if not described:
            return ""
        if parsed.tree["type"] == "AlterQuery":
            check_one_kind([command for command in parsed.steps if isinstance(command, Command)])
        if isinstance(step, MetadataChange | DerivedCreate):
            return name[0]
        engines = {(row["database"], row["name"]): row["engine"] for row in server.execute(ListTables())}
        if engines.get(name) == "KeeperMap":  # all replicas share its rows, so one must change them
            return ""
        # With one shard, a replicated table's own log already takes a change of rows to every replica.
        if not is_truncate and described[0]["shards"] == 1 and logged_table(step, server):
            return ""
        return name[0]
