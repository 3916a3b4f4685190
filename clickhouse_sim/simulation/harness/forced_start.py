"""Does what an operator must do for a replica that refuses to start, as it would in ClickHouse."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress

from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from coordinator.api import MultiFailed, Session, Set
from replica.api.errors import (
    IncompatibleColumns,
    MetadataMismatch,
    TableIsReadOnly,
    TooManyUnexpectedDataParts,
    UnknownTable,
)
from replica.protocol.part_name import PartName
from replica.replication.state.replicated import TableState


async def force_starts(cluster: SimulatedCluster, session: Session) -> None:
    """Apply `let_start_by_force` to each of the cluster's replicated tables on each running replica."""
    for name in cluster.world.running:
        for table_name in cluster.tables:
            with suppress(UnknownTable, TableIsReadOnly):
                await let_start_by_force(session, cluster.server(name).replicated_table(*table_name).state)


async def let_start_by_force(session: Session, state: TableState) -> None:
    """Set `force_restore_data`, as an operator would, if a replica refuses to start because of its parts.

    A replica that ClickHouse would start gets no help, so the run does not converge. One that crashed in the middle
    of an ALTER gets its znodes set back, so that it executes the entry again.
    """
    if state.start_error in (IncompatibleColumns, MetadataMismatch):
        await _undo_half_alter(session, state)
    if state.start_error is not TooManyUnexpectedDataParts:
        return
    registered = set(await session.children(state.znodes.parts))
    rows = {part.name: part.rows for part in state.store.parts()}
    ratio = state.structure.settings.replicated_max_ratio_of_wrong_parts
    flag = state.znodes.force_restore_data
    if _suspicious_rows(rows, registered) > ratio * sum(rows.values()) and await session.exists(flag) is None:
        await session.create(flag)


async def _undo_half_alter(session: Session, state: TableState) -> None:
    """Set the replica's znodes back to the structure that it has on disk, if only they have the ALTER."""
    znodes, structure, own = state.znodes, state.structure, state.definition.metadata_version
    version, stat = await session.get(znodes.metadata_version)
    if int(version) > own:
        with suppress(MultiFailed):
            await session.multi(
                [
                    Set(znodes.columns, structure.columns_text.encode()),
                    Set(znodes.metadata, structure.metadata_text.encode()),
                    Set(znodes.metadata_version, b"%d" % own, stat.version),
                ]
            )


def _suspicious_rows(rows: Mapping[PartName, int], registered: set[str]) -> int:
    """Count the rows of the parts that have a block which no registered part on disk has."""

    def blocks(part: PartName) -> set[tuple[str, int]]:
        return {(part.partition_id, number) for number in range(part.min_block, part.max_block + 1)}

    known = {block for part in rows if str(part) in registered for block in blocks(part)}
    return sum(count for part, count in rows.items() if not blocks(part) <= known)
