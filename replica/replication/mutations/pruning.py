"""Find the partitions that a mutation cannot change, so that their parts are not rewritten.

ClickHouse 26.11: the setting `optimize_mutations_with_partition_pruning`.
"""

from __future__ import annotations

from functools import partial

from replica.api.commands import Mutate
from replica.api.errors import ClickHouseError
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.sql_engine.syntax import parse_expressions
from replica.replication.mutations.commands import PRUNING, MutationCommand, parse_commands
from replica.replication.state.partition_pruning import can_prune, pruned_partitions
from replica.replication.state.stored_table import StoredTable


async def unaffected_partitions(table: StoredTable, statement: Mutate, text: str) -> frozenset[str]:
    """Return the ids of the local partitions that none of the commands in `text` can change."""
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
