"""Insert one block: validate it, split it by partition, hash it once, then write and commit each part.

ClickHouse: ReplicatedMergeTreeSink.cpp and MergeTreeSink.cpp, `consume`. A block is not atomic across partitions: its
parts are committed in order, and the first failure skips the rest. Deduplication makes a retry safe.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial

import pyarrow as pa

from coordinator.primitives.brief import BRIEF_BYTES, brief_if
from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus, PartOutcome, ViewOutcome
from replica.api.errors import (
    ClickHouseError,
    InsertWasDeduplicated,
    NotImplementedInModel,
    QueryWasCancelled,
    TimeoutExceeded,
    TooManyParts,
    UnknownStatusOfInsert,
)
from replica.api.fault_points import ConnectionDropped, Point
from replica.dedup.chunk_number import chunk_number
from replica.dedup.info import DeduplicationInfo
from replica.dedup.tokens import SourceToken, ViewStep
from replica.definition.expression.constraints import rows_to_store
from replica.definition.expression.engine_evaluator import Lookups
from replica.definition.expression.settings import Settings
from replica.definition.metadata.table_structure import TableStructure
from replica.replication.insert.batch_outcomes import shares_of
from replica.replication.insert.dependents import DIRECT, Dependent, Route, Sharded
from replica.replication.insert.piece import Piece, Recipe, data_files_hash, pieces_of
from replica.replication.insert.piece_commit import PieceCommit
from replica.replication.insert.table_kinds import begin_quorum, commit_of
from replica.replication.insert.view_pieces import Produced, view_pieces, view_rows
from replica.replication.quorum.insert_quorum import InsertQuorum
from replica.replication.state.memory import MemoryTable
from replica.replication.state.stored_table import StoredTable
from replica.schema import conform
from replica.schema.sizes import completed_bytes
from replica.storage.parts.file_names import INSERT_PREFIX
from replica.storage.parts.part_store import TemporaryPart
from replica.storage.runtime.environment import PartCodec
from replica.storage.runtime.insert_memory import BLOCK_COPIES, require_memory
from replica.storage.telemetry.part_log import PartEventType, error_code
from replica.storage.telemetry.profile_events import ProfileEvent

_BRIEF_ROWS = 16  # each may become a part
# The first three end the whole query. The last is a limit of the model, which must not look like a failing view.
_NEVER_IGNORED = (ConnectionDropped, QueryWasCancelled, TimeoutExceeded, NotImplementedInModel)
_MAY_BE_MISSING = (InsertStatus.NOT_STORED, InsertStatus.UNKNOWN)


@dataclass(frozen=True, slots=True)
class PreparedBlock:
    """A block as unnamed parts. `computations` counts the data hashes that were computed for their ids."""

    info: DeduplicationInfo
    pieces: tuple[Piece, ...]
    computations: int
    stored: pa.Table  # the rows with their defaults


async def insert_block(
    table: StoredTable,
    options: InsertOptions,
    source_number: int,
    block: pa.Table,
    route: Route = DIRECT,
) -> BlockOutcome:
    """Insert block `source_number` (from 0) of an INSERT, and push it to the materialized views.

    Before anything is written, raises TooManyParts, DeduplicationIsNotPossible, ClickHouseError for invalid settings
    or data, and with a quorum TooFewLiveReplicas or UnsatisfiedQuorumForPreviousWrite. Later errors are reported in
    the outcome, per partition.
    """
    token = SourceToken(
        block.num_rows, options.insert_deduplication_token, source_number, chunk_number=chunk_number(block)
    )
    return await insert_tokens(table, options, [token], block, route)


async def insert_tokens(
    table: StoredTable,
    options: InsertOptions,
    tokens: Sequence[SourceToken],
    block: pa.Table,
    route: Route = DIRECT,
    *,
    is_async: bool = False,
) -> BlockOutcome:
    """Insert a block that combines several inserts. `tokens` has one token per insert, in the order of their rows.

    Raises like `insert_block`.
    """
    structure = route.structure or table.structure  # the whole block uses one schema, even if an ALTER intervenes
    tokens = [replace(token, source_id=route.source_id) for token in tokens]
    source_number = max(token.source_number for token in tokens)
    if source_number == 0:
        refuse_too_many_parts(table)
        if not options.ignores_view_errors:
            for target in route.stored_targets:
                refuse_too_many_parts(target)
    started = table.now()
    deduplication = table.deduplication(options, is_async=is_async)
    quorum = await begin_quorum(table, options, is_async=is_async)
    environment = table.environment
    job = partial(
        prepare_block,
        structure,
        environment.codec,
        tokens,
        block,
        deduplication.enabled,
        is_async=is_async,
        max_partitions=options.max_partitions_per_insert_block,
        optimize=options.optimize_on_insert,
        memory_mib=table.server.settings.max_insert_memory_mib,
        settings=options.view_settings,
        lookups=route.lookups,
    )
    is_small = block.num_rows <= _BRIEF_ROWS and block.get_total_buffer_size() <= BRIEF_BYTES and not route.lookups
    prepared = await environment.workers.run("prepare insert", brief_if(is_small, job))
    environment.fault_points.received(table.full_name, prepared.stored)
    if prepared.computations:
        table.server.events.add(ProfileEvent.DUPLICATION_DATA_HASH_COMPUTATIONS, prepared.computations)
    storing = _store(table, prepared.pieces, started, quorum, options)
    parts = await table.requests.run_to_its_end(storing)
    outcome = BlockOutcome(source_number, block.num_rows, parts, str(deduplication), prepared.computations)
    if is_async and block.num_rows:
        split = partial(
            shares_of,
            prepared.info,
            structure,
            parts,
            deduplicated=deduplication.enabled,
            stored=prepared.stored,
        )
        outcome = replace(outcome, inserts=await environment.workers.run("tell inserts apart", split))
    if not (route.dependents and block.num_rows):
        return outcome
    return await push_to_views(outcome, route.dependents, prepared.info, prepared.stored, options)


def refuse_too_many_parts(table: StoredTable) -> None:
    """Reject a new INSERT while a partition has `parts_to_throw_insert` parts. A running INSERT continues."""
    limit = table.structure.settings.parts_to_throw_insert
    count, partition_id = table.store.most_active_parts()
    if limit and count >= limit and table.merges_in_background:
        raise TooManyParts(
            f"Too many parts ({count} in partition {partition_id}) in table {table.full_name}: merges are slower "
            f"than inserts. Insert larger blocks, wait, or raise parts_to_throw_insert ({limit})"
        )


def prepare_block(
    structure: TableStructure,
    codec: PartCodec,
    tokens: Sequence[SourceToken],
    block: pa.Table,
    deduplicated: bool,
    *,
    is_async: bool = False,
    max_partitions: int = 0,
    optimize: bool = True,
    memory_mib: float = math.inf,
    settings: Settings = (),
    lookups: Lookups | None = None,
) -> PreparedBlock:
    """Return the block's unnamed parts, one per partition. A pure worker job.

    Raises MemoryLimitExceeded if the block, with its defaults, needs more than `memory_mib`.
    """
    require_memory(BLOCK_COPIES * completed_bytes(block, structure.schema), memory_mib)
    listed = conform(block, structure.schema)
    version = structure.settings.insert_deduplication_version
    info = DeduplicationInfo(listed, structure.schema, tokens, version, is_async=is_async)
    stored = rows_to_store(listed, structure.schema, settings, lookups)
    if stored.num_columns > listed.num_columns:
        require_memory(BLOCK_COPIES * stored.nbytes, memory_mib)
    recipe = Recipe.of_table(structure, codec, optimize=optimize, settings=settings)
    pieces = (
        pieces_of(recipe, info, deduplicated=deduplicated, max_partitions=max_partitions, rows=stored)
        if listed.num_rows
        else []
    )
    info.source_parts = sorted(data_files_hash(piece.image) for piece in pieces)
    return PreparedBlock(info, tuple(pieces), info.computations, stored)


# --- materialized views --------------------------------------------------------------------------------------


async def push_to_views(
    outcome: BlockOutcome,
    dependents: Sequence[Dependent],
    source: DeduplicationInfo,
    stored: pa.Table,
    options: InsertOptions,
) -> BlockOutcome:
    """Push a block to its table's materialized views, and return `outcome` with their outcomes added.

    Each target deduplicates by its own ids, even if the block was a duplicate upstream, so a retry completes the
    views that a failure skipped. The first failure skips all later views. With `materialized_views_ignore_errors`,
    a failed view skips only those that read from its target, and does not fail the insert.
    """
    views, shards = list(outcome.views), outcome.shards
    produced, ignores_errors = Produced(stored), options.ignores_view_errors
    ends: set[tuple[str, ...]] = {()} if _may_be_missing(outcome.parts) else set()
    computations = outcome.data_hash_computations
    for dependent in dependents:
        behind: list[ViewOutcome] = []
        if dependent.views[:-1] in ends:
            error = "skipped because the upstream table may not have the rows"
            view = ViewOutcome(dependent.views, dependent.state.full_name, error=error)
        elif ends and not ignores_errors:
            error = "skipped because an earlier view failed"
            view = ViewOutcome(dependent.views, dependent.state.full_name, error=error)
        elif isinstance(dependent.state, Sharded):
            view, onward = await _push_to_shards(dependent.state, dependent, produced, outcome.source_number, options)
            behind = [replace(each, views=(*view.views, *each.views)) for each in onward.views]
            shards += tuple(each for each in onward.shards if not (ignores_errors and each.status in _MAY_BE_MISSING))
        elif isinstance(dependent.state, MemoryTable):
            view = await _push_to_memory(dependent.state, dependent, produced, options)
        elif refused := await _begin_push(dependent.state, dependent, outcome.source_number, options):
            view = refused
        else:
            version = dependent.state.structure.settings.insert_deduplication_version
            steps = tuple(ViewStep(passage.view_id or passage.view) for passage in dependent.passages)
            info = source.passed(steps, version)
            view = await _push(dependent.state, dependent, info, produced, options)
            computations += info.computations
        if view.error or _may_be_missing(view.parts):
            ends.add(dependent.views)
            view = replace(view, is_ignored=ignores_errors and not _has_ended_query(view))
        views += (view, *behind)
    return replace(outcome, views=tuple(views), data_hash_computations=computations, shards=shards)


def _may_be_missing(parts: Sequence[PartOutcome]) -> bool:
    return any(part.status in _MAY_BE_MISSING for part in parts)


def _has_ended_query(view: ViewOutcome) -> bool:
    return any(part.error_code in (QueryWasCancelled.code, TimeoutExceeded.code) for part in view.parts)


def _failed(view: ViewOutcome, problem: ClickHouseError, options: InsertOptions) -> ViewOutcome:
    """Return the outcome with this error. Raise the error if the insert would wrongly ignore it."""
    if options.ignores_view_errors and isinstance(problem, _NEVER_IGNORED):
        raise problem
    return replace(view, error=f"{problem.message} ({problem.name})", error_code=problem.code)


async def _begin_push(
    table: StoredTable, dependent: Dependent, source_number: int, options: InsertOptions
) -> ViewOutcome | None:
    """Return an outcome if the target refuses the block and the insert ignores that. Otherwise raise."""
    try:
        await table.environment.fault_points.reach(Point.BETWEEN_TABLE_AND_VIEW, table.full_name)
        if source_number == 0 and options.ignores_view_errors:  # other inserts have checked this before any write
            refuse_too_many_parts(table)
    except ClickHouseError as problem:
        if not options.ignores_view_errors:
            raise
        return _failed(ViewOutcome(dependent.views, table.full_name), problem, options)
    return None


async def _push_to_shards(
    table: Sharded, dependent: Dependent, produced: Produced, source_number: int, options: InsertOptions
) -> tuple[ViewOutcome, BlockOutcome]:
    """The shards get a new INSERT, so its ids do not name the view."""
    view = ViewOutcome(dependent.views, table.full_name)
    try:
        rows = await table.workers.run("prepare insert", partial(view_rows, dependent, produced))
        onward = await table.insert(source_number, rows)
    except ClickHouseError as problem:
        return _failed(view, problem, options), BlockOutcome(source_number, 0, ())
    return replace(view, parts=onward.parts, deduplication=onward.deduplication), onward


async def _push_to_memory(
    table: MemoryTable, dependent: Dependent, produced: Produced, options: InsertOptions
) -> ViewOutcome:
    outcome = ViewOutcome(dependent.views, table.full_name, deduplication=str(table.deduplication))
    try:
        rows = await table.workers.run("prepare insert", partial(view_rows, dependent, produced))
        parts = await table.append(rows, dependent.passages[-1].target_schema, options)
    except ClickHouseError as problem:
        return _failed(outcome, problem, options)
    return replace(outcome, parts=parts)


async def _push(
    table: StoredTable, dependent: Dependent, info: DeduplicationInfo, produced: Produced, options: InsertOptions
) -> ViewOutcome:
    deduplication = table.deduplication(options, is_async=info.is_async).in_view(options)
    started = table.now()
    job = partial(
        view_pieces,
        dependent,
        info,
        produced,
        dependent.structure or table.structure,
        table.environment.codec,
        deduplicated=deduplication.enabled,
        max_partitions=options.max_partitions_per_insert_block,
        optimize=options.optimize_on_insert,
        memory_mib=table.server.settings.max_insert_memory_mib,
    )
    try:
        with table.requests.insert():
            quorum = await begin_quorum(table, options, is_async=info.is_async)
            pieces = await table.environment.workers.run("prepare insert", job)
            table.environment.fault_points.received(table.full_name, produced.rows[dependent.views])
            parts = await table.requests.run_to_its_end(_store(table, pieces, started, quorum, options))
    except ClickHouseError as problem:
        return _failed(ViewOutcome(dependent.views, table.full_name, (), str(deduplication)), problem, options)
    return ViewOutcome(dependent.views, table.full_name, parts, str(deduplication))


# --- storing ---------------------------------------------------------------------------------------------------


async def _store(
    table: StoredTable, pieces: Sequence[Piece], started: float, quorum: InsertQuorum | None, options: InsertOptions
) -> tuple[PartOutcome, ...]:
    """Write all pieces as temporary parts, then commit them in order."""
    try:
        written = await _write(table, pieces)
    except OSError as problem:
        error = f"the block could not be written: {problem}"
        return tuple(_not_stored(piece, error, error_code(problem)) for piece in pieces)
    outcomes: list[PartOutcome] = []
    commits = [commit_of(table, piece, temporary, quorum, options) for piece, temporary in written]
    for (piece, temporary), commit in zip(written, commits, strict=True):
        if _may_be_missing(outcomes):
            await table.store.discard(temporary)
            code = outcomes[-1].error_code or UnknownStatusOfInsert.code
            outcomes.append(_not_stored(piece, "skipped because an earlier partition of the same block failed", code))
        elif not piece.image.rows:  # the rows cancelled each other: ClickHouse writes neither a part nor an id
            await table.store.discard(temporary)
            outcomes.append(
                PartOutcome(piece.partition_id, InsertStatus.STORED, piece.rows, removed_rows=piece.removed_rows)
            )
        else:
            if outcomes:
                try:
                    await table.environment.fault_points.reach(Point.BETWEEN_PARTITIONS, table.full_name)
                except ClickHouseError:
                    for _, uncommitted in written[len(outcomes) :]:
                        await table.store.discard(uncommitted)
                    raise
            outcomes.append(await commit.run())
            record_in_part_log(table, commit, outcomes[-1], started)
    return tuple(outcomes)


async def _write(table: StoredTable, pieces: Sequence[Piece]) -> list[tuple[Piece, TemporaryPart]]:
    """Write all pieces or none. Raises OSError after deleting the parts already written."""
    written: list[tuple[Piece, TemporaryPart]] = []
    try:
        for each in pieces:
            piece = replace(each, image=each.image.with_uuid(table.new_part_uuid()))
            written.append((piece, await table.store.write_temporary(INSERT_PREFIX, piece.image)))
            if piece.sample is not None:
                table.partition_samples[piece.partition_id] = piece.sample
    except OSError:
        for _, temporary in written:
            await table.store.discard(temporary)
        raise
    return written


def _not_stored(piece: Piece, error: str, code: int) -> PartOutcome:
    return PartOutcome(piece.partition_id, InsertStatus.NOT_STORED, piece.rows, error=error, error_code=code)


def record_in_part_log(table: StoredTable, commit: PieceCommit, outcome: PartOutcome, started: float) -> None:
    """Record the outcome in the part log."""
    piece = commit.piece
    error, exception = {
        InsertStatus.STORED: (0, ""),
        InsertStatus.DUPLICATE: (InsertWasDeduplicated.code, f"Its rows are already in part {outcome.part_name}"),
        InsertStatus.NOT_STORED: (commit.error_code, outcome.error),
        InsertStatus.UNKNOWN: (outcome.error_code or UnknownStatusOfInsert.code, outcome.error),
    }[outcome.status]
    table.part_log.add(
        PartEventType.NEW_PART,
        outcome.part_name,
        piece.partition_id,
        started=started,
        rows=piece.image.rows,
        size_in_bytes=piece.image.size,
        deduplication_block_ids=piece.block_ids,
        error=error,
        exception=exception,
    )
