"""Which servers run a statement of `chsim sql` that has neither ON CLUSTER nor --replica.

These are direct requests to the running servers. They do not use the DDL queue.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractContextManager, ExitStack
from dataclasses import dataclass, replace

from clickhouse_sim.sql.execute.results import ExecutedOnCluster, RowCheck, run_on_each
from clickhouse_sim.sql.servers import Member, Replica, Servers, has_table
from clickhouse_sim.sql.statements.alter.alter import is_logged
from replica.api.commands import (
    AlterSettings,
    AlterTable,
    AttachPartition,
    Command,
    CreateDatabase,
    CreateTable,
    Definition,
    DescribeStorage,
    DropDatabase,
    DropDetached,
    DropPartition,
    DropTable,
    Engine,
    FetchPartition,
    ListTables,
    ModifyQuery,
    ModifyRefresh,
    MovePartition,
    Mutate,
    NameCommand,
    OptimizeTable,
    PartitionCommand,
    ReplacePartition,
)
from replica.api.commands.entities import EntityCommand
from replica.api.errors import NetworkError, TableAlreadyExists
from replica.api.rows import Scan

CatalogChange = (
    Definition
    | DropTable
    | AlterSettings
    | AlterTable
    | ModifyQuery
    | ModifyRefresh
    | CreateDatabase
    | DropDatabase
    | NameCommand
    | EntityCommand
)
"""Commands that change one server's catalog. Only an AlterTable can also be replicated."""

Logged = PartitionCommand | Mutate | OptimizeTable
"""Commands that reach the other replicas of a replicated table through its log."""


@dataclass(frozen=True, slots=True)
class SomeServers:
    """Some servers of a cluster, as seen from `origin`. See `Servers`."""

    servers: Servers
    origin: Member
    listed: Sequence[Member]

    def local(self) -> Member:
        return self.origin

    def members(self) -> Sequence[Member]:
        return self.listed

    def connect(self, member: Member) -> AbstractContextManager[Replica]:
        return self.servers.connect(member)


def implied_members(command: Command, servers: Servers) -> tuple[Command, Sequence[Member]]:
    """Return the command to send, and the servers that must execute it so that every replica has its effect."""
    with servers.connect(servers.local()) as replica:
        table = logged_table(command, replica)
    if table is None:
        return command, servers.members()
    if isinstance(command, AlterTable):  # the next statement may send all replicas DDL that needs the new column
        command = replace(command, wait_for_peers=True)
    return command, one_per_log(servers, *table)


def creates_replicated_table(command: object) -> bool:
    """Return whether a command creates a replicated table, or a view with such a table inside."""
    return _replicated_table(command) is not None


def _replicated_table(command: object) -> CreateTable | None:
    table = getattr(command, "inner", None) or command
    return table if isinstance(table, CreateTable) and table.engine is Engine.REPLICATED_MERGE_TREE else None


def existing_uuid(definition: Definition, servers: Servers) -> str:
    """Return the UUID with which a running server already has this replicated table, or an empty string.

    The default ZooKeeper path contains the UUID. With another, a replica that has missed the first CREATE would get a
    table of its own, which never receives the rows of the others. But the table may instead be one whose DROP a
    replica has missed, and joining it would bring its rows back. So this raises TableAlreadyExists without IF NOT
    EXISTS.
    """
    table = _replicated_table(definition)
    if table is None or definition.or_replace:
        return ""
    name, running = (definition.database, definition.table), [each for each in servers.members() if each.address]
    having = []
    for member in running:
        with servers.connect(member) as replica:
            if has_table(replica, *name):
                having.append(member)
    if not having:
        return ""
    if not definition.if_not_exists and len(having) < len(running) and "{uuid}" in table.zookeeper_path:
        raise TableAlreadyExists(
            f"Table {'.'.join(name)} exists only on {', '.join(each.name for each in having)}, so nothing was "
            "created. To give the other replicas that table and its rows, add IF NOT EXISTS. For a new table, first "
            "run DROP TABLE IF EXISTS"
        )
    with servers.connect(having[0]) as replica:
        rows = replica.scan(Scan("system", "tables", ["database", "name", "uuid"])).to_pylist()
    return next((str(row["uuid"]) for row in rows if (row["database"], row["name"]) == name), "")


