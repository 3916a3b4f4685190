"""Implementation of `chsim insert`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from pathlib import Path

import click
import pyarrow as pa

from clickhouse_sim.cli.actions.servers import adopt_configuration
from clickhouse_sim.cli.actions.writable import explaining_coordinator_outage, reporting_slow_insert
from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.cli.output.outcomes import (
    UNANSWERED,
    narrate_deduplication,
    reporting_unknown_status,
    require_stored,
    retry_advice,
    show_outcome,
)
from clickhouse_sim.cli.output.progress import insert_progress
from clickhouse_sim.cli.output.render import PrintRecord, Renderer
from clickhouse_sim.client.flight import EndpointClient, Insert
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.errors import ClusterUnreachable
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.formats.files import STDIN, format_of, read_blocks
from clickhouse_sim.formats.reading import Reading
from clickhouse_sim.sql.statements.insert.target import queued_only_if_small, schema_of
from clickhouse_sim.sql.text.table_name import parse_table_name
from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus
from replica.api.errors import BadArguments, ClickHouseError, UnknownTable
from replica.protocol.configured import DEFAULT_USER
from replica.protocol.plurals import counted
from replica.schema import TableSchema


@dataclass(frozen=True, slots=True)
class FileInsert:
    """A request to insert a file into a table, with the options for reading it."""

    table: str
    file: Path
    reading: Reading
    options: InsertOptions
    spooled: Path | None = None  # a copy to read instead of `file`, if that is a pipe that was already consumed
    parsed: Iterable[pa.Table] | None = None  # the blocks, if the file has been read for this table already

    @property
    def source(self) -> str:
        """The file's name in messages."""
        return "stdin" if self.file == STDIN else self.file.name

    def blocks(self, schema: TableSchema) -> Iterator[pa.Table]:
        """Read the file, reporting missing and skipped data on stderr."""
        if self.parsed is not None:
            return iter(self.parsed)
        return read_blocks(self.spooled or self.file, schema, self.reading, _report_missing, narrate)


@dataclass(slots=True)
class _InsertProgress:
    """The blocks that the replica has acknowledged so far."""

    rows: int = 0
    partial_duplicates: int = 0  # rows that were left out of blocks which count as stored
    blocks_by_status: Counter[InsertStatus] = field(default_factory=Counter)
    unknown_block: int | None = None  # the number of a block that was sent, but may not have been stored
    last_outcome: BlockOutcome | None = None  # the latest response, even if it was a failure

    def add(self, outcome: BlockOutcome) -> None:
        self.rows += outcome.rows
        self.blocks_by_status[outcome.status] += 1
        if outcome.status is InsertStatus.STORED:
            self.partial_duplicates += sum(part.removed_rows for part in outcome.parts)

    def summary(self) -> str:
        """Return the totals, such as "5 rows in 3 blocks (2 stored, 1 duplicate)"."""
        statuses = ", ".join(f"{count} {status.value}" for status, count in self.blocks_by_status.items())
        if self.partial_duplicates:
            statuses += f"; the stored ones without {counted(self.partial_duplicates, 'duplicate row')}"
        blocks = counted(self.blocks_by_status.total(), "block")
        return f"{counted(self.rows, 'row')} in {blocks} ({statuses or 'none'})"


def run_insert(
    request: FileInsert, folder: Path, replica: str | None, renderer: Renderer, *, trace: bool = False
) -> None:
    """Insert the file block by block, and report the outcome of each.

    The insert is not atomic. After an invalid row, a server error or Ctrl-C, the earlier blocks stay in the table.
    Their count is printed, and a second run deduplicates them.
    """
    require_usable(request)
    cluster = Cluster(ClusterFolder(folder))
    profile = adopt_configuration(cluster.folder).profile_of(DEFAULT_USER)
    database, table = parse_table_name(request.table, profile.database)
    name, address = cluster.chosen_replica(replica)
    progress = _InsertProgress()
    report_if_slow = partial(reporting_slow_insert, cluster, name, address)
    with EndpointClient(address, name=name) as client:
        try:
            schema = _table_schema(client, database, table)
            options, blocks = queued_only_if_small(request.options, request.blocks(schema))
            first = next(blocks, None)
            if first is not None:
                with (
                    explaining_coordinator_outage(cluster),
                    _block_records(cluster, renderer, trace) as print_record,
                    client.insert(database, table, first.schema, options) as insert,
                ):
                    blocks = chain([first], blocks)
                    _send_blocks(blocks, insert, request.options, report_if_slow, print_record, progress)
        except ClusterUnreachable as error:
            _report_partial_insert(progress, request.options)
            raise ClusterUnreachable(f"{request.source} into {request.table}: {error}") from None
        except ClickHouseError as error:
            _report_partial_insert(progress, request.options)
            raise _with_location(error, request) from None
        except KeyboardInterrupt:
            narrate("Interrupted.")
            _report_partial_insert(progress, request.options)
            raise
    narrate(f"{progress.summary()} through {name}.")
    if progress.last_outcome is not None:
        narrate_deduplication(progress.last_outcome)


