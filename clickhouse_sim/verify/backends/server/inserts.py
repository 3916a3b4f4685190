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

import pyarrow as pa

from clickhouse_sim.formats.insert_data import read_insert_data
from clickhouse_sim.sql.insert import row_source
from clickhouse_sim.sql.query.definitions import quoted
from clickhouse_sim.sql.query_settings import INSERT_SETTINGS, insert_options, setting_type
from clickhouse_sim.sql.references import TableName
from clickhouse_sim.verify.backends.description import Description, engines_in
from clickhouse_sim.verify.backends.server.catalog import Catalog, Table
from clickhouse_sim.verify.backends.server.proxy.request import Sample
from clickhouse_sim.verify.backends.server.snapshots import Snapshot
from clickhouse_sim.verify.history.attempts import Attempt, Route, opaque_block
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
from replica.schema import TableSchema
from replica.sql_engine.syntax import children, settings_of, to_sql

# The behavior of a release that lacks these settings.
_EARLIER = {
    "deduplicate_insert": "backward_compatible_choice",
    "deduplicate_insert_select": "enable_even_for_bad_queries",
}
_RANDOM = re.compile(r"\b(rand|generate|now)\w*\(", re.IGNORECASE)


@dataclass(eq=False)
class Insert:
    """`chain` are the tables that get its rows unchanged, and `tables` also those of views.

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
        attempt = Attempt(0, server, str(name), _options(described), opaque_block(described.sql))
        chain, tables = catalog.chain(name), catalog.written_through([name])
        attempt.is_buffered = any(table.engine == "Buffer" for table in tables)
        attempt.routes = [_route(table) for table in chain if table.engine == "Distributed"]
        insert = cls(attempt, described, chain, tables, chain[0].columns if chain else (), sample)
        attempt.is_flushed_as_one = insert._is_flushed_as_one()
        return insert

    @property
    def is_async(self) -> bool:
        """See `Writes.may_queue`. The proxy cannot see whether a SELECT is too large for the queue."""
        options = self.attempt.options
        if not options.async_insert or options.row_source is RowSource.DATA:
            return options.async_insert
        if self.described.fills_table or (self.attempt.has_quorum and not options.insert_quorum_parallel):
            return False
        has_no_views = len(self.tables) == 1 and self.tables[0].has_parts
        return has_no_views and self.described.context.is_on("async_insert_select_as_async_insert")

    @property
    def is_queued(self) -> bool:
        return self.is_async and not self.attempt.options.wait_for_async_insert

    @property
    def is_measurable(self) -> bool:
        """True if its parts appear between its start and its end."""
        return not (self.is_queued or self.attempt.is_buffered or self.described.fills_table)

    def _is_flushed_as_one(self) -> bool:
        """See `Writes.flushes_as_one`."""
        if not (self.is_async and self.chain and self.chain[0].server.version < (26, 1)):
            return False
        table, options = self.chain[0], self.attempt.options
        if len(self.tables) > len(self.chain) and options.deduplicate_blocks_in_dependent_materialized_views:
            return True
        window = settings_of(table.storage.get("settings")).get("replicated_deduplication_window_for_async_inserts")
        keeps_ids = table.path and window != "0"
        return not (keeps_ids and options.async_insert_deduplicate and options.insert_deduplicate)

    def points(self, *, is_before: bool) -> Iterator[tuple[Point, str]]:
        """Yield the points before or after the server's work, each with the ZooKeeper path of a commit."""
        is_direct = all(table.engine != "Buffer" for table in self.chain)
        paths = sorted(table.path for table in self.tables if table.has_parts and is_direct)
        if is_before:
            yield Point.INSERT_RECEIVED, ""
            yield from [(Point.BEFORE_ASYNC_FLUSH, "")] if self.is_async else ()
            yield from [(Point.BEFORE_WRITE, ""), (Point.BEFORE_COMMIT, paths[-1])] if paths else ()
        else:
            yield from [(Point.AFTER_COMMIT, paths[-1])] if paths else ()
            yield from [(Point.BEFORE_QUORUM, paths[-1])] if any(paths) and self.attempt.has_quorum else ()
            yield Point.BEFORE_RESPONSE, ""

    def decode(self) -> None:
        """Give the attempt its rows, or else a hash of them. Call when all data has arrived."""
        sample, self.sample, tree, context = self.sample, None, self.described.tree, self.described.context
        if sample is None:
            return
        query = to_sql(tree["select"]) if "select" in tree else ""
        block = opaque_block(query + (sample.hash.hexdigest() if "format" in tree else ""))
        with suppress(ClickHouseError, KeyError):  # a type or format that only the server knows
            if self.columns and not query and (data := sample.data()) is not None:
                listed = [column["name"] for column in children(tree, "columns")]
                # A default such as now() is not among what the program sent.
                columns = [c for c in self.columns if c.default_kind == "DEFAULT" or c.name in listed]
                schema = TableSchema.from_definitions(
                    replace(c, default=None, default_kind="DEFAULT") for c in columns
                )
                settings = {name: text for name, text in context.settings.items() if _is_for_input(name)}
                source = (io.BytesIO(data), sample.format or tree["format"])
                blocks = list(read_insert_data(*source, schema, listed, settings, context.parameters, strict=False))
                block = pa.concat_tables(blocks) if blocks else schema.arrow_schema.empty_table()
        self.attempt.set_block(block)

    def measure(self, run_met_duplicates: bool) -> None:
        """Raises the error of a snapshot."""
        self.met_duplicates = run_met_duplicates
        if self.snapshots:
            before, after = (snapshot.result() for snapshot in self.snapshots)
            self.new_parts, self.met_duplicates = {}, after.duplicates > before.duplicates
            for key in after.parts.keys() - before.parts.keys():
                self.new_parts.setdefault(key[0], []).append(after.parts[key])

    def conclude(self, earlier: Sequence[Attempt]) -> None:
        """Set the attempt's outcome. Other clients also raise the count of duplicates, so it proves nothing alone."""
        attempt = self.attempt
        repeats = any(
            (other.table, other.token) == (attempt.table, attempt.token)
            and (attempt.token or attempt.block.equals(other.block))
            for other in earlier
        )
        is_duplicate = repeats and (self.met_duplicates or self.is_async)  # some releases do not count the latter
        stored = [table for table in self.tables if table.is_stored]
        outcomes = [self._outcome_in(table, is_duplicate) for table in stored]
        own = outcomes.pop(0) if stored and stored[0] in self.chain else ViewOutcome((), attempt.table)
        attempt.outcome = BlockOutcome(0, attempt.block.num_rows, own.parts, own.deduplication, views=tuple(outcomes))
        if self.new_parts is None:
            partitions = sum(table.partition_key not in ("", "tuple()") for table in stored)
        else:
            partitions = sum(len(parts) - 1 for parts in self.new_parts.values())
        attempt.points.update([(Point.BETWEEN_PARTITIONS, "")] * (partitions + self.described.fills_table))
        attempt.points.update([(Point.BETWEEN_TABLE_AND_VIEW, "")] * len(outcomes))

    def _sent(self, table: Table) -> int:
        """Return the number of rows that the table must get, or 0 if that is unknown."""
        is_known = table in self.chain and not (self.attempt.is_opaque or table.merging_mode)
        return self.attempt.block.num_rows if is_known else 0

    def _outcome_in(self, table: Table, is_duplicate: bool) -> ViewOutcome:
        decision, rows = self._deduplication(table), self.attempt.block.num_rows
        if self.new_parts is None or not table.has_parts:
            missing = rows if is_duplicate and decision.enabled else 0
        elif sent := self._sent(table):
            is_explained = self.met_duplicates or self.is_async
            missing = max(0, sent - sum(self.new_parts.get(table.name, ()))) if is_explained else 0
        else:
            stored = sum(self.new_parts.get(table.name, ()))
            rows, missing = (rows, rows) if is_duplicate and not stored else (stored, 0)
        status = InsertStatus.DUPLICATE if missing == rows else InsertStatus.STORED
        part = PartOutcome("", status, rows, block_id="unknown" if decision.enabled else "", removed_rows=missing)
        return ViewOutcome((), str(table.name), (part,) if rows else (), str(decision))

    def _deduplication(self, table: Table) -> Deduplication:
        if self.attempt.is_buffered:
            return Deduplication(False, "a Buffer table joins inserts into new blocks")
        if not table.has_parts:
            return Deduplication(False, f"its engine is {table.engine}")
        setting = "replicated_deduplication_window" if table.path else "non_replicated_deduplication_window"
        given = settings_of(table.storage.get("settings")).get(setting)
        is_async = self.is_async and not self.attempt.is_flushed_as_one
        decision = deduplication_of(self.attempt.options, is_async=is_async)
        decision = decision.in_table(int(given) if given else bool(table.path), setting)
        return decision if table in self.chain else decision.in_view(self.attempt.options)


def switch_off_deduplication(table: Table) -> None:
    """In an old release, the table must be new: it is created again, since its settings cannot be altered."""
    server, name = table.server, quoted(table.name)
    window = "replicated_deduplication_window" if table.path else "non_replicated_deduplication_window"
    if table.has_parts and not server.is_legacy:
        server.query(f"ALTER TABLE {name} MODIFY SETTING {window} = 0")
        with suppress(ClickHouseError):  # only some releases have it
            server.query(f"ALTER TABLE {name} MODIFY SETTING {window}_for_async_inserts = 0")
    elif table.path:
        server.query(f"DROP TABLE {name}")
        server.query(f"{table.definition}, {window} = 0")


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
    return setting.startswith(("input_format_", "format_", "date_time_input")) and bool(setting_type(setting))


def _route(table: Table) -> Route:
    key = "".join(map(to_sql, children(engines_in(table.tree)[0], "arguments")[3:4]))
    return Route(str(table.name), key, (), lambda listed: bool(_RANDOM.search(key)))