def run_on_members(
    command: Command, members: Sequence[Member], servers: Servers, check: RowCheck
) -> ExecutedOnCluster:
    """Execute a command on the running members, also after an error. Raises the first error if all have failed."""
    with ExitStack() as stack:
        clients = {each.name: stack.enter_context(servers.connect(each)) for each in members if each.address}
        outcomes = run_on_each(command, clients, check)
    errors = [each.error for each in outcomes if each.error is not None]
    if len(errors) == len(outcomes):
        raise errors[0]
    return ExecutedOnCluster(command, outcomes, [each.name for each in members if not each.address])


def logged_table(command: object, server: Replica) -> tuple[str, str] | None:
    """Return the table through whose log the command reaches the other replicas, if there is one."""
    if isinstance(command, AlterTable) and is_logged(command):
        forwarders: tuple[str, ...] = ("Alias",)  # a view's columns are its own
    elif isinstance(command, Logged) and not isinstance(command, DropDetached | FetchPartition):
        forwarders = ("Alias", "MaterializedView")
    else:
        return None
    name = (command.database, command.table)
    engine = next(
        (row["engine"] for row in server.execute(ListTables()) if (row["database"], row["name"]) == name), ""
    )
    return (
        name if engine.startswith("Replicated") or (engine in forwarders and is_replicated(server, *name)) else None
    )


def is_replicated(server: Replica, database: str, table: str) -> bool:
    """Return whether the rows of a table or view are stored in a replicated table."""
    return bool(server.execute(DescribeStorage(database, table))[0]["engine"].startswith("Replicated"))


def is_for_all_shards(command: object, servers: Servers) -> bool:
    """Return whether a command changes the rows of a sharded cluster. A part, unlike a partition, is on one shard."""
    is_about_rows = isinstance(command, Mutate | OptimizeTable | DropPartition | ReplacePartition | MovePartition)
    return (is_about_rows or (isinstance(command, AttachPartition) and not command.part)) and is_sharded(servers)


def is_sharded(servers: Servers) -> bool:
    return len({each.shard for each in servers.members()}) > 1


def one_per_shard(servers: Servers) -> list[Member]:
    """Return a running server of each shard, the local one first. Raises NetworkError if a shard has none."""
    members, chosen = servers.members(), {servers.local().shard: servers.local()}
    for each in members:
        if each.address:
            chosen.setdefault(each.shard, each)
    if missing := sorted({each.shard for each in members} - chosen.keys()):
        raise NetworkError(
            f"No replica of shard {', '.join(missing)} is running, so nothing was done. Start one, or add "
            "ON CLUSTER default to queue the statement, or use --replica for one shard"
        )
    return list(chosen.values())


def one_per_log(servers: Servers, database: str, table: str) -> list[Member]:
    """Return a server for each log of a replicated table. Without {shard} in its path, all shards have one log."""
    if not is_sharded(servers):
        return [servers.local()]
    firsts = one_per_shard(servers)
    chosen: dict[str, Member] = {}
    covered = set()
    for member in dict.fromkeys([*firsts, *(each for each in servers.members() if each.address)]):
        with servers.connect(member) as replica:
            rows = replica.scan(Scan("system", "replicas", ["database", "table", "zookeeper_path"])).to_pylist()
        for row in rows:
            if (row["database"], row["table"]) == (database, table):
                chosen.setdefault(row["zookeeper_path"], member)
                covered.add(member.shard)
    return [*chosen.values(), *(each for each in firsts if each.shard not in covered)]
