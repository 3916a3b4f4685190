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
    """The source of an INSERT's rows. A stable SELECT always returns the same rows in the same order."""

    DATA = "data"
    STABLE_SELECT = "stable SELECT"
    UNSTABLE_SELECT = "unstable SELECT"


@dataclass(frozen=True, slots=True)
class InsertOptions:
    """The settings of one INSERT statement, with ClickHouse's names. `row_source` is not a ClickHouse setting.

    `insert_quorum` is a number as text, or `auto`. `insert_quorum_timeout` is in milliseconds,
    `wait_for_async_insert_timeout` in seconds, and `async_insert_max_data_size` in bytes of rows in memory. The rates
    are the fractions by which the busy timeout grows or shrinks. `select_sequential_consistency` applies to the
    SELECT that produces the rows.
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
    max_partitions_per_insert_block: int = 100  # 0 means no limit
    insert_keeper_max_retries: int | None = None  # by default, the server setting
    optimize_on_insert: bool = True
    keeper_map_strict_mode: bool = False
    # Names and values for materialized views, defaults, constraints and Distributed tables. Not in `repr`, which
    # `Shape.shard` hashes.
    view_settings: tuple[tuple[str, str], ...] = ()
    distributed_depth: int = 0  # how many Distributed tables have passed the rows on
    # Joins the blocks of a foreground insert through a Distributed table into one INSERT. An empty block ends it.
    statement_id: str = ""
    query_id: str = field(default="", compare=False)  # for KILL QUERY, and shown for an asynchronous insert
    async_insert_select_as_async_insert: bool = field(default=False, kw_only=True)
    # The token is in the statement's text. Asynchronous inserts share a batch only if their texts are equal.
    is_token_in_text: bool = False

    def is_on(self, view_setting: str) -> bool:
        """Return True if one of the `view_settings` is on. It must be off by default."""
        return dict(self.view_settings).get(view_setting, "0").lower() not in ("0", "false")

    @property
    def ignores_view_errors(self) -> bool:
        return self.is_on("materialized_views_ignore_errors")


class InsertStatus(StrEnum):
    """The outcome of one part of an insert. With deduplication, retrying the same block is safe after any of them.

    QUEUED rows wait in a server's memory for their batch, or on its disk for a shard, and may never be stored.
    """

    STORED = "stored"
    QUEUED = "queued"
    DUPLICATE = "duplicate"
    NOT_STORED = "not stored"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class PartOutcome:
    """The outcome of one partition of an inserted block.

    `part_name` is the new part, or for a duplicate the part that the rows were first stored as. `block_id` has the
    deduplication ids, separated by commas, and is empty without deduplication. `error` explains NOT_STORED and
    UNKNOWN. `known_ids` maps each id that already existed to its part.

    Of the `rows`, `removed_rows` were deduplicated: they repeat rows of this block or of the parts `duplicate_of`.
    `duplicate_since` is the creation time of the earliest existing id, in seconds since 1970, or 0 if unknown.
    `rewrites` counts how often the part was rewritten without duplicates. `shard` and `server` are set behind a
    Distributed table, as in `ShardOutcome`.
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
    shard: int = 0
    server: str = ""


@dataclass(frozen=True, slots=True)
class ViewOutcome:
    """The outcome of one block in the target of a materialized view.

    `views` is the chain of views, whose last one writes to `table`. `error` is set if the view failed or was skipped.
    With `is_ignored`, the target may lack the rows, and `materialized_views_ignore_errors` hides that.
    """

    views: tuple[str, ...]
    table: str
    parts: tuple[PartOutcome, ...] = ()
    deduplication: str = ""
    error: str = ""
    error_code: int = 0  # if not 0, `error` ends with the code's name in parentheses
    is_ignored: bool = False

    def failure(self) -> ClickHouseError | None:
        """Return the error of the view or of its target, even if it is ignored. A skipped view has none."""
        if self.error_code:
            message, _, name = self.error.removesuffix(")").rpartition(" (")
            return error_class(self.error_code, name)(message)
        return _failure(self.parts, f": while pushing to view {self.views[-1]}")


@dataclass(frozen=True, slots=True)
class ShardOutcome:
    """The rows of a block that the Distributed `table` routed to one destination. Shards count from 1.

    `server` is empty if a queue will choose the replica, and `queue_file` is set if the rows wait on the initiator's
    disk. QUEUED without a file: they wait for more rows of their INSERT, or in the shard's asynchronous insert queue.
    With `is_random`, a retry may send a row to another shard, where it is not deduplicated.
    """

    table: str
    shard: int
    server: str
    status: InsertStatus
    rows: int
    row_mask: str = ""  # hexadecimal bytes, with the first row in the lowest bit
    queue_file: str = ""
    is_random: bool = False

    def row_numbers(self) -> list[int]:
        """Return the positions of the rows, from 0, in the block that `table` received."""
        mask = bytes.fromhex(self.row_mask)
        return [8 * at + bit for at, byte in enumerate(mask) for bit in range(8) if byte >> bit & 1]

    @property
    def summary(self) -> str:
        return f"shard {self.shard}{f' ({self.server})' if self.server else ''} {self.status}"


@dataclass(frozen=True, slots=True)
class BlockOutcome:
    """The outcome of one inserted block. `parts` has one entry per partition, in order of first appearance.

    `deduplication` states in one line whether the block was subject to deduplication, and which setting decided it.
    `data_hash_computations` counts how often its data was hashed. `views` has the outcomes in the targets of
    materialized views. `inserts` has the `parts` of each insert in a batch. `shards` has each destination of each
    Distributed table that the rows passed, unless that table writes only to this server.
    """

    source_number: int
    rows: int
    parts: tuple[PartOutcome, ...]
    deduplication: str = ""
    data_hash_computations: int = 0
    views: tuple[ViewOutcome, ...] = ()
    inserts: tuple[tuple[PartOutcome, ...], ...] = ()
    shards: tuple[ShardOutcome, ...] = ()

    @property
    def status(self) -> InsertStatus:
        """The worst status of any part: unknown, not stored, queued, stored. Duplicate only if all parts are."""
        views = self._reported_views
        statuses = {part.status for part in (*self.parts, *(part for view in views for part in view.parts))}
        statuses.update(each.status for each in self.shards)
        if any(view.error for view in views):
            statuses.add(InsertStatus.NOT_STORED)
        for status in (InsertStatus.UNKNOWN, InsertStatus.NOT_STORED, InsertStatus.QUEUED, InsertStatus.STORED):
            if status in statuses:
                return status
        return InsertStatus.DUPLICATE if statuses else InsertStatus.STORED

    def failure(self) -> ClickHouseError | None:
        """Return the error that ClickHouse would report for this block: the table's, else the first view's."""
        if error := _failure(self.parts, ""):
            return error
        for view in self._reported_views:
            if error := view.failure():
                return error
        return next((ClickHouseError(view.error) for view in self._reported_views if view.error), None)

    @property
    def _reported_views(self) -> list[ViewOutcome]:
        return [view for view in self.views if not view.is_ignored]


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
