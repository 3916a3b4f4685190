"""Implementation of `chsim insert`: parse a file, and send its blocks as the data of an INSERT."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import click
import pyarrow as pa

from clickhouse_sim.cli.actions.sql import UNKNOWN, Script
from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.cli.output.progress import insert_progress
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.client.script import ScriptRequest
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.errors import ClusterUnreachable
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.formats.files import STDIN, format_of, read_blocks
from clickhouse_sim.formats.reading import Reading
from clickhouse_sim.sql.query.mirror.server_zone import use_server_zone
from clickhouse_sim.sql.session.context import Profile, cli_profile, file_profile
from clickhouse_sim.sql.statements.insert.target import schema_of
from clickhouse_sim.sql.text.table_name import parse_table_name
from replica.api.commands import InsertStatus
from replica.api.errors import BadArguments, ClickHouseError, UnknownTable
from replica.protocol.configured import Configured
from replica.protocol.plurals import counted
from replica.protocol.quoting import backquote
from replica.schema import TableSchema


@dataclass(frozen=True, slots=True)
class FileInsert:
    """A request to insert a file into a table, with the options for reading it."""

    table: str
    file: Path
    reading: Reading
    settings: Mapping[str, str]
    spooled: Path | None = None  # a copy to read instead of `file`, if that is a pipe that was already consumed
    parsed: Iterable[pa.Table] | None = None  # the blocks, if the file has been read for this table already

    @property
    def source(self) -> str:
        """The file's name in messages."""
        return "stdin" if self.file == STDIN else self.file.name

    @property
    def token(self) -> str:
        return self.settings.get("insert_deduplication_token", "")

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
    blocks_by_status: Counter[str] = field(default_factory=Counter)
    unknown_block: int | None = None  # the number of a block that was sent, but may not have been stored

    def add(self, block: Mapping[str, Any], has_failed: bool) -> None:
        """Count a block, given its record. It `has_failed` also if only a view lacks it."""
        status = block["status"]
        if status == UNKNOWN:
            self.unknown_block = block["block"]
        elif not has_failed:
            self.rows += block["rows"]
            self.blocks_by_status[status] += 1
            if status == InsertStatus.STORED:
                self.partial_duplicates += sum(part["removed_rows"] for part in block["parts"])

    def summary(self) -> str:
        """Return the totals, such as "5 rows in 3 blocks (2 stored, 1 duplicate)"."""
        statuses = ", ".join(f"{count} {status}" for status, count in self.blocks_by_status.items())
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
    database, table = parse_table_name(request.table, adopt_configuration(cluster.folder).of_user.database)
    name, address = cluster.chosen_replica(replica)
    progress = _InsertProgress()

    def blocks() -> Iterator[pa.Table]:
        with EndpointClient(address, name=name) as client:  # defaults may read the server's dictionaries
            yield from request.blocks(schema_of(client, database, table))

    def count(block: Mapping[str, Any], has_failed: bool) -> None:
        progress.add(block, has_failed)
        counts = progress.blocks_by_status
        update_progress_bar(progress.rows, counts.total(), counts[InsertStatus.DUPLICATE])

    sent = ScriptRequest(pinned=True, sends_blocks=True, settings=request.settings)
    script = Script(cluster, (name, address), renderer, sent, blocks(), is_traced=trace, on_block=count)
    try:
        with renderer.records() as script.print_block, insert_progress("inserting") as update_progress_bar:
            script.run(f"INSERT INTO {backquote(database)}.{backquote(table)} FORMAT Arrow")
    except ClusterUnreachable as error:
        _report_partial_insert(progress, script.advice)
        raise ClusterUnreachable(f"{request.source} into {request.table}: {error}") from None
    except ClickHouseError as error:
        _report_partial_insert(progress, script.advice)
        raise _with_location(error, request, has_begun=bool(script.advice)) from None
    except (KeyboardInterrupt, BrokenPipeError) as end:
        narrate("Interrupted." if isinstance(end, KeyboardInterrupt) else "Stopped, because the output was closed.")
        _report_partial_insert(progress, script.advice)
        raise
    narrate(f"{progress.summary()} through {name}.")


def adopt_configuration(folder: ClusterFolder) -> Profile:
    """Return the profile of `chsim insert`, and take the servers' time zone, in which a file's times are read."""
    configured = folder.settings().topology.configured if folder.has_cluster() else Configured()
    use_server_zone(configured.time_zone)
    return file_profile(cli_profile(configured))


def require_usable(request: FileInsert) -> None:
    """Check the request without reading the file.

    Raises UsageError if the token is not UTF-8, the format is unknown, or an option does not apply to the format.
    """
    if request.file == STDIN and request.reading.format is None:
        raise click.UsageError("Reading from stdin requires --input-format csv, tsv, parquet, jsonl or arrow.")
    try:
        request.token.encode()
        format_of(request.file, request.reading)
    except UnicodeEncodeError:
        raise click.UsageError("The token is not UTF-8 text.") from None
    except BadArguments as error:
        raise click.UsageError(f"{request.source}: {error.message}.") from None


def _with_location(error: ClickHouseError, request: FileInsert, *, has_begun: bool) -> ClickHouseError:
    """Add the file and the table to an error and, if it is about a row, that row's block."""
    message = error.message
    if isinstance(error, UnknownTable) and not has_begun:
        message += " To create it from the file, add --create."
    if error.row is not None:
        block = (error.row - 1) // request.reading.block_rows
        message = f"Row {error.row} (block {block}){error.row_detail}"
    return type(error)(f"{request.source} into {request.table}: {message}")


def _report_partial_insert(progress: _InsertProgress, advice: str) -> None:
    """Print what a failed insert stored or may have stored, if anything, and how to retry it."""
    sentences = []
    if progress.blocks_by_status:
        sentences.append(f"Before that: {progress.summary()}.")
    if progress.unknown_block is not None:
        sentences.append(f"Block {progress.unknown_block} may or may not have been stored.")
    if sentences:
        sentences.append(f"Stored blocks are kept; {advice}.")
        narrate(" ".join(sentences))


def _report_missing(columns: Sequence[str]) -> None:
    narrate(f"Columns missing from the file were filled with defaults: {', '.join(columns)}.")
