"""Run a mutation statement or KILL MUTATION on a table with parts."""

from __future__ import annotations

from functools import partial

from coordinator.api import CoordinationError
from replica.api.commands import KillMutation, Mutate
from replica.api.errors import Aborted, ClickHouseError, KeeperException, as_clickhouse_error
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.sql_engine.syntax import parse_expressions
from replica.replication.mutations.commands import PRUNING, MutationCommand, parse_commands, unknown_status
from replica.replication.mutations.creation import create_mutation
from replica.replication.mutations.delete_mode import awaited_sync
from replica.replication.mutations.non_replicated import create_local_mutation, remove_local_mutation
from replica.replication.mutations.removal import kill_mutation
from replica.replication.mutations.validation import checked_mutation
from replica.replication.mutations.waiting import wait_for_mutation
from replica.replication.state.non_replicated import PlainState
from replica.replication.state.partition_pruning import can_prune, pruned_partitions
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import StoredTable


async def mutate(table: TableState | PlainState, statement: Mutate) -> str:
    """Validate, record and wait; return the id. Raises ClickHouseError, which says if the mutation may exist."""
    table.check_alterable()
    sync = awaited_sync(table.definition, statement)
    commands, partitions = await checked_mutation(table, statement)

    async def run() -> str:
        if isinstance(table, TableState):
            unaffected = () if partitions else await _unaffected_partitions(table, statement, commands)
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


# --- partition pruning ---------------------------------------------------------------------------------------


async def _unaffected_partitions(table: StoredTable, statement: Mutate, text: str) -> frozenset[str]:
    """Return the ids of the local partitions that none of the commands in `text` can change.

    Their parts are not rewritten. ClickHouse 26.11: the setting `optimize_mutations_with_partition_pruning`.
    """
    structure, run = table.structure, table.environment.workers.run
    key = structure.partition_key
    if not key.columns or statement.settings.get(PRUNING, "1").lower() in ("0", "false"):
        return frozenset()
    commands = await run("parse mutation", partial(parse_commands, text))
    if not await run("parse mutation", lambda: all(_has_bounds(command, structure) for command in commands)):
        return frozenset()
    predicates = [command.predicate for command in commands if not command.partitions]
    pruned = await pruned_partitions(
        table, await run("parse mutation", lambda: list(map(parse_expressions, predicates)))
    )
    try:
        return await run("parse mutation", lambda: pruned.difference(*(each.partition_ids(key) for each in commands)))
    except ClickHouseError:  # not a value of the key: the mutation will report it
        return frozenset()


def _has_bounds(command: MutationCommand, structure: TableStructure) -> bool:
    """Return False if the command may change any partition."""
    if command.partitions:
        return True
    if not command.predicate or command.has_subquery:
        return False
    return can_prune(parse_expressions(command.predicate)[0], structure)
