"""Find the rows of each insert, and whether the server stored them.

ClickHouse does not report deduplication to a client. It shows as rows that are missing from the new parts while the
server's count of duplicates rises. That serves the explanations; a run without deduplication finds all such losses.
"""

from __future__ import annotations

import io
import re
from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import NamedTuple

import pyarrow as pa

from clickhouse_sim.formats.insert_data import read_insert_data
from clickhouse_sim.sql.query.mirror.definitions import quoted
from clickhouse_sim.sql.session.query_settings import INSERT_SETTINGS, insert_options, setting_type
from clickhouse_sim.sql.statements.insert.insert import row_source
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.backends.proxy.catalog import Catalog, Table
from clickhouse_sim.verify.backends.proxy.protocols.request import Sample
from clickhouse_sim.verify.backends.proxy.snapshots import Snapshot
from clickhouse_sim.verify.history.attempts import Attempt, Route, opaque_block
from clickhouse_sim.verify.statements.description import Description, engines_in
from replica.api.commands import (
    BlockOutcome,
    ColumnDefinition,
    InsertOptions,
    InsertStatus,
    PartOutcome,
    RowSource,
    ViewOutcome,
)
from replica.api.errors import ClickHouseError
from replica.api.fault_points import Point
from replica.dedup.mode import Deduplication, deduplication_of
from replica.definition.sql_engine.syntax import children, settings_of, to_sql
from replica.schema import TableSchema

# The behavior of a release that lacks these settings.
_EARLIER = {
    "deduplicate_insert": "backward_compatible_choice",
    "deduplicate_insert_select": "enable_even_for_bad_queries",
}
_RANDOM = re.compile(r"\b(rand|generate|now)\w*\(", re.IGNORECASE)
_INPUT_SETTING_PREFIXES = ("input_format_", "format_", "date_time_input")
_SHARDING_KEY = 3  # in Distributed(cluster, database, table, sharding_key)


class _Rows(NamedTuple):
    """The rows of an insert that reached a table, and how many of them deduplication removed."""

    received: int
    removed: int


