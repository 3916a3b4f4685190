"""From a partition command to what carries it out."""

from __future__ import annotations

from replica.api.commands import (
    AttachPartition,
    DropDetached,
    DropPart,
    DropPartition,
    FetchPartition,
    ForgetPartition,
    MovePartition,
    PartitionCommand,
    ReplacePartition,
)
from replica.replication.partition_commands.attach import attach_partition
from replica.replication.partition_commands.drop_detached import drop_detached
from replica.replication.partition_commands.drop_part import drop_part
from replica.replication.partition_commands.drop_partition import drop_partition
from replica.replication.partition_commands.fetch_partition import fetch_partition
from replica.replication.partition_commands.forget_partition import forget_partition
from replica.replication.partition_commands.move_partition import move_partition
from replica.replication.partition_commands.replace_partition import replace_partition
from replica.replication.state.replicated import TableState


async def carry_out(state: TableState, command: PartitionCommand) -> None:
    """Do what the command asks of the table, and wait as it says. Raises ClickHouseError and CoordinationError."""
    if isinstance(command, DropPartition | DropPart | ForgetPartition):
        # These decide by what they read, which must include everything acknowledged on other replicas.
        await state.writable_session().sync(state.znodes.table.root)
    match command:
        case DropPartition():
            state.check_leader("DROP PARTITION")
            await drop_partition(state, command)
        case DropPart():
            state.check_leader("DROP PART")
            await drop_part(state, command)
        case AttachPartition():
            await attach_partition(state, command)
        case DropDetached():
            await drop_detached(state, command)
        case ForgetPartition():
            await forget_partition(state, command)
        case ReplacePartition():
            await replace_partition(state, command)
        case MovePartition():
            await move_partition(state, command)
        case FetchPartition():
            await fetch_partition(state, command)
