"""Put an ALTER into the replication log, and wait for it (ClickHouse: StorageReplicatedMergeTree.cpp, `alter`)."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass

from coordinator.api import (
    BadVersion,
    CoordinationError,
    Create,
    MultiFailed,
    Operation,
    RequestTooLarge,
    SessionLost,
    Set,
)
from replica.api.commands import AlterTable
from replica.api.errors import CannotAssignAlter, KeeperException, Unfinished
from replica.protocol.log_entry import AlterMetadata, EntryType, LogEntry
from replica.replication.alter.pending_mutations import check_pending_mutations
from replica.replication.alter.plan import AlterPlan
from replica.replication.keeper.column_ids import record_column_ids
from replica.replication.keeper.metadata_transaction import commit_with_table
from replica.replication.keeper.session import ServerSession
from replica.replication.mutations.creation import mutation_id, mutation_operations
from replica.replication.mutations.loading import load_mutations
from replica.replication.mutations.waiting import wait_for_mutation
from replica.replication.partition_commands.logged import Logged, wait_until_done
from replica.replication.state.replicated import TableState

_PEER_SECONDS = 3.0
_STRUCTURE_SECONDS = 30.0


@dataclass(frozen=True, slots=True)
class Assigned:
    """An ALTER in the log. `mutation` is the id of its mutation, or empty."""

    version: int
    entry: Logged
    mutation: str


async def assign_alter(state: TableState, plan: AlterPlan) -> Assigned:
    """Write the shared metadata, the log entry and the mutation in one multi.

    Raises CannotAssignAlter, TableIsReadOnly, BadArguments, and KeeperException, which says if the ALTER may exist.
    """
    session = state.writable_session()
    if state.wrong_metadata_version is not None:
        raise CannotAssignAlter(
            f"Metadata on replica is not up to date with common metadata in Zookeeper: {state.znodes.name} started "
            f"with {state.wrong_metadata_version} in its metadata_version znode, but its definition has version "
            f"{state.definition.metadata_version}. Nothing was changed. Retry; if it persists, see `chsim check`"
        )
    try:
        while (assigned := await _attempt(state, session, plan)) is None:
            pass
    except RequestTooLarge as problem:
        raise KeeperException(
            f"The table definition is too large: {problem}. Nothing was changed. Use fewer columns"
        ) from None
    except CoordinationError as problem:
        raise KeeperException(f"{state.full_name} was not altered: {problem}. Try again") from problem
    return assigned


async def _attempt(state: TableState, session: ServerSession, plan: AlterPlan) -> Assigned | None:
    """Return None if another mutation was created meanwhile."""
    table, structure, version = state.znodes.table, plan.structure, plan.definition.metadata_version
    entry = LogEntry(
        type=EntryType.ALTER_METADATA,
        create_time=int(state.now()),
        source_replica=state.znodes.name,
        alter_version=version,
        alter_metadata=AlterMetadata(bool(plan.mutation), structure.columns_text, structure.metadata_text),
    )
    operations: list[Operation] = [
        Set(table.metadata, structure.metadata_text.encode(), version - 1),
        Set(table.columns, structure.columns_text.encode()),
        Create(f"{table.log}/log-", entry.to_text().encode(), sequential=True),
    ]
    if plan.vacated:
        operations += await record_column_ids(session, table, structure.schema)
    async with AsyncExitStack() as stack:
        if plan.mutation:
            adding = mutation_operations(state, session, ", ".join(plan.mutation), plan.partitions, version)
            operations += await stack.enter_async_context(adding)
        if plan.vacated:
            await load_mutations(state, session)
            await check_pending_mutations(state, plan)
        try:
            results = await commit_with_table(session, operations, {state.name: plan.definition})
        except MultiFailed as failure:
            if not isinstance(failure.error, BadVersion):
                raise failure.error from failure
            if failure.index:
                return None
            raise CannotAssignAlter(
                f"Metadata on replica is not up to date with common metadata in Zookeeper: {state.znodes.name} is at "
                f"version {version - 1} and has not executed a previous ALTER. Nothing was changed. You can retry; "
                "if it persists, see system.replication_queue and system.mutations"
            ) from None
        except SessionLost as lost:
            raise KeeperException(
                f"Unknown status of the ALTER of {state.full_name}: {lost}. It can take effect until that session "
                "expires. Before repeating it, run SYSTEM SYNC REPLICA and look at SHOW CREATE TABLE"
            ) from lost
    return Assigned(version, Logged.made(entry, results[2]), mutation_id(results[-1]) if plan.mutation else "")


async def wait_for_alter(state: TableState, assigned: Assigned, command: AlterTable) -> None:
    """Wait as `alter_sync` says. Raises Unfinished, KeeperException and TimeoutExceeded; the ALTER continues then."""
    try:
        if command.alter_sync:
            await _wait_for_earlier_alters(state, assigned.version)
        await wait_until_done(state, [assigned.entry], command.alter_sync, command.inactive_timeout)
        if assigned.mutation:
            await wait_for_mutation(state, assigned.mutation, command.alter_sync)
        if command.wait_for_peers and command.alter_sync:
            await _wait_for_peers(state, assigned.entry)
    except CoordinationError as problem:
        raise KeeperException(
            f"The ALTER is in the log and will be executed, but waiting for it failed: {problem}"
        ) from None


async def wait_for_current_structure(state: TableState) -> None:
    """Wait until this replica has executed the ALTERs in its log. Raises CannotAssignAlter and CoordinationError."""
    version = (await state.writable_session().get(state.znodes.table.metadata))[1].version
    if state.definition.metadata_version < version:
        await state.reach_wait()
        try:
            async with asyncio.timeout(_STRUCTURE_SECONDS):
                await state.wait_for_progress(lambda: state.definition.metadata_version >= version)
        except TimeoutError:
            raise CannotAssignAlter(
                f"{state.znodes.name} has not executed a previous ALTER of {state.full_name}. Nothing was changed. "
                "You can retry; if it persists, see system.replication_queue"
            ) from None


async def _wait_for_earlier_alters(state: TableState, version: int) -> None:
    """Report a failing mutation that blocks this ALTER, instead of timing out."""
    for mutation in state.mutations.unfinished():
        if 0 <= mutation.entry.alter_version < version:
            try:
                await wait_for_mutation(state, mutation.id, 1)
            except Unfinished as problem:
                if state.mutations.get(mutation.id) is not None:
                    raise Unfinished(f"The ALTER is in the log, behind an earlier one. {problem.message}") from None


async def _wait_for_peers(state: TableState, entry: Logged) -> None:
    """Give the active replicas a moment to execute the entry."""
    with suppress(TimeoutError, CoordinationError, KeeperException):
        async with asyncio.timeout(_PEER_SECONDS):
            await wait_until_done(state, [entry], alter_sync=3)