@dataclass(eq=False)
class Insert:
    """One insert that the proxy has seen. `decode`, `measure` and `conclude` fill in its `attempt`, in this order.

    `chain` are the tables that get its rows unchanged, and `tables` also those of views.
    `snapshots` list the parts before and after the insert, and are empty if it was not measured.
    `new_parts` has the rows of each new part by table. It is None unless this insert alone can have made them.
    """

    attempt: Attempt
    described: Description
    chain: Sequence[Table]
    tables: Sequence[Table]
    columns: Sequence[ColumnDefinition]
    sample: Sample | None
    is_executed: bool = False
    snapshots: Sequence[Future[Snapshot]] = ()
    met_duplicates: bool = False
    new_parts: dict[TableName, list[int]] | None = field(default=None, repr=False)

    @classmethod
    def of(cls, described: Description, catalog: Catalog, server: str, sample: Sample) -> Insert:
        name = described.targets[0]
        chain = catalog.chain(name)
        tables = catalog.written_through([name])
        columns = chain[0].columns if chain else ()
        attempt = Attempt(0, server, str(name), _options(described), opaque_block(described.sql))
        attempt.is_buffered = _has_buffer(tables)
        attempt.routes = [_route(table) for table in chain if table.engine == "Distributed"]
        insert = cls(attempt, described, chain, tables, columns, sample)
        attempt.is_flushed_as_one = insert._is_flushed_as_one()
        return insert

    @property
    def is_async(self) -> bool:
        """See `Writes.may_queue`. The proxy cannot see whether a SELECT is too large for the queue."""
        options = self.attempt.options
        if not options.async_insert:
            return False
        if options.row_source is RowSource.DATA:
            return True
        if self.described.fills_table:
            return False
        if self.attempt.has_quorum and not options.insert_quorum_parallel:
            return False
        if len(self.tables) != 1 or not self.tables[0].has_parts:
            return False
        return self.described.context.is_on("async_insert_select_as_async_insert")

    @property
    def is_queued(self) -> bool:
        """True if the server responds before it has flushed the rows."""
        return self.is_async and not self.attempt.options.wait_for_async_insert

    @property
    def is_measurable(self) -> bool:
        """True if its parts appear between its start and its end."""
        return not (self.is_queued or self.attempt.is_buffered or self.described.fills_table)

    def _is_flushed_as_one(self) -> bool:
        """See `Writes.flushes_as_one`."""
        if not self.is_async or not self.chain:
            return False
        table, options = self.chain[0], self.attempt.options
        if table.server.version >= (26, 1):
            return False
        has_views = len(self.tables) > len(self.chain)
        if has_views and options.deduplicate_blocks_in_dependent_materialized_views:
            return True
        # Only a replicated table that deduplicates asynchronous inserts has an id for each insert of a flush.
        if not table.path or _setting(table, "replicated_deduplication_window_for_async_inserts") == "0":
            return True
        return not (options.async_insert_deduplicate and options.insert_deduplicate)

    def points(self, *, is_before: bool) -> Iterator[tuple[Point, str]]:
        """Yield the points before or after the server's work, each with the ZooKeeper path of a commit."""
        paths = self._commit_paths()
        if is_before:
            yield Point.INSERT_RECEIVED, ""
            if self.is_async:
                yield Point.BEFORE_ASYNC_FLUSH, ""
            if paths:
                yield Point.BEFORE_WRITE, ""
                yield Point.BEFORE_COMMIT, max(paths)
        else:
            if paths:
                yield Point.AFTER_COMMIT, max(paths)
            is_replicated = any(paths)
            if is_replicated and self.attempt.has_quorum:
                yield Point.BEFORE_QUORUM, max(paths)
            yield Point.BEFORE_RESPONSE, ""

    def _commit_paths(self) -> list[str]:
        """Return the ZooKeeper path of each table in which the insert commits parts, or "" if it has none."""
        if _has_buffer(self.chain):
            return []  # the Buffer table writes the parts later
        return [table.path for table in self.tables if table.has_parts]

    def decode(self) -> None:
        """Give the attempt its rows, or else a hash of them. Call when all data has arrived."""
        sample = self.sample
        if sample is None:
            return
        self.sample = None
        tree = self.described.tree
        query = to_sql(tree["select"]) if "select" in tree else ""
        data_hash = sample.hash.hexdigest() if "format" in tree else ""
        block = opaque_block(query + data_hash)
        if self.columns and not query:
            with suppress(ClickHouseError, KeyError):  # a type or format that only the server knows
                data = sample.data()
                if data is not None:
                    block = self._parse(data, sample.format or tree["format"])
        self.attempt.set_block(block)

    def _parse(self, data: bytes, data_format: str) -> pa.Table:
        """Return the rows as the program sent them. Raises ClickHouseError and KeyError."""
        listed = [column["name"] for column in children(self.described.tree, "columns")]
        columns = []
        for column in self.columns:
            if column.default_kind == "DEFAULT" or column.name in listed:
                # A default such as now() is not among what the program sent.
                columns.append(replace(column, default=None, default_kind="DEFAULT"))
        schema = TableSchema.from_definitions(columns)
        context = self.described.context
        settings = {name: text for name, text in context.settings.items() if _is_for_input(name)}
        file = io.BytesIO(data)
        blocks = list(read_insert_data(file, data_format, schema, listed, settings, context.parameters, strict=False))
        if not blocks:
            return schema.arrow_schema.empty_table()
        return pa.concat_tables(blocks)

    def measure(self, run_met_duplicates: bool) -> None:
        """Set `met_duplicates` and `new_parts` from the snapshots. Raises the error of a snapshot."""
        self.met_duplicates = run_met_duplicates  # all that is known without snapshots
        if not self.snapshots:
            return
        before, after = (snapshot.result() for snapshot in self.snapshots)
        self.met_duplicates = after.duplicates > before.duplicates
        self.new_parts = {}
        for key, rows in after.parts.items():
            if key not in before.parts:
                table_name = key[0]
                self.new_parts.setdefault(table_name, []).append(rows)

    def conclude(self, earlier: Sequence[Attempt]) -> None:
        """Set the attempt's outcome, and add the points between its commits."""
        attempt = self.attempt
        is_duplicate = self._is_duplicate(earlier)
        stored = [table for table in self.tables if table.is_stored]
        outcomes = [self._outcome_in(table, is_duplicate) for table in stored]
        if stored and stored[0] in self.chain:
            own, views = outcomes[0], outcomes[1:]
        else:  # as with a Null table, whose rows only its views store
            own, views = ViewOutcome((), attempt.table), outcomes
        attempt.outcome = BlockOutcome(0, attempt.block.num_rows, own.parts, own.deduplication, views=tuple(views))

        for _ in range(self._points_between_partitions(stored)):
            attempt.points[Point.BETWEEN_PARTITIONS, ""] += 1
        for _ in views:
            attempt.points[Point.BETWEEN_TABLE_AND_VIEW, ""] += 1

    def _is_duplicate(self, earlier: Sequence[Attempt]) -> bool:
        """Return True if the insert repeats an earlier one, and the server may have deduplicated it."""
        # Other clients also raise the count of duplicates, so it proves nothing alone.
        if not any(_repeats(self.attempt, other) for other in earlier):
            return False
        return self._may_be_deduplicated

    @property
    def _may_be_deduplicated(self) -> bool:
        # Some releases do not count the duplicates among asynchronous inserts.
        return self.met_duplicates or self.is_async

    def _points_between_partitions(self, stored: Sequence[Table]) -> int:
        """Return how often the insert could have failed with only some of its partitions committed."""
        count = 0
        if self.new_parts is None:
            for table in stored:
                if table.partition_key not in ("", "tuple()"):
                    count += 1  # the parts are unknown, so assume two
        else:
            for parts in self.new_parts.values():
                count += len(parts) - 1
        if self.described.fills_table:
            count += 1  # between the creation of the table and its rows
        return count

    def _outcome_in(self, table: Table, is_duplicate: bool) -> ViewOutcome:
        """Describe all that the table got as one part, since the server reports none."""
        decision = self._deduplication(table)
        rows, removed = self._rows_in(table, is_duplicate, decision)
        if rows == 0:
            return ViewOutcome((), str(table.name), (), str(decision))
        status = InsertStatus.DUPLICATE if removed == rows else InsertStatus.STORED
        block_id = "unknown" if decision.enabled else ""
        part = PartOutcome("", status, rows, block_id=block_id, removed_rows=removed)
        return ViewOutcome((), str(table.name), (part,), str(decision))

    def _rows_in(self, table: Table, is_duplicate: bool, decision: Deduplication) -> _Rows:
        sent = self.attempt.block.num_rows
        if self.new_parts is None or not table.has_parts:
            # Nothing was measured, so the table's settings decide.
            if is_duplicate and decision.enabled:
                return _Rows(sent, removed=sent)
            return _Rows(sent, removed=0)

        stored = sum(self.new_parts.get(table.name, ()))
        if sent > 0 and self._stores_every_row(table):
            if self._may_be_deduplicated and stored < sent:
                return _Rows(sent, removed=sent - stored)
            return _Rows(sent, removed=0)

        # The right number of rows is unknown, so deduplication shows only if the table got none.
        if is_duplicate and stored == 0:
            return _Rows(sent, removed=sent)
        return _Rows(stored, removed=0)

    def _stores_every_row(self, table: Table) -> bool:
        """Return True if the new parts must have as many rows as the attempt's block.

        A view can filter rows, a merging engine joins them as it writes a part, and an opaque block has no real rows.
        """
        return table in self.chain and not table.merging_mode and not self.attempt.is_opaque

    def _deduplication(self, table: Table) -> Deduplication:
        if self.attempt.is_buffered:
            return Deduplication(False, "a Buffer table joins inserts into new blocks")
        if not table.has_parts:
            return Deduplication(False, f"its engine is {table.engine}")
        setting = _window_setting(table)
        default = 1 if table.path else 0  # only a replicated table has a window; its size does not matter here
        window = int(_setting(table, setting) or default)
        is_async = self.is_async and not self.attempt.is_flushed_as_one
        decision = deduplication_of(self.attempt.options, is_async=is_async).in_table(window, setting)
        if table in self.chain:
            return decision
        return decision.in_view(self.attempt.options)


