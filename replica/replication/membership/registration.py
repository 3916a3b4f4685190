"""Register a table in the coordinator: the first replica creates it, and the others join.

ClickHouse: StorageReplicatedMergeTree.cpp, `createTableIfNotExists`, `createReplica`,
`createNewZooKeeperNodes`. Everything here may be repeated after a lost reply: a replica that finds untouched
znodes with its own table UUID adopts them. A new CREATE statement draws another UUID, so it does not.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace

from coordinator.api import BadVersion, Create, MultiFailed, NodeExists, NoNode, Operation, Set
from replica.api.errors import AllReplicasLost, ReplicaAlreadyExists
from replica.definition.metadata.shared_metadata import SharedMetadata
from replica.definition.metadata.table_structure import TableStructure
from replica.protocol.quoting import string_literal
from replica.protocol.znodes import (
    ReplicaContents,
    ReplicaZnodes,
    TableZnodes,
    later_additions,
    leaders,
    replica_creation,
    table_creation,
)
from replica.replication.keeper.column_ids import read_column_ids, record_column_ids
from replica.replication.keeper.session import ServerSession, ensure_path
from replica.replication.membership.unregistration import remove_left_overs
from replica.schema import TableSchema

_TRIES = 1000
_SECONDS_BETWEEN_LOOKS = 0.1


async def create_or_join(
    session: ServerSession, znodes: ReplicaZnodes, structure: TableStructure, creator_info: str
) -> TableSchema:
    """Create the table or join it. Return the schema with the table's metadata version and column ids.

    Raises IncompatibleColumns or MetadataMismatch when the path belongs to another kind of table,
    ReplicaAlreadyExists when another table holds this replica's name, and CoordinationError.
    """
    table = znodes.table
    for _ in range(_TRIES):
        if await session.exists(table.replicas) is not None:
            return await _join(session, znodes, structure, creator_info)
        if await session.exists(table.dropped) is not None:
            await remove_left_overs(session, table)
            if await session.exists(table.dropped) is not None:
                await asyncio.sleep(_SECONDS_BETWEEN_LOOKS)  # another server is removing it
            continue
        await ensure_path(session, table.root.rsplit("/", 1)[0])
        contents = _contents(
            structure, metadata_version=structure.schema.version, is_lost=False, creator_info=creator_info
        )
        restored = await _restored_version(session, table, structure)
        try:
            await session.multi_checked([*table_creation(table, znodes, contents), *restored])
            return structure.schema
        except MultiFailed as failure:
            if not isinstance(failure.error, NodeExists):
                raise failure.error from failure
    raise ReplicaAlreadyExists(
        f"Existing znodes at {table.root} prevent creating this table: inspect them with `chsim znodes`"
    )


async def _restored_version(session: ServerSession, table: TableZnodes, structure: TableStructure) -> list[Operation]:
    """Bring a new `metadata` znode to the version that a restored replica and its parts have."""
    if not structure.schema.version:
        return []
    texts = [b""] * (structure.schema.version - 1) + [structure.metadata_text.encode()]
    return [
        *(Set(table.metadata, each) for each in texts),
        *await record_column_ids(session, table, structure.schema),
    ]


async def read_shared_metadata(session: ServerSession, table: TableZnodes) -> SharedMetadata:
    """Return the table's metadata and the columns of the same version. Raises CoordinationError."""
    while True:
        metadata, stat = await session.get(table.metadata)
        columns, columns_stat = await session.get(table.columns)
        if columns_stat.mzxid <= stat.mzxid or (await session.get(table.metadata))[1].version == stat.version:
            return SharedMetadata(stat.version, columns.decode(), metadata.decode())


async def _join(
    session: ServerSession, znodes: ReplicaZnodes, structure: TableStructure, creator_info: str
) -> TableSchema:
    table = znodes.table
    shared = await read_shared_metadata(session, table)
    structure.check_same(shared.metadata, shared.columns, table.root)
    ids = await read_column_ids(session, table, shared.version)
    schema = replace(structure.schema, version=shared.version, ids=ids)
    while True:
        try:
            _, replicas_stat = await session.get(table.replicas)
        except NoNode as problem:
            raise AllReplicasLost(f"Table {table.root} was dropped while this replica was joining it") from problem
        contents = _contents(
            structure,
            metadata_version=shared.version,
            is_lost=replicas_stat.num_children > 0,
            creator_info=creator_info,
        )
        if await session.exists(znodes.root) is not None:
            await _adopt(session, znodes, contents)
            return schema
        try:
            await session.multi_checked(replica_creation(table, znodes, contents, replicas_stat.version))
            return schema
        except MultiFailed as failure:
            if not isinstance(failure.error, BadVersion | NodeExists):
                raise failure.error from failure


async def _adopt(session: ServerSession, znodes: ReplicaZnodes, contents: ReplicaContents) -> None:
    """Adopt the znodes of an earlier attempt by this server with this table UUID, if they are unused."""
    expected = contents.by_znode()
    found = await session.get_many([f"{znodes.root}/{name}" for name, _ in expected])
    for (name, value), answer in zip(expected, found, strict=True):
        pristine = ("0", "1") if name == "is_lost" else (value,)
        if answer is None or answer[1].num_children or answer[0].decode() not in pristine:
            raise ReplicaAlreadyExists(
                f"Replica {znodes.root} already exists (its {name} is in use). Each table needs its own path, and "
                "each server a unique name, such as '{replica}'. "
                "If an earlier CREATE on this server was interrupted, or the server lost its disk, first run: "
                f"SYSTEM DROP REPLICA {string_literal(znodes.name)} FROM ZKPATH {string_literal(znodes.table.root)}"
            )


def _contents(
    structure: TableStructure, *, metadata_version: int, is_lost: bool, creator_info: str
) -> ReplicaContents:
    return ReplicaContents(
        metadata=structure.metadata_text,
        columns=structure.columns_text,
        metadata_version=metadata_version,
        is_lost=is_lost,
        creator_info=creator_info,
    )


async def add_later_znodes(session: ServerSession, znodes: ReplicaZnodes, table_uuid: str) -> None:
    """Make the znodes of newer releases that the table lacks; at creation and at every start."""
    table = znodes.table
    values = [*later_additions(table), (table.table_shared_id, table_uuid)]
    groups: list[list[Operation]] = [[Create(path, value.encode())] for path, value in values]
    groups.append(leaders(table))
    while True:
        found = await session.get_many([group[0].path for group in groups])
        missing = [each for group, node in zip(groups, found, strict=True) if node is None for each in group]
        try:
            if missing:
                await session.multi(missing)
            return
        except MultiFailed as failure:
            if not isinstance(failure.error, NodeExists):  # otherwise another replica was faster
                raise failure.error from failure
