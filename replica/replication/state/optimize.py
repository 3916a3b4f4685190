"""What OPTIMIZE asks, and of whom: the port between a table and the assigner of its merges."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

from replica.api.commands import MergingMode, OptimizeTable
from replica.api.errors import CannotAssignOptimize, NotImplementedInModel, SupportIsDisabled
from replica.definition.metadata.partition_id import check_partition_id
from replica.protocol.log_entry import MergeType
from replica.protocol.part_name import PartName
from replica.replication.state.stored_table import StoredTable, id_of_value


@dataclass(frozen=True, slots=True)
class Optimize:
    """Merges to assign; `partition_id` None for every partition."""

    partition_id: str | None = None
    final: bool = False
    deduplicate: bool = False
    deduplicate_by: tuple[str, ...] = ()
    cleanup: bool = False
    merge_type: MergeType = MergeType.REGULAR
    receive_timeout: float = 0
    skip_merged_partitions: bool = False


async def asked_by(command: OptimizeTable, table: StoredTable) -> Optimize:
    """What the command asks of a table. Raises what is wrong with it."""
    definition = table.definition
    if definition.log_engine:
        raise NotImplementedInModel(f"Method optimize is not supported by storage {definition.log_engine}")
    mode = definition.settings.get("deduplicate_merge_projection_mode", "throw")
    if command.deduplicate and definition.projections and mode in ("throw", "ignore"):
        raise SupportIsDisabled(
            f"OPTIMIZE DEDUPLICATE is not allowed for table {table.full_name}, which has projections: set "
            "deduplicate_merge_projection_mode to 'drop' or 'rebuild'"
        )
    if command.deduplicate_by:
        table.structure.check_deduplicate_by(command.deduplicate_by)
    if command.cleanup:
        _check_cleanup(table)
    partition_id = await id_of_value(table, command.partition) if command.partition else command.partition_id
    if partition_id:
        check_partition_id(partition_id)
    # Unless the whole partition is merged, dropping a deletion marker could expose an older version of its row.
    cleanup = command.cleanup and (command.final or bool(partition_id))
    return Optimize(
        partition_id or None,
        command.final,
        command.deduplicate,
        command.deduplicate_by,
        cleanup,
        receive_timeout=command.receive_timeout,
        skip_merged_partitions=command.skip_merged_partitions,
    )


def _check_cleanup(table: StoredTable) -> None:
    if table.structure.merging.mode is not MergingMode.REPLACING:
        raise CannotAssignOptimize("CLEANUP needs a ReplacingMergeTree table: omit it")
    if not table.structure.settings.allow_experimental_replacing_merge_with_cleanup:
        raise SupportIsDisabled(
            "CLEANUP is experimental: enable the table setting allow_experimental_replacing_merge_with_cleanup"
        )


@dataclass(frozen=True, slots=True)
class Assigned:
    """What came of it in one partition: the part that will come, or the reason why none does."""

    partition_id: str
    new_part: PartName | None
    reason: str = ""
    log_entry: tuple[int, str] | None = None  # its number and text, in a replicated table

    def to_row(self) -> dict[str, str]:
        """The row that OPTIMIZE answers."""
        return {"partition_id": self.partition_id, "new_part": str(self.new_part or ""), "reason": self.reason}


class Optimizer(Protocol):
    """Assigns merges on demand while a replica is active."""

    async def optimize(self, asked: Optimize) -> list[Assigned]:
        """One answer for each partition that was looked at. Raises CoordinationError, Aborted."""
        ...
