"""SYSTEM DROP REPLICA for a path, a database or a server. ClickHouse: InterpreterSystemQuery.cpp, `dropReplica`."""

from __future__ import annotations

from coordinator.api import CoordinationError
from replica.api.commands import DropReplica
from replica.api.errors import KeeperException, TableWasNotDropped
from replica.protocol.znodes import ReplicaZnodes, TableZnodes, checked_replica_name, checked_table_path
from replica.replication.keeper.session import ServerSession
from replica.replication.membership.unregistration import drop_inactive_replica, drop_other_replica
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import ServerShare


async def drop_replicas(server: ServerShare, command: DropReplica) -> None:
    """Raises BadArguments, TableWasNotDropped, TableIsReadOnly and KeeperException."""
    name = checked_replica_name(command.replica)
    tables = [each for _, each in sorted(server.tables.items()) if isinstance(each, TableState)]
    if (session := server.sessions.current) is None:
        raise KeeperException("This server has no session with the coordinator: retry when it has")
    try:
        await session.sync("/")
        if command.zookeeper_path:
            await _drop_at_path(
                session, TableZnodes(checked_table_path(command.zookeeper_path)).replica(name), tables
            )
            return
        for table in tables:
            if command.database in ("", table.database) and await session.exists(
                table.znodes.table.replica(name).root
            ):
                await drop_other_replica(table, name)
    except CoordinationError as problem:
        raise KeeperException(f"DROP REPLICA did not finish: {problem}. Repeat it") from problem


async def _drop_at_path(session: ServerSession, replica: ReplicaZnodes, local: list[TableState]) -> None:
    for table in local:
        if table.znodes.root == replica.root:
            raise TableWasNotDropped(f"{replica.root} belongs to a local table: use DROP TABLE {table.full_name}")
    if await session.exists(replica.table.replicas) is None:
        raise TableWasNotDropped(
            f"{replica.table.root} is not the path of a table: omit /replicas and the replica's name"
        )
    await drop_inactive_replica(session, replica.table, replica.name, replica.table.root)
