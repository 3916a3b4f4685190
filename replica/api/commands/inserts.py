"""The settings of an INSERT and the outcome of each inserted block."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from replica.api.errors import ClickHouseError, UnknownStatusOfInsert, error_class, error_with_code


class DeduplicateInsert(StrEnum):
    """Values of the setting `deduplicate_insert`."""

    ENABLE = "enable"
    DISABLE = "disable"
    BACKWARD_COMPATIBLE_CHOICE = "backward_compatible_choice"


class DeduplicateInsertSelect(StrEnum):
    """Values of the setting `deduplicate_insert_select`."""

    ENABLE_WHEN_POSSIBLE = "enable_when_possible"
    FORCE_ENABLE = "force_enable"
    DISABLE = "disable"
    ENABLE_EVEN_FOR_BAD_QUERIES = "enable_even_for_bad_queries"


class RowSource(StrEnum):
    """Where the rows of an INSERT come from; a stable SELECT gives the same rows in the same order again."""

    DATA = "data"
    STABLE_SELECT = "stable SELECT"
    UNSTABLE_SELECT = "unstable SELECT"


@dataclass(frozen=True, slots=True)
class InsertOptions:
    """The settings of one INSERT statement, under ClickHouse's names; `row_source` is none of them.

    `insert_quorum` is the text of a number or `auto`, `insert_quorum_timeout` in milliseconds,
    `wait_for_async_insert_timeout` in seconds, `async_insert_max_data_size` in bytes of the rows in memory; the
    rates say by what share of itself the time grows or shrinks;
    `select_sequential_consistency` is for the SELECT that the rows come from.
    """

    insert_deduplication_token: str = ""
    insert_deduplicate: bool = True
    deduplicate_insert: DeduplicateInsert = DeduplicateInsert.ENABLE
    async_insert_deduplicate: bool = False
    deduplicate_insert_select: DeduplicateInsertSelect = DeduplicateInsertSelect.ENABLE_WHEN_POSSIBLE
    deduplicate_blocks_in_dependent_materialized_views: bool = True
    async_insert: bool = False
    wait_for_async_insert: bool = True
    wait_for_async_insert_timeout: int = 120
    async_insert_max_data_size: int = 10_485_760
    async_insert_max_query_number: int = 450
    async_insert_use_adaptive_busy_timeout: bool = True
    async_insert_busy_timeout_min_ms: int = 50
    async_insert_busy_timeout_max_ms: int = 200
    async_insert_busy_timeout_increase_rate: float = 0.2
    async_insert_busy_timeout_decrease_rate: float = 0.2
    insert_quorum: str = "0"
    insert_quorum_parallel: bool = True
    insert_quorum_timeout: int = 600_000
    select_sequential_consistency: bool = False
    row_source: RowSource = RowSource.DATA
    max_partitions_per_insert_block: int | None = None  # see replica.insert.partition_limit
    insert_keeper_max_retries: int | None = None  # by default, the server setting
    optimize_on_insert: bool = True
    # Names and values for the SELECTs of materialized views. Not in `repr`, which `Shape.shard` hashes.
    view_settings: tuple[tuple[str, str], ...] = field(default=(), repr=False)


class InsertStatus(StrEnum):
    """How one part of an insert ended. A retry of the same block is safe after every one of them.

    QUEUED rows wait for their batch in a server's memory and may never be stored.
    """

    STORED = "stored"
    QUEUED = "queued"
    DUPLICATE = "duplicate"
    NOT_STORED = "not stored"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class PartOutcome:
    """What became of the rows of one partition of one inserted block.

    `part_name` is the part that was made, or for a duplicate the part that held the rows when they were inserted.
    `block_id` is the deduplication id, "" when there was none; of several they are joined by commas. `error` says
    why, for NOT_STORED and UNKNOWN. `known_ids` were there already, each with the part that had its rows.

    Of the `rows`, `removed_rows` were not stored because they are there already: in the parts `duplicate_of`, since
    `duplicate_since` (seconds since 1970, when the earliest of their ids was made; 0 if unknown), or twice in this
    very block. `rewrites` counts how often the part was rewritten without them.
    """

    partition_id: str
    status: InsertStatus
    rows: int
    part_name: str = ""
    block_id: str = ""
    error: str = ""
    known_ids: Mapping[str, str] = field(default_factory=dict)
    removed_rows: int = 0
    rewrites: int = 0
    duplicate_of: str = ""
    duplicate_since: float = 0.0
    warning: str = ""
    error_code: int = 0  # ClickHouse's code of `error`; 0 with UNKNOWN stands for UNKNOWN_STATUS_OF_INSERT


@dataclass(frozen=True, slots=True)
class ViewOutcome:
    """What became of the rows that one block gave to the target of a view.

    `views` are those on the way, the one that writes last; `table` is where it writes. With an `error` its SELECT
    failed, or it was not tried.
    """

    views: tuple[str, ...]
    table: str
    parts: tuple[PartOutcome, ...] = ()
    deduplication: str = ""
    error: str = ""
    error_code: int = 0  # if not 0, `error` ends with the code's name in parentheses


@dataclass(frozen=True, slots=True)
class BlockOutcome:
    """What became of one inserted block: one entry a partition, in order of first appearance.

    `deduplication` says in one line whether the block was to be deduplicated and which setting decided that;
    `data_hash_computations` how often data were hashed for it. `views` are the tables that it reached through
    materialized views. `inserts` has the `parts` of each insert in a batch.
    """

    source_number: int
    rows: int
    parts: tuple[PartOutcome, ...]
    deduplication: str = ""
    data_hash_computations: int = 0
    views: tuple[ViewOutcome, ...] = ()
    inserts: tuple[tuple[PartOutcome, ...], ...] = ()

    @property
    def status(self) -> InsertStatus:
        """The worst of all parts: unknown, then not stored, queued, then stored; duplicate only if all are."""
        statuses = {part.status for part in (*self.parts, *(part for view in self.views for part in view.parts))}
        if any(view.error for view in self.views):
            statuses.add(InsertStatus.NOT_STORED)
        for status in (InsertStatus.UNKNOWN, InsertStatus.NOT_STORED, InsertStatus.QUEUED, InsertStatus.STORED):
            if status in statuses:
                return status
        return InsertStatus.DUPLICATE if statuses else InsertStatus.STORED

    def failure(self) -> ClickHouseError | None:
        """Return the error that ClickHouse would report for this block: the table's, else the first view's."""
        if error := _failure(self.parts, ""):
            return error
        for view in self.views:
            if view.error_code:
                message, _, name = view.error.removesuffix(")").rpartition(" (")
                return error_class(view.error_code, name)(message)
            if error := _failure(view.parts, f": while pushing to view {view.views[-1]}"):
                return error
        return next((ClickHouseError(view.error) for view in self.views if view.error), None)


def _failure(parts: tuple[PartOutcome, ...], where: str) -> ClickHouseError | None:
    for part in parts:
        if part.status is InsertStatus.UNKNOWN:
            return error_with_code(part.error_code or UnknownStatusOfInsert.code, part.error + where)
        if part.status is InsertStatus.NOT_STORED:
            return error_with_code(part.error_code, part.error + where)
    return None


def accepted(rows: int) -> tuple[PartOutcome, ...]:
    """Return the outcome of rows that went into a table without parts."""
    return (PartOutcome("all", InsertStatus.STORED, rows),) if rows else ()
