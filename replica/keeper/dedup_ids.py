"""Which deduplication ids remember blocks that are about to go: all generations of them, whoever made them.

ClickHouse: StorageReplicatedMergeTree.cpp, `getClearBlocksInPartitionOps`.
"""

from __future__ import annotations

from replica.dedup.hashes import HashKind
from replica.keeper.session import ServerSession
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes


async def ids_inside(
    session: ServerSession, table: TableZnodes, blocks: PartName, *, or_of_no_part: bool = False
) -> list[str]:
    """The znodes of the ids that point to a part whose blocks all lie in that range; with `or_of_no_part` also of
    those of the partition whose value is no name of a part. Raises CoordinationError.
    """
    found = []
    for folder in map(table.deduplication_directory, HashKind):
        names = await session.children(folder)
        paths = [f"{folder}/{name}" for name in names if name.startswith(f"{blocks.partition_id}_")]
        for path, answer in zip(paths, await session.get_many(paths) if paths else [], strict=True):
            if answer is not None and _points_inside(answer[0], blocks, or_of_no_part):
                found.append(path)
    return found


def _points_inside(value: bytes, blocks: PartName, or_of_no_part: bool) -> bool:
    part = PartName.try_parse(value.decode("utf-8", "replace"))
    if part is None:
        return or_of_no_part
    return (
        part.partition_id == blocks.partition_id
        and blocks.min_block <= part.min_block
        and part.max_block <= blocks.max_block
    )
