"""Why no replica has a part: it was dropped, or only the parts that it was made from are left."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from clickhouse_sim.inspector.diagnosis.causes import Cause, Verdict
from clickhouse_sim.inspector.diagnosis.facts.disks import Disk
from clickhouse_sim.inspector.diagnosis.facts.rebuilt_queue import RebuiltQueue, with_full_range
from clickhouse_sim.inspector.diagnosis.wording import label
from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.table import Replica, Table
from replica.protocol.part_name import PartName
from replica.protocol.plurals import listed


def blocks_in(parts: Iterable[PartName]) -> int:
    return sum(part.blocks_count for part in parts)


def may_be_dropped(table: Table, replica: Replica, part: PartName) -> bool:
    """Whether the replica can have executed a DROP or REPLACE PARTITION over the part.

    Such a statement takes a block number and removes everything below it (StorageReplicatedMergeTree.cpp,
    `getFakePartCoveringAllPartsInPartition`), so it leaves a trace after its log entry is gone.
    """
    partition = part.partition_id
    if (end := table.next_block(partition)) is None:
        return True
    # A registered part is the better bound, because the counter of a converted Keeper is too low.
    end = min((each.min_block for each in replica.parts if each.partition_id == partition), default=end)
    taken = {mutation.entry.block_numbers.get(partition) for mutation in table.mutations}
    return any(number not in taken for number in range(max(part.max_block, part.mutation) + 1, end))


def shows_drop(table: Table, replica: Replica, part: PartName) -> bool:
    """As `may_be_dropped`, but only if the trace was read: the replica has nothing up to a later, unused number."""
    return table.next_block(part.partition_id) is not None and may_be_dropped(table, replica, part)


def dropped_cause(
    table: Table, replica: Replica, queue: RebuiltQueue, decoded: DecodedEntry, missing: Cause, verdict: Verdict
) -> Cause | None:
    """Return the cause for an entry that outlived the drop of its part, as 18.16 lets a part mutation do."""
    if decoded.entry is None or (part := decoded.entry.new_part) is None:
        return None

    def because(root: str) -> Cause:
        return Cause("part-dropped", verdict, replica.name, root, values={"entry": decoded.znode})

    for each in table.drops:
        if each.entry and (dropped := with_full_range(each.entry).drop_range) and dropped.contains(part):
            return because(f"{label(each)} removed part {part} on purpose, so the entry is obsolete.")
    # A source that breaks or never arrives has an entry to fetch it. One that is dropped has none.
    sources = decoded.entry.source_parts
    is_traceless = not any(source in queue.producers for source in sources) and not any(
        each.parts.covered_by(part) for each in table.replicas
    )
    follows = missing.kind == "part-dropped" or (missing.kind == "part-lost" and is_traceless)
    if sources and follows and may_be_dropped(table, replica, part):
        return because(
            f"No replica has {listed(sources)} or any earlier part of the partition, which points to a DROP or "
            "REPLACE PARTITION that made the entry obsolete."
        )
    return None


def from_sources(table: Table, disks: dict[Replica, Disk], part: PartName, lost: Cause) -> Cause:
    """Refine `lost` by the registered parts inside `part`.

    If both of its ends exist, ClickHouse waits for a merge forever (ReplicatedMergeTreePartCheckThread.cpp,
    `searchForMissingPartOnOtherReplicas`).
    """
    pieces = {replica: replica.parts.covered_by(part) for replica in table.replicas}
    found = sorted({each for own in pieces.values() for each in own})
    if not found:
        return lost
    places = listed(replica.name for replica, own in pieces.items() if own)
    root = f"{lost.root} It was made from {listed(found)}, still registered on {places}"
    if found[0].min_block > part.min_block or max(each.max_block for each in found) < part.max_block:
        return replace(lost, root=f"{root}, and from other parts. An empty replacement would also remove those rows.")
    root += ", but no entry makes it again."
    if max(map(blocks_in, pieces.values())) < part.blocks_count:
        root += " No replica has all of its block numbers; the others were never used, or their rows are lost."
    candidates = sorted((each for each in table.replicas if pieces[each]), key=_is_follower)
    obstacles = {each: _obstacle(table, each, disks[each], part) for each in candidates}
    for replica, obstacle in obstacles.items():
        if not obstacle:
            return Cause(
                "merged-part-missing", Verdict.STUCK, replica.name, root, values={"partition": part.partition_id}
            )
    reasons = listed(f"{replica.name} {obstacle}" for replica, obstacle in obstacles.items())
    root += f" The partition cannot be attached again safely: {reasons}."
    return Cause("merged-part-conflict", Verdict.STUCK, candidates[0].name, root)


def reattaching(table: Table, disks: dict[Replica, Disk], lost: PartName) -> str:
    """Name a replica that can detach and attach the partition with all its remaining rows, or return ""."""
    for replica in sorted(table.replicas, key=_is_follower):
        has_rows = any(each.partition_id == lost.partition_id for each in replica.parts)
        if has_rows and not _obstacle(table, replica, disks[replica], lost):
            return replica.name
    return ""


def _is_follower(replica: Replica) -> bool:
    return bool(replica.server and not replica.server.status["is_leader"])


def _obstacle(table: Table, replica: Replica, disk: Disk, part: PartName) -> str:
    """Return why DETACH and ATTACH PARTITION on this replica could lose, duplicate or revive rows; "" if not.

    DETACH removes the partition from every replica, and ATTACH brings back what this one has in detached/. For
    example, if only another replica has all_3_3_0, its rows would be lost, and the result is "lacks all_3_3_0".
    """
    partition = part.partition_id
    if not replica.is_working:
        return "is not working"
    if not table.is_complete or any("/mutations" in path for path in table.gaps):
        return "cannot be compared with znodes that were not read"
    if lacking := _only_on_others(table, replica, partition):
        return f"lacks {listed(lacking)}"
    if differing := _inside(partition, disk.absent | disk.unregistered):
        return f"has a disk that differs from its znodes in {listed(differing)}"
    if _has_pending_drop(replica, partition):
        return "has yet to drop parts of it"
    if _would_skip_mutation(table, replica, part):
        return "has parts that would skip a mutation"
    for pair in table.identical_parts():
        if pair[0].partition_id == partition:
            return f"would deduplicate one of the identical parts {listed(pair)}"
    if names := _attachable(replica, partition):
        return f"would also attach {listed(names)} from detached/"
    return ""


def _inside(partition: str, parts: Iterable[PartName | None]) -> list[PartName]:
    """Return the distinct parts of the partition, in order."""
    return sorted({part for part in parts if part and part.partition_id == partition})


def _only_on_others(table: Table, replica: Replica, partition: str) -> list[PartName]:
    registered = _inside(partition, (part for other in table.replicas for part in other.parts))
    return [part for part in registered if not replica.has(part)]


def _has_pending_drop(replica: Replica, partition: str) -> bool:
    pending = (*replica.queue, *replica.uncopied)
    return bool(_inside(partition, (decoded.entry.drop_range for decoded in pending if decoded.entry)))


def _would_skip_mutation(table: Table, replica: Replica, lost: PartName) -> bool:
    """Return whether a part has yet to be mutated. With a new block number, it would count as mutated."""
    partition = lost.partition_id
    oldest = min(part.data_version for part in _inside(partition, replica.parts))
    numbers = [lost.mutation, *(mutation.entry.block_numbers.get(partition, 0) for mutation in table.mutations)]
    return max(numbers) > oldest


def _attachable(replica: Replica, partition: str) -> list[str]:
    """Return the directories in detached/ that ATTACH PARTITION would take: those without a prefix."""
    if not (replica.server and replica.server.detached):
        return []
    return [row["name"] for row in replica.server.detached if row["partition_id"] == partition and not row["reason"]]