def require_usable(request: FileInsert) -> None:
    """Check the request without reading the file.

    Raises UsageError if the token is not UTF-8, the format is unknown, or an option does not apply to the format.
    """
    if request.file == STDIN and request.reading.format is None:
        raise click.UsageError("Reading from stdin requires --input-format csv, tsv, parquet, jsonl or arrow.")
    try:
        request.options.insert_deduplication_token.encode()
        format_of(request.file, request.reading)
    except UnicodeEncodeError:
        raise click.UsageError("The token is not UTF-8 text.") from None
    except BadArguments as error:
        raise click.UsageError(f"{request.source}: {error.message}.") from None


def _table_schema(client: EndpointClient, database: str, table: str) -> TableSchema:
    """Return the table's columns. Raises as `schema_of`, and suggests --create for a missing table."""
    try:
        return schema_of(client, database, table)
    except UnknownTable as error:
        raise UnknownTable(f"{error.message} To create it from the file, add --create.") from None


@contextmanager
def _block_records(cluster: Cluster, renderer: Renderer, trace: bool) -> Iterator[PrintRecord]:
    """Yield the function that prints the record of a block."""
    with renderer.records() as print_record:
        if not trace:
            yield print_record
            return
        from clickhouse_sim.cli.actions.trace import tracing

        with tracing(cluster, renderer, print_record) as print_traced:
            yield print_traced


def _send_blocks(
    blocks: Iterator[pa.Table],
    insert: Insert,
    options: InsertOptions,
    report_if_slow: Callable[[], AbstractContextManager[None]],
    print_record: PrintRecord,
    progress: _InsertProgress,
) -> None:
    """Send the blocks in order, print each outcome and add it to `progress`. Raises at the first failed block."""
    with insert_progress("inserting") as update_progress_bar:
        for number, block in enumerate(blocks):
            try:
                with reporting_unknown_status(number, block.num_rows, print_record), report_if_slow():
                    outcome = insert.send(block)
            except UNANSWERED:
                progress.unknown_block = number
                raise
            show_outcome(outcome, print_record)
            if outcome.status is InsertStatus.UNKNOWN:
                progress.unknown_block = number
            progress.last_outcome = outcome
            require_stored(options, outcome)
            progress.add(outcome)
            counts = progress.blocks_by_status
            update_progress_bar(progress.rows, counts.total(), counts[InsertStatus.DUPLICATE])


def _with_location(error: ClickHouseError, request: FileInsert) -> ClickHouseError:
    """Add the file and the table to an error and, if it is about a row, that row's block."""
    message = error.message
    if error.row is not None:
        block = (error.row - 1) // request.reading.block_rows
        message = f"Row {error.row} (block {block}){error.row_detail}"
    return type(error)(f"{request.source} into {request.table}: {message}")


def _report_partial_insert(progress: _InsertProgress, options: InsertOptions) -> None:
    """Print what a failed insert stored or may have stored, if anything, and how to retry it."""
    sentences = []
    if progress.blocks_by_status:
        sentences.append(f"Before that: {progress.summary()}.")
    if progress.unknown_block is not None:
        sentences.append(f"Block {progress.unknown_block} may or may not have been stored.")
    if sentences:
        sentences.append(f"Stored blocks are kept; {retry_advice(options, progress.last_outcome)}.")
        narrate(" ".join(sentences))


def _report_missing(columns: Sequence[str]) -> None:
    narrate(f"Columns missing from the file were filled with defaults: {', '.join(columns)}.")
