"""ClickHouse: MergeTreeData.cpp, `checkDropOrRenameCommandDoesntAffectInProgressMutations`."""

from __future__ import annotations

from replica.api.errors import BadArguments
from replica.replication.alter.plan import AlterPlan
from replica.replication.mutations.commands import parse_commands
from replica.replication.state.stored_table import StoredTable


async def check_pending_mutations(table: StoredTable, plan: AlterPlan) -> None:
    """Raise BadArguments if an unfinished mutation names a column that the ALTER drops or renames."""
    pending = [each for each in table.mutations.unfinished() if each.entry.alter_version == -1]

    def check() -> None:
        for mutation in pending:
            for command in parse_commands(mutation.entry.commands):
                named = {*command.identifiers, *dict(command.assignments)}
                if used := plan.vacated & {*named, *(name.rpartition(".")[0] for name in named)}:
                    raise BadArguments(
                        f"Cannot drop or rename column {min(used)} because it's affected by mutation with ID "
                        f"'{mutation.id}' which is not finished yet. Wait for it, or use KILL MUTATION"
                    )

    if pending and plan.vacated:
        await table.environment.workers.run("check mutations", check)
