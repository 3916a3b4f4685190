"""Run a mutation statement or KILL MUTATION on a table with parts."""

from __future__ import annotations

from functools import partial

from coordinator.api import CoordinationError
from replica.api.commands import KillMutation, Mutate
from replica.api.errors import Aborted, KeeperException, as_clickhouse_error
from replica.replication.mutations.commands import parse_commands, unknown_status
from replica.replication.mutations.creation import create_mutation
from replica.replication.mutations.delete_mode import awaited_sync
from replica.replication.mutations.non_replicated import create_local_mutation, remove_local_mutation
from replica.replication.mutations.pruning import unaffected_partitions
from replica.replication.mutations.removal import kill_mutation
from replica.replication.mutations.validation import checked_mutation
from replica.replication.mutations.waiting import wait_for_mutation
from replica.replication.state.non_replicated import PlainState
from replica.replication.state.replicated import TableState


async def mutate(table: TableState | PlainState, statement: Mutate) -> str:
    """Validate, record and wait; return the id. Raises ClickHouseError, which says if the mutation may exist."""
    table.check_alterable()
    sync = awaited_sync(table.definition, statement)
    commands, partitions = await checked_mutation(table, statement)

    async def run() -> str:
        if isinstance(table, TableState):
            unaffected = () if partitions else await unaffected_partitions(table, statement, commands)
            mutation_id = await create_mutation(table, commands, partitions, unaffected)
        else:
            mutation_id = await create_local_mutation(table, commands)
        await wait_for_mutation(table, mutation_id, sync)
        return mutation_id

    try:
        return await table.requests.wait_for(run())
    except Aborted as problem:
        raise Aborted(unknown_status(table.full_name, commands, problem.message)) from problem
    except (CoordinationError, OSError) as problem:
        kind = KeeperException if isinstance(problem, CoordinationError) else type(as_clickhouse_error(problem))
        raise kind(unknown_status(table.full_name, commands, str(problem))) from problem


async def only_clears(table: TableState, statement: Mutate) -> bool:
    """Return whether every command is a CLEAR. Raises SqlSyntaxError."""
    if not statement.commands.lstrip("( ").upper().startswith("CLEAR"):
        return False
    commands = await table.environment.workers.run("parse mutation", partial(parse_commands, statement.commands))
    return all(command.clears for command in commands)


async def kill(table: TableState | PlainState, statement: KillMutation) -> str:
    """Return ClickHouse's `kill_status`. Raises ClickHouseError."""
    name = statement.mutation_id
    removal = kill_mutation(table, name) if isinstance(table, TableState) else remove_local_mutation(table, name)
    try:
        return "waiting" if await table.requests.wait_for(removal) else "finished"
    except (CoordinationError, OSError) as problem:
        kind = KeeperException if isinstance(problem, CoordinationError) else type(as_clickhouse_error(problem))
        raise kind(f"KILL MUTATION {name} of {table.full_name} did not finish: {problem}. Repeat it") from problem
