"""Implementation of `chsim insert --create`.

The file is read three times: to infer the columns, to check every block against them and the keys, and to insert.
The table is created after the check, so a refused file leaves nothing behind, and nothing is ever dropped.
"""

from __future__ import annotations

import fcntl
import io
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path

import click

from clickhouse_sim.cli.actions.insert import FileInsert, require_usable, warn
from clickhouse_sim.cli.actions.servers import FlightServers
from clickhouse_sim.cli.actions.sql import SqlClient
from clickhouse_sim.cli.actions.writable import explaining_coordinator_outage
from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cli.output.messages import narrate, reporting_if_slow
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.formats.files import STDIN, format_of, read_blocks
from clickhouse_sim.formats.inference.columns import infer_schema
from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.ddl.inferred_table import InferredTable, unused_path, usual_path
from clickhouse_sim.sql.query.sources import SYSTEM
from clickhouse_sim.sql.run import has_table
from clickhouse_sim.sql.servers import Servers
from clickhouse_sim.sql.statements import parse_script
from clickhouse_sim.sql.table_name import parse_table_name
from clickhouse_sim.terminal.standard_streams import standard_input
from replica.api.commands import CreateTable, DescribeDatabase, ShowCreateTable
from replica.api.errors import ClickHouseError, IllegalColumn, IllegalTypeOfArgument, UnknownTable
from replica.definition.expression.key import compile_key
from replica.definition.metadata.clauses import qualified
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.sql_engine.syntax import parse_expressions, to_sql
from replica.protocol.quoting import backquote_if_needed
from replica.schema import TableSchema


class _NoListings(Renderer):
    """Discards the result of CREATE TABLE, so that stdout has only the insert's records."""

    def listing(self, listing: Listing) -> None:
        pass


@contextmanager
def ensure_table(
    request: FileInsert, folder: Path, replica: str | None, *, order_by: str | None, partition_by: str | None
) -> Iterator[FileInsert]:
    """Create the request's table unless it exists, and yield the request to run.

    If the file is a pipe, that request reads a temporary copy, which is deleted on exit. Raises UsageError,
    ClusterError and ClickHouseError.
    """
    require_usable(request)
    client = SqlClient(folder, None, _NoListings("jsonl"), io.BytesIO)
    database, name = parse_table_name(request.table, client.session.context.database)
    if not name or not name.isprintable() or database == SYSTEM:
        raise click.UsageError(f"Cannot create a table named {request.table!r}: choose another name.")
    warnings: list[str] = []

    def warn_and_remember(sentence: str) -> None:
        warn(sentence)
        warnings.append(sentence)

    with ExitStack() as stack:
        servers = stack.enter_context(closing(FlightServers(client.cluster, replica)))
        with _creation_lock(folder):
            exists = _use_existing_table(database, name, servers)
        if not exists:
            request = stack.enter_context(_rereadable(request))
            with _reporting_refusal(request), reporting_if_slow(f"Checking every row of {request.source}."):
                schema = infer_schema(request.spooled or request.file, request.reading, warn_and_remember)
                sorting_key = _key_sql("--order-by", order_by, schema)
                partition_key = _key_sql("--partition-by", partition_by, schema)
                table = InferredTable(database, name, schema, sorting_key, partition_key)
                _check_blocks(request, table, client.session.context)
            with _creation_lock(folder):
                exists = _use_existing_table(database, name, servers)
                if not exists:
                    _create(table, client, servers)
        if warnings and not exists:  # a corrected file would otherwise be added to these rows
            narrate(f"To load the file differently, first run DROP TABLE {qualified(database, name)} SYNC.")
        if exists and (order_by or partition_by):
            narrate("The table keeps its keys: --order-by and --partition-by apply only to a new table.")
        yield request


