"""An ALTER that needs no log entry: of a non-replicated table, or of comments and settings only.

ClickHouse: StorageMergeTree.cpp, `alter`.
"""

from __future__ import annotations

from functools import partial

from replica.replication.alter.pending_mutations import check_pending_mutations
from replica.replication.alter.plan import AlterPlan
from replica.replication.keeper.metadata_transaction import commit_metadata
from replica.replication.mutations.non_replicated import create_local_mutation
from replica.replication.state.non_replicated import PlainState
from replica.replication.state.stored_table import StoredTable


async def alter_locally(table: StoredTable, plan: AlterPlan) -> str:
    """Return the id of the mutation, or "". The caller holds `ddl_lock`. Raises BadArguments and OSError."""
    await check_pending_mutations(table, plan)
    table.server.table_settings(plan.definition)  # they may conflict with the configuration
    await commit_metadata({table.name: plan.definition})
    commit = partial(table.redefine, plan.definition, plan.structure)
    mutation = ""
    if plan.mutation and isinstance(table, PlainState):
        version = plan.definition.metadata_version
        mutation = await create_local_mutation(table, ", ".join(plan.mutation), version, commit)
    else:
        await commit()
    if isinstance(table, PlainState):
        await table.resize_log()
    return mutation
