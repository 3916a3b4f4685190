"""ATTACH PARTITION and PART: parts from `detached/` come in under new block numbers, as inserts do.

ClickHouse: StorageReplicatedMergeTree.cpp, `attachPartition`; MergeTreeData.cpp, `tryLoadPartsToAttach`.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from replica.api.commands import AttachPartition, InsertStatus
from replica.api.errors import (
    BadDataPartName,
    IncompatibleColumns,
    PartIsTemporarilyLocked,
    UnknownStatusOfInsert,
)
from replica.api.fault_points import Point
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.replication.insert.piece import Piece
from replica.replication.insert.sink import record_in_part_log
from replica.replication.insert.table_kinds import commit_of
from replica.replication.keeper.part_moves import read_pins
from replica.replication.partition_commands.meant_partition import meant_partition
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import StoredTable
from replica.storage.parts.current_rows import is_masked, read_as_current
from replica.storage.parts.part_files import (
    CHECKSUMS_FILE,
    COLUMNS_FILE,
    PartImage,
    content_hash,
    part_columns_text,
    part_schema,
    verified_part,
)
from replica.storage.parts.part_store import TemporaryPart
from replica.storage.parts.row_mask import with_mask
from replica.storage.runtime.cancellation import to_the_end


async def attach_partition(table: StoredTable, command: AttachPartition) -> None:
    """Attach one part after another, in order of their names; one whose content is known already stays detached.

    All are first renamed to `attaching_…`, where a crash strands them, as in ClickHouse. A part that is being
    attached completes even if the statement is cancelled.

    Raises BadDataPartName for a part that is not there, IncompatibleColumns, CorruptedData or ChecksumDoesntMatch
    for one that does not fit, and the table's `commit_failure` or UnknownStatusOfInsert when one cannot be committed:
    what was attached before stays attached, what was not stays in `detached/`.
    """
    table.check_alterable()
    claimed: dict[PartName, str] = {}
    try:
        await to_the_end(_claim(table, await _parts_to_attach(table, command), claimed))
        for name, folder in list(claimed.items())[1:]:  # nothing is attached unless all fit
            await _checked_image(table, name, folder)
        for position, name in enumerate(list(claimed)):
            if position:
                await table.reach(Point.BETWEEN_COMMITS)
            image = await _checked_image(table, name, claimed[name])
            await to_the_end(_attach(table, name, TemporaryPart(claimed.pop(name), image)))
    finally:
        await to_the_end(_put_back(table, claimed))


async def _claim(table: StoredTable, names: list[PartName], claimed: dict[PartName, str]) -> None:
    for name in names:
        claimed[name] = await table.store.detached.claim(str(name))


async def _put_back(table: StoredTable, claimed: dict[PartName, str]) -> None:
    for name, folder in claimed.items():
        await table.store.detached.take_in(folder, str(name))


async def _parts_to_attach(table: StoredTable, command: AttachPartition) -> list[PartName]:
    if command.part:
        name = PartName.try_parse(command.part)
        if name is None:
            raise BadDataPartName(f"Unexpected part name: {command.part[:100]}")
        return [name]
    meant = await meant_partition(table, command.partition, command.partition_id)
    found = [each.part for each in await table.store.detached.names() if each.part is not None and not each.reason]
    parts = [part for part in found if meant is None or part.partition_id == meant]
    widest = PartSet()
    for part in parts:
        # Block numbers are reused after FORGET PARTITION, and after a restart of a non-replicated table.
        if (other := widest.intersecting(part)) is not None:
            raise BadDataPartName(
                f"Detached parts {other} and {part} have overlapping block numbers. Nothing was attached. "
                f"Attach them one at a time: ALTER TABLE {table.full_name} ATTACH PART '{other}'"
            )
        widest.add(part)
    for part in parts:
        if part not in widest:
            await table.store.detached.set_aside(str(part), "inactive")
    return list(widest)


async def _checked_image(table: StoredTable, name: PartName, folder: str) -> PartImage:
    job = partial(verified_part, await table.store.detached.claimed_files(folder), table.environment.codec)
    image = await table.environment.workers.run("verify part to attach", job)
    await _check_columns(table, name, image)
    await _refuse_moving_part(table, name, image)
    return image


async def _attach(table: StoredTable, name: PartName, temporary: TemporaryPart) -> None:
    image, started = temporary.image, table.now()
    known = table.attached_part_id(name.partition_id, content_hash(dict(image.files.files)[CHECKSUMS_FILE]))
    piece = Piece.of_part(name.partition_id, image, known, detached_folder=str(name))
    if table.structure.merging.mode and name.level:
        piece = replace(piece, level=1)  # its rows are already merged
    commit = commit_of(table, piece, temporary)
    outcome = await table.requests.run_to_its_end(commit.run())
    record_in_part_log(table, commit, outcome, started)
    if outcome.status is InsertStatus.UNKNOWN:
        raise UnknownStatusOfInsert(
            f"Part {name} was either attached as {outcome.part_name} or lost: {outcome.error}"
        )
    if outcome.status is InsertStatus.NOT_STORED:
        raise table.commit_failure(f"Part {name} is not attached and stays in detached/: {outcome.error}")


async def _refuse_moving_part(table: StoredTable, name: PartName, image: PartImage) -> None:
    """A move between shards attaches its copy itself, so attaching it here would duplicate the rows."""
    if not (image.uuid and isinstance(table, TableState)):
        return
    if image.uuid in (await read_pins(table.writable_session(), table.znodes.table)).uuids:
        raise PartIsTemporarilyLocked(f"Part {name} is being moved between shards: wait until that move has ended")


async def _check_columns(table: StoredTable, name: PartName, image: PartImage) -> None:
    """A part from before an ALTER may have other columns, provided that they can be converted.

    A mutation gives a part the current metadata version, but does not write the columns that it lacks.
    """
    structure, environment = table.structure, table.environment
    schema, columns = structure.schema, dict(image.files.files)[COLUMNS_FILE].decode()
    if is_masked(image.files, schema):
        schema = with_mask(schema)
    if image.metadata_version > schema.version:
        raise IncompatibleColumns(
            f"Part {name} has metadata version {image.metadata_version}, but {table.full_name} has {schema.version}: "
            "if the part is from this table, run SYSTEM SYNC REPLICA first"
        )

    def converts() -> bool:
        read_as_current(image.files, schema, environment.codec)
        keys = (*structure.primary_key.expressions, *structure.partition_key.key.expressions)
        return all(column in part_schema(image.files) for key in keys for column in key.columns)

    is_subset = set(part_schema(image.files).layout) < set(schema.layout)
    if image.metadata_version < schema.version or is_subset:
        fits = await environment.workers.run("verify part to attach", converts)
    else:
        fits = columns == part_columns_text(schema)
    if not fits:
        raise IncompatibleColumns(f"Part {name} has different columns from {table.full_name}: {columns!r}")
