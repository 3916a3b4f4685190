"""Prepare the replica of a table that a Replicated database creates after the table may have been altered.

ClickHouse skips the comparison of the structure for such a replica (`LoadingStrictnessLevel::SECONDARY_CREATE`).
"""

from __future__ import annotations

from functools import partial

from coordinator.api import NoNode, SessionLost
from replica.api.commands import CreateTable
from replica.definition.metadata.shared_metadata import SharedMetadata
from replica.definition.metadata.table_structure import TableStructure
from replica.protocol.znodes import ReplicaZnodes
from replica.replication.keeper.column_ids import read_column_ids
from replica.replication.keeper.session import ServerSession
from replica.replication.membership.registration import read_shared_metadata
from replica.replication.membership.unregistration import unregister_replica
from replica.replication.state.stored_table import ServerShare


async def with_current_structure(server: ServerShare, table: CreateTable, znodes: ReplicaZnodes) -> CreateTable:
    """Return the definition with the structure that the other replicas have now. Raises CoordinationError.

    It also removes an outdated registration that this server left when it crashed during the same CREATE.
    """
    session = _session(server)
    await session.sync(znodes.table.root)
    if not await session.exists(znodes.table.replicas):
        return table
    try:
        shared = await read_shared_metadata(session, znodes.table)
    except NoNode:
        return table
    creator, host, version = await session.get_many([znodes.creator_info, znodes.host, znodes.metadata_version])
    is_own = creator is not None and creator[0] == f"{table.uuid}|{server.server_uuid}".encode()
    if is_own and not (host and host[0]) and not (host and version and version[0] == b"%d" % shared.version):
        await unregister_replica(session, znodes)
    own = await server.environment.workers.run("compile table", partial(TableStructure.from_definition, table))
    if (own.columns_text, own.metadata_text) == (shared.columns, shared.metadata):
        return table
    return await _applied(server, table, znodes, shared)


async def after_logged_alters(server: ServerShare, table: CreateTable, znodes: ReplicaZnodes) -> CreateTable:
    """Return the definition that an existing replica has once it has executed its log. Raises CoordinationError."""
    try:
        shared = await read_shared_metadata(_session(server), znodes.table)
    except NoNode:
        return table
    return await _applied(server, table, znodes, shared) if shared.version > table.metadata_version else table


def _session(server: ServerShare) -> ServerSession:
    if (session := server.sessions.current) is None:
        raise SessionLost("this server has no session with the coordinator")
    return session


async def _applied(
    server: ServerShare, table: CreateTable, znodes: ReplicaZnodes, shared: SharedMetadata
) -> CreateTable:
    ids = await read_column_ids(_session(server), znodes.table, shared.version)
    return (await server.environment.workers.run("compile table", partial(shared.applied_to, table, ids)))[0]
