"""Find what an insert lacks so that the server deduplicates its retry. Each step is a sentence of a remedy."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import History
from replica.api.commands import DeduplicateInsert, DeduplicateInsertSelect, RowSource
from replica.api.fault_points import Point
from replica.protocol.plurals import listed

OWN_TOKEN = (
    "Give each batch its own insert_deduplication_token, such as its source and offsets. Retries and restarts must "
    "resend the same batch and token."
)
TOKEN_AFTER_DELETE = (
    "Give each batch its own insert_deduplication_token that is new after every DELETE, such as a UUID. Keep it only "
    "while that insert alone is retried."
)
_COPY_WITHOUT_ID = (
    "Fill each table that keeps copies with REPLACE PARTITION. Neither ORDER BY ALL nor a token reliably stops a "
    "repeated INSERT … SELECT from a table."
)
_NAMED_TABLES = 2


def token_step(seen: Observation, *tables: str) -> str:
    """Return the sentence that says how to choose a token for inserts into these tables.

    A token from the input would make ClickHouse drop the rows that the program deletes and inserts again.
    """
    inserts = [attempt for attempt in seen.attempts if attempt.table in tables]
    reached = {*tables, *seen.tables_written(inserts)}
    earlier = seen.history.statements[: max((attempt.statement for attempt in inserts), default=0)]
    has_deleted = any(statement.deletes_from(table) for statement in earlier for table in reached)
    return TOKEN_AFTER_DELETE if has_deleted else OWN_TOKEN


def deduplication_steps(seen: Observation, attempt: Attempt) -> list[str]:
    """Return the changes of tables and settings after which every table that the insert reaches keeps its id."""
    if attempt.is_buffered:
        return ["Collect rows in the program, and insert directly into a table that deduplicates, not into Buffer."]
    settings = list(_settings(seen, attempt))
    is_unordered = attempt.options.row_source is RowSource.UNSTABLE_SELECT
    is_allowed = not settings and (not is_unordered or bool(attempt.token))
    steps = list(_table_steps(seen, attempt, is_allowed=is_allowed))
    if settings:
        steps.append(f"Insert with {listed(settings, most=len(settings))}.")
    if is_unordered and not attempt.token:
        is_copy = any(sent.reads and attempt in sent.attempts for sent in seen.history.statements)
        steps.append(_COPY_WITHOUT_ID if is_copy else "End the SELECT with ORDER BY ALL.")
    return steps


def _settings(seen: Observation, attempt: Attempt) -> Iterator[str]:
    """Yield the settings that the insert must change to get a block id in every table."""
    options = attempt.options
    has_older_settings = options.deduplicate_insert is DeduplicateInsert.BACKWARD_COMPATIBLE_CHOICE
    if options.row_source is not RowSource.DATA:
        if options.deduplicate_insert_select is DeduplicateInsertSelect.DISABLE:
            yield "deduplicate_insert_select = 'enable_when_possible'"
    elif options.async_insert:
        if _must_be_synchronous(seen, attempt, has_older_settings=has_older_settings):
            yield "async_insert = 0"
        elif has_older_settings and not options.async_insert_deduplicate:
            yield "async_insert_deduplicate = 1"
    if options.deduplicate_insert is DeduplicateInsert.DISABLE:
        yield "deduplicate_insert = 'enable'"
    if has_older_settings and not options.insert_deduplicate:
        yield "insert_deduplicate = 1"
    if _has_views(attempt) and not options.deduplicate_blocks_in_dependent_materialized_views:
        yield "deduplicate_blocks_in_dependent_materialized_views = 1"


def _must_be_synchronous(seen: Observation, attempt: Attempt, *, has_older_settings: bool) -> bool:
    """Return True if no setting gives this asynchronous insert an id of its own."""
    # Earlier ClickHouse releases have ids for single asynchronous inserts only in a replicated table without views.
    is_direct = is_replicated(seen, attempt, attempt.table) and not (_has_views(attempt) or attempt.routes)
    if not is_direct and (has_older_settings or attempt.is_flushed_as_one):
        return True
    is_requested = attempt.options.async_insert_deduplicate and attempt.options.insert_deduplicate
    if is_requested and attempt.is_flushed_as_one:
        return True
    has_company = seen.conditions.statements.is_concurrent or attempt.is_unconfirmed or len(attempt.flushed_with) > 1
    return bool(attempt.routes) and has_company  # a Distributed table passes on a whole flush as one block


def _has_views(attempt: Attempt) -> bool:
    return any(block.outcome and block.outcome.views for block in (attempt, *attempt.delivered))


def _table_steps(seen: Observation, attempt: Attempt, *, is_allowed: bool) -> Iterator[str]:
    """Unless the insert `is_allowed` to have ids, a part without one says nothing of a window: assume the default."""
    stored = [(seen.tables.shown(name), part) for name, part in attempt.stored()]
    without_ids = {name for name, part in stored if not part.block_id}
    local = {name for name, _ in stored if not is_replicated(seen, attempt, name)}
    if local and seen.can_change_servers:
        yield f"Give {_named(local)} {replicated_engine(seen)}."
    elif names := local & without_ids:
        window = "non_replicated_deduplication_window = 1000"
        if any(block.times_at(Point.AFTER_COMMIT) for block in (attempt, *attempt.delivered)) or attempt.routes:
            yield f"Set {window} on {_named(names)}."
        else:
            yield f"Give {_named(names)} the engine MergeTree with {window}."
    if is_allowed and (names := without_ids - local):
        yield f"Set replicated_deduplication_window = 1000 on {_named(names)}."


def is_replicated(seen: Observation, attempt: Attempt, table: str) -> bool:
    """Return True if a table that the insert reaches is replicated.

    If the program has dropped it since, the ZooKeeper paths of the insert decide.
    """
    contents = seen.tables.contents.get(table)
    return "" not in contents.copies if contents else bool(attempt.paths)


def replicated_engine(seen: Observation) -> str:
    return "the engine MergeTree" if seen.is_cloud else "a replicated engine"


def _named(tables: set[str]) -> str:
    return listed(sorted(tables)) if len(tables) <= _NAMED_TABLES else f"{min(tables)} and the insert's other tables"


def ends_deduplicated_copy(clean: History, attempt: Attempt) -> bool:
    """Return True for the last block of an INSERT … SELECT from a table, if only its id can stop a retry."""
    statement, source = clean.statement_of(attempt), attempt.options.row_source
    has_id = source is RowSource.STABLE_SELECT or (source is RowSource.UNSTABLE_SELECT and bool(attempt.token))
    return has_id and statement.is_insert and bool(statement.reads) and attempt is statement.attempts[-1]