@contextmanager
def _creation_lock(folder: Path) -> Iterator[None]:
    """Wait for any other --create on this cluster, which could give some replicas another table of the same name."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        with reporting_if_slow("Waiting for another `chsim insert --create` to create its table."):
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _use_existing_table(database: str, name: str, servers: Servers) -> bool:
    """Return whether the table exists, and report it if so. Raises UnknownTable if only other replicas have it."""
    present, missing = [], []
    for member in servers.members():
        if not member.address:
            continue
        with servers.connect(member) as server:
            if has_table(server, database, name):
                present.append(member.name)
            else:
                missing.append(member.name)
    if not present:
        return False
    table = qualified(database, name)
    if missing:
        problem = (
            f"Table {table} exists on {present[0]}, but not on {', '.join(missing)}. To add it, run its CREATE "
            f"statement with `chsim sql --replica {missing[0]}`; SHOW CREATE TABLE on {present[0]} prints it."
        )
        if servers.local().name in missing:
            raise UnknownTable(f"{problem} Or insert with `--replica {present[0]}`.")
        warn(problem)
    narrate(f"Table {table} already exists; inserting into it.")
    return True


@contextmanager
def _rereadable(request: FileInsert) -> Iterator[FileInsert]:
    """Yield a request that can be read repeatedly, by copying a pipe to a temporary file."""
    if request.file != STDIN and request.file.is_file():
        yield request
        return
    with tempfile.NamedTemporaryFile(prefix="chsim-insert-") as copy:
        with nullcontext(standard_input()) if request.file == STDIN else request.file.open("rb") as pipe:
            shutil.copyfileobj(pipe, copy)
        copy.flush()
        yield replace(request, spooled=Path(copy.name), input_format=format_of(request.file, request.reading))


@contextmanager
def _reporting_refusal(request: FileInsert) -> Iterator[None]:
    try:
        yield
    except ClickHouseError as error:
        raise type(error)(f"{request.table} was not created from {request.source}: {error.message}") from None


def _key_sql(option: str, text: str | None, schema: TableSchema) -> str:
    """Turn an option's value, a column name or a list of expressions, into one expression. Errors name the option."""
    if text is None:
        return ""
    try:
        nodes = parse_expressions(backquote_if_needed(text) if text in schema else text)
        sql = ", ".join(map(to_sql, nodes))
        if len(nodes) > 1:
            sql = f"({sql})"
        key = compile_key(sql, schema, allow_nullable_key=True)
    except ClickHouseError as error:
        columns = ", ".join(f"{backquote_if_needed(column.name)} {column.type}" for column in schema.columns)
        advice = f"The file's columns are: {columns}"
        if isinstance(error, IllegalTypeOfArgument):
            advice += (
                ".\nConvert the column, as in parseDateTimeBestEffort(text) or fromUnixTimestamp64Milli(number)."
            )
        raise type(error)(f"{option} {text!r}: {error.message}\n{advice}") from None
    for expression in key.expressions:
        if expression.type.nullable:
            raise IllegalColumn(
                f"{option}: {expression.text} has missing values, and a key cannot be Nullable. "
                f"Choose another column, or use ifNull({expression.text}, VALUE)"
            )
    return sql


def _check_blocks(request: FileInsert, table: InferredTable, context: Context) -> None:
    """Parse every block and compute its keys, to raise the errors that the insert would raise."""
    [statement] = parse_script(table.statement(context.database), context)
    [definition] = statement.steps
    assert isinstance(definition, CreateTable)
    structure = TableStructure.from_definition(definition)
    # The insert prints the reader's warnings.
    for block in read_blocks(request.spooled or request.file, structure.schema, request.reading, warn=lambda _: None):
        structure.partition_key.row_numbers(block, request.options.max_partitions_per_insert_block)
        for expression in structure.sorting_key.expressions:
            expression.evaluate(block)


def _create(table: InferredTable, client: SqlClient, servers: Servers) -> None:
    """Print the CREATE statement, and run it as `chsim sql` does."""
    context = client.session.context
    with servers.connect(servers.local()) as server:
        server.execute(ShowCreateTable(table.database, ""))  # raises UnknownDatabase
        is_replicated_database = bool(server.execute(DescribeDatabase(table.database)))
    path = None
    if not (is_replicated_database or context.is_cloud):  # these choose the path themselves
        usual = usual_path(table.database, table.name, servers)
        with explaining_coordinator_outage(client.cluster):
            path = unused_path(usual, servers)
        if path != usual:
            narrate(f"Another table uses {usual}, so this one gets {path}.")
    statement = table.statement(context.database, path)
    narrate(statement)
    client.run(statement)
