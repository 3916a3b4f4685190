"""Implementation of `chsim insert`."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from pathlib import Path

import click
import pyarrow as pa

from clickhouse_sim.cli.actions.servers import adopt_configuration
from clickhouse_sim.cli.actions.writable import explaining_coordinator_outage, reporting_slow_insert
from clickhouse_sim.cli.output.messages import counted, narrate
from clickhouse_sim.cli.output.outcomes import (
    UNANSWERED,
    narrate_deduplication,
    reporting_unknown_status,
    require_stored,
    retry_advice,
    show_outcome,
)
from clickhouse_sim.cli.output.progress import insert_progress
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.client.flight import EndpointClient, Insert
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.errors import ClusterUnreachable
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.formats.blocks import MAX_INSERT_BLOCK_SIZE
from clickhouse_sim.formats.files import STDIN, Reading, format_of, read_blocks
from clickhouse_sim.sql.results import queued_only_if_small
from clickhouse_sim.sql.run import schema_of
from clickhouse_sim.sql.table_name import parse_table_name
from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus
from replica.api.errors import BadArguments, ClickHouseError
from replica.protocol.configured import DEFAULT_USER
from replica.schema import TableSchema

_ROW = re.compile(r"Row (\d+)\b")


@dataclass(frozen=True, slots=True)
class FileInsert:
    """Which file goes into which table, and how it is read."""

    table: str
    file: Path
    input_format: str | None
    block_rows: int | None
    options: InsertOptions
    header: bool
    null_texts: tuple[str, ...]

    @property
    def source(self) -> str:
        return "stdin" if self.file == STDIN else self.file.name

    @property
    def reading(self) -> Reading:
        block_rows = self.block_rows or MAX_INSERT_BLOCK_SIZE
        return Reading(block_rows, self.input_format, self.header, self.null_texts)

    def blocks(self, schema: TableSchema) -> Iterator[pa.Table]:
        """Read the file, reporting missing and skipped data on stderr."""
        return read_blocks(self.file, schema, self.reading, _report_missing, warn)


@dataclass(slots=True)
class _Tally:
    """What has been answered so far."""

    options: InsertOptions
    rows: int = 0
    blocks: Counter[InsertStatus] = field(default_factory=Counter)
    unanswered: int | None = None
    last: BlockOutcome | None = None

    def add(self, outcome: BlockOutcome) -> None:
        self.rows += outcome.rows
        self.blocks[outcome.status] += 1

    def sentence(self) -> str:
        fates = ", ".join(f"{count} {status.value}" for status, count in self.blocks.items())
        return f"{counted(self.rows, 'row')} in {counted(self.blocks.total(), 'block')} ({fates or 'none'})"

    def farewell(self) -> str:
        """What to say of an insert that does not get to its end: how much of it is known, and what to do."""
        known = [f"Before that: {self.sentence()}."] if self.blocks else []
        if self.unanswered is not None:
            known.append(f"Block {self.unanswered} may or may not have been stored.")
        if not known:
            return ""
        return " ".join([*known, f"Stored blocks are kept; {retry_advice(self.options, self.last)}."])


def run_insert(request: FileInsert, folder: Path, replica: str | None, renderer: Renderer) -> None:
    """Insert the file block by block, and report the outcome of each.

    Blocks before a row that does not fit, or before an error of the server, stay in the table; the narration says
    how many, and a second run recognises them.
    """
    require_usable(request)
    cluster = Cluster(ClusterFolder(folder))
    profile = adopt_configuration(cluster.folder).profile_of(DEFAULT_USER)
    database, table = parse_table_name(request.table, profile.database)
    name, address = cluster.chosen_replica(replica)
    tally = _Tally(request.options)
    with EndpointClient(address) as client:
        try:
            schema = schema_of(client, database, table)
            blocks = _naming_blocks(request.blocks(schema), request)
            options, blocks = queued_only_if_small(request.options, blocks)
            first = next(blocks, None)
            if first is not None:
                with client.insert(database, table, first.schema, options) as insert:
                    waiting = partial(reporting_slow_insert, cluster, name, address)
                    with explaining_coordinator_outage(cluster):
                        _send(chain([first], blocks), insert, waiting, renderer, tally)
        except ClusterUnreachable as error:
            _say_farewell(tally)
            raise ClusterUnreachable(f"{request.source} into {request.table}: {error}") from None
        except ClickHouseError as error:
            _say_farewell(tally)
            raise type(error)(f"{request.source} into {request.table}: {error.message}") from None
        except KeyboardInterrupt:
            narrate("Interrupted.")
            _say_farewell(tally)
            raise
    narrate(f"{tally.sentence()} through {name}.")
    if tally.last is not None:
        narrate_deduplication(tally.last)


def require_usable(request: FileInsert) -> None:
    """Raises UsageError for a token that is no text, a file of no known format, options that this has no use for."""
    try:
        request.options.insert_deduplication_token.encode()
        format_of(request.file, request.reading)
    except UnicodeEncodeError:
        raise click.UsageError("The token is not UTF-8 text.") from None
    except BadArguments as error:
        raise click.UsageError(f"{request.source}: {error.message}.") from None


def _say_farewell(tally: _Tally) -> None:
    if sentence := tally.farewell():
        narrate(sentence)


def warn(sentence: str) -> None:
    narrate(f"Warning: {sentence}")


def _report_missing(columns: Sequence[str]) -> None:
    narrate(f"Columns missing from the file were filled with defaults: {', '.join(columns)}.")


def _naming_blocks(blocks: Iterator[pa.Table], request: FileInsert) -> Iterator[pa.Table]:
    """The blocks; an error that names its row names its block too."""
    try:
        yield from blocks
    except ClickHouseError as error:
        row = _ROW.match(error.message)
        if row is None:
            raise
        number = (int(row[1]) - 1) // request.reading.block_rows
        raise type(error)(f"Row {row[1]} (block {number}){error.message[row.end() :]}") from None


def _send(
    blocks: Iterator[pa.Table],
    insert: Insert,
    waiting: Callable[[], AbstractContextManager[None]],
    renderer: Renderer,
    tally: _Tally,
) -> None:
    with renderer.records() as tell, insert_progress("inserting") as advance:
        for number, block in enumerate(blocks):
            try:
                with reporting_unknown_status(number, block.num_rows, tell), waiting():
                    outcome = insert.send(block)
            except UNANSWERED:
                tally.unanswered = number
                raise
            show_outcome(outcome, tell)
            if outcome.status is InsertStatus.UNKNOWN:
                tally.unanswered = number
            tally.last = outcome
            require_stored(tally.options, outcome)
            tally.add(outcome)
            advance(tally.rows, tally.blocks.total(), tally.blocks[InsertStatus.DUPLICATE])
