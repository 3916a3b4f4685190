"""Find the deduplication ids, of all generations, of blocks that are being dropped.

ClickHouse: StorageReplicatedMergeTree.cpp, `getClearBlocksInPartitionOps`.
"""

from __future__ import annotations

from coordinator.api import BadVersion, Delete, MultiFailed, NoNode, Set
from replica.dedup.hashes import HashKind
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes
from replica.replication.keeper.batches import delete_batches
from replica.replication.keeper.session import ServerSession


async def ids_inside(
    session: ServerSession, table: TableZnodes, *ranges: PartName, or_of_no_part: bool = False
) -> list[str]:
    """Return the znodes of the ids that point to a part inside one of the ranges, which are of different partitions.

    `or_of_no_part` adds the ids of those partitions whose value is not a part name. Raises CoordinationError.
    """
    found, by_partition = [], {blocks.partition_id: blocks for blocks in ranges}
    for folder in map(table.deduplication_directory, HashKind):
        paths = {
            f"{folder}/{name}": by_partition[partition_id]
            for name in await session.children(folder)
            if "_" in name and (partition_id := name.partition("_")[0]) in by_partition
        }
        for path, answer in zip(paths, await session.get_many(list(paths)) if paths else [], strict=True):
            if answer is not None and _points_inside(answer[0], paths[path], or_of_no_part):
                found.append(path)
    return found


async def remove_ids_inside(session: ServerSession, table: TableZnodes, blocks: PartName) -> None:
    """Remove any number of ids that point into the range, in batches.

    Several replicas may do this at once, and a client may insert a block again as soon as its id is gone. Each batch
    therefore increments the version of the id directory, so that a replica with an outdated listing cannot remove the
    new id. Raises CoordinationError.
    """
    directory = table.deduplication_directory(HashKind.UNIFIED)
    while True:
        _, stat = await session.get(directory)
        paths = await ids_inside(session, table, blocks)
        try:
            for version, batch in enumerate(delete_batches(session, paths, [Set(directory, b"")]), stat.version):
                await session.multi_checked([Set(directory, b"", version), *map(Delete, batch)])
            return
        except MultiFailed as failure:
            if not isinstance(failure.error, BadVersion | NoNode):
                raise


def _points_inside(value: bytes, blocks: PartName, or_of_no_part: bool) -> bool:
    part = PartName.try_parse(value.decode("utf-8", "replace"))
    if part is None:
        return or_of_no_part
    return (
        part.partition_id == blocks.partition_id
        and blocks.min_block <= part.min_block
        and part.max_block <= blocks.max_block
    )
