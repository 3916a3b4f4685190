"""An insert into a Memory or Null table. The targets of its views still deduplicate by the inserted block."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pyarrow as pa

from replica.api.commands import BlockOutcome, InsertOptions
from replica.api.commands.inserts import accepted
from replica.dedup.info import DeduplicationInfo
from replica.dedup.tokens import SourceToken
from replica.definition.expression.constraints import rows_to_store
from replica.replication.insert.dependents import Route
from replica.replication.insert.sink import push_to_views, refuse_too_many_parts
from replica.replication.state.memory import MemoryTable
from replica.schema import TableSchema, conform
from replica.storage.runtime.environment import Workers


async def insert_into_memory(
    table: MemoryTable,
    options: InsertOptions,
    tokens: Sequence[SourceToken],
    block: pa.Table,
    route: Route,
    *,
    is_async: bool,
) -> BlockOutcome:
    """Insert a block and push it to the views. Raises ClickHouseError before anything is written."""
    schema = table.schema
    source_number = max(token.source_number for token in tokens)
    info, stored = await prepare_for_views(schema, table.workers, options, tokens, block, route, is_async=is_async)
    shares = tuple(accepted(token.rows) for token in tokens) if is_async else ()
    outcome = BlockOutcome(
        source_number,
        block.num_rows,
        await table.append(stored, schema, options),
        str(table.deduplication),
        inserts=shares,
    )
    return await push_to_views(outcome, route.dependents, info, stored, options) if block.num_rows else outcome


async def prepare_for_views(
    schema: TableSchema,
    workers: Workers,
    options: InsertOptions,
    tokens: Sequence[SourceToken],
    block: pa.Table,
    route: Route,
    *,
    is_async: bool,
) -> tuple[DeduplicationInfo, pa.Table]:
    """Check the views' targets, and return the ids and the complete rows of a block that makes no parts itself."""
    tokens = [replace(token, source_id=route.source_id) for token in tokens]
    source_number = max(token.source_number for token in tokens)
    for target in route.stored_targets:
        target.deduplication(options, is_async=is_async)  # raises if the settings cannot be met
        if source_number == 0 and not options.ignores_view_errors:
            refuse_too_many_parts(target)
    has_legacy = any(each.structure.settings.insert_deduplication_version.has_legacy for each in route.stored_targets)

    def prepare() -> tuple[DeduplicationInfo, pa.Table]:
        info = DeduplicationInfo(conform(block, schema), schema, tokens, is_async=is_async)
        if has_legacy and not tokens[0].by_user:
            info.source_parts = [info.data_hash(0)]  # legacy ids hash the source's parts, and there are none
        return info, rows_to_store(info.block, schema, options.view_settings, route.lookups)

    return await workers.run("prepare insert", prepare)