def switch_off_deduplication(table: Table) -> None:
    """Set a table's deduplication window to 0.

    In old ClickHouse, the table must be new: it is created again, since its settings cannot be altered.
    """
    server, name, window = table.server, quoted(table.name), _window_setting(table)
    if table.has_parts and not server.is_legacy:
        server.query(f"ALTER TABLE {name} MODIFY SETTING {window} = 0")
        with suppress(ClickHouseError):  # only some releases have it
            server.query(f"ALTER TABLE {name} MODIFY SETTING {window}_for_async_inserts = 0")
    elif table.path:
        server.query(f"DROP TABLE {name}")
        server.query(f"{table.definition}, {window} = 0")


def _window_setting(table: Table) -> str:
    if table.path:
        return "replicated_deduplication_window"
    return "non_replicated_deduplication_window"


def _setting(table: Table, name: str) -> str | None:
    """Return the value that the table's definition gives this setting."""
    return settings_of(table.storage.get("settings")).get(name)


def _has_buffer(tables: Sequence[Table]) -> bool:
    return any(table.engine == "Buffer" for table in tables)


def _repeats(attempt: Attempt, other: Attempt) -> bool:
    """Return True if ClickHouse would give both the same block id."""
    if attempt.table != other.table or attempt.token != other.token:
        return False
    if attempt.token:
        return True  # the token replaces the hash of the data
    return bool(attempt.block.equals(other.block))


def _options(described: Description) -> InsertOptions:
    settings = {name: text for name, text in described.context.effective_settings.items() if name in INSERT_SETTINGS}
    try:
        options = insert_options(_EARLIER | settings)
    except ClickHouseError:  # the server reports a wrong value
        options = InsertOptions(settings.get("insert_deduplication_token", ""))
    if select := described.tree.get("select"):
        return replace(options, row_source=row_source(select))
    return options


def _is_for_input(setting: str) -> bool:
    """Return True if the setting affects how data is parsed, and the model knows it."""
    return setting.startswith(_INPUT_SETTING_PREFIXES) and bool(setting_type(setting))


def _route(table: Table) -> Route:
    """Describe how a Distributed table chooses a shard."""
    arguments = children(engines_in(table.tree)[0], "arguments")
    key = ""
    if len(arguments) > _SHARDING_KEY:
        key = to_sql(arguments[_SHARDING_KEY])
    is_random = bool(_RANDOM.search(key))
    return Route(str(table.name), key, (), lambda listed: is_random)
