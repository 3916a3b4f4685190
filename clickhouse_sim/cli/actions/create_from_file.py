"""Implementation of `chsim insert --create`.

The file is read twice: to infer the columns, and to parse the blocks, which are kept until they are inserted.
The table is created after the check, so a refused file leaves nothing behind, and nothing is ever dropped.
"""

from __future__ import annotations

import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext
from dataclasses import replace
from functools import cache
from pathlib import Path

import click
import pyarrow as pa

from clickhouse_sim.cli.actions.insert import FileInsert, adopt_configuration, require_usable
from clickhouse_sim.cli.actions.new_table import create_table, use_existing_table
from clickhouse_sim.cli.output.messages import narrate, reporting_if_slow
from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.formats.column_names import Target
from clickhouse_sim.formats.files import STDIN, format_of, parsed_blocks
from clickhouse_sim.formats.inference.columns import infer_schema
from clickhouse_sim.formats.spool import Spool
from clickhouse_sim.sql.query.sources.sources import SYSTEM
from clickhouse_sim.sql.session.context import Profile
from clickhouse_sim.sql.session.query_settings import checked_settings, insert_options
from clickhouse_sim.sql.statements.create.inferred_table import InferredTable
from clickhouse_sim.sql.text.table_name import parse_table_name
from clickhouse_sim.terminal.standard_streams import standard_input
from replica.api.commands import InsertOptions
from replica.api.errors import ClickHouseError, IllegalColumn, IllegalTypeOfArgument, reporting_full_tmpdir
from replica.definition.metadata.clauses import qualified
from replica.definition.sql_engine.syntax import parse_expressions, to_sql
from replica.protocol.quoting import backquote_if_needed
from replica.schema import TableSchema


@contextmanager
def ensure_table(
    request: FileInsert, folder: Path, replica: str | None, *, order_by: str | None, partition_by: str | None
) -> Iterator[FileInsert]:
    """Create the request's table unless it exists, and yield the request to run.

    That request may read temporary files, which are deleted on exit. Raises UsageError, ClusterError and
    ClickHouseError.
    """
    require_usable(request)
    cluster = Cluster(ClusterFolder(folder))
    profile = adopt_configuration(cluster.folder)
    database, name = parse_table_name(request.table, profile.of_user.database)
    options = _insert_options(request, profile)
    if not name or not name.isprintable() or database == SYSTEM:
        raise click.UsageError(f"Cannot create a table named {request.table!r}: choose another name.")
    notes: list[str] = []

    def note(sentence: str) -> None:
        narrate(sentence)
        notes.append(sentence)

    with ExitStack() as stack:
        connect = cache(lambda server, address: stack.enter_context(EndpointClient(address, name=server)))
        with _creation_lock(folder):
            exists = use_existing_table(database, name, cluster, replica, connect)
        if not exists:
            request = stack.enter_context(_rereadable(request))
            blocks = stack.enter_context(closing(Spool()))
            with _reporting_refusal(request), reporting_if_slow(f"Checking every row of {request.source}."):
                schema = infer_schema(request.spooled or request.file, request.reading, note)
                sorting_key = _key_sql("--order-by", order_by, schema)
                partition_key = _key_sql("--partition-by", partition_by, schema)
                table = InferredTable(database, name, schema, sorting_key, partition_key)
                for block in _parsed(request, schema):
                    _check_keys(block, table, options)
                    blocks.add(block)
            with _creation_lock(folder):
                exists = use_existing_table(database, name, cluster, replica, connect)
                if not exists:
                    create_table(table, cluster, replica, profile, connect)
                    request = replace(request, parsed=blocks)
        if notes and not exists:  # a corrected file would otherwise be added to these rows
            narrate(f"To load the file differently, first run DROP TABLE {qualified(database, name)} SYNC.")
        if exists and (order_by or partition_by):
            narrate("The table keeps its keys: --order-by and --partition-by apply only to a new table.")
        yield request


def _insert_options(request: FileInsert, profile: Profile) -> InsertOptions:
    """Return the options that the replica will apply, so that a file which they refuse leaves no table."""
    if not (profile.of_user.settings or profile.of_user.has_constraints):
        return insert_options({**profile.settings, **request.settings})  # without starting the SQL engine
    from clickhouse_sim.sql.session.session import ContextChange, Session
    from clickhouse_sim.sql.statements.insert.insert import options_in

    return options_in(ContextChange(settings=checked_settings(request.settings)).applied_to(Session(profile).context))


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


@contextmanager
def _rereadable(request: FileInsert) -> Iterator[FileInsert]:
    """Yield a request that can be read repeatedly, by copying a pipe to a temporary file."""
    if request.file != STDIN and request.file.is_file():
        yield request
        return
    with tempfile.NamedTemporaryFile(prefix="chsim-insert-") as copy:
        with (
            nullcontext(standard_input()) if request.file == STDIN else request.file.open("rb") as pipe,
            reporting_full_tmpdir("The copy of the piped file"),
            open(copy.name, "wb") as writer,  # closing it can fail too
        ):
            shutil.copyfileobj(pipe, writer)
        reading = replace(request.reading, format=format_of(request.file, request.reading))
        yield replace(request, spooled=Path(copy.name), reading=reading)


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
    if text in schema and not schema.column(text).type.nullable:
        return backquote_if_needed(text)  # without starting the SQL engine
    from replica.definition.expression.key import compile_key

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


def _parsed(request: FileInsert, schema: TableSchema) -> Iterator[pa.Table]:
    """Yield the blocks of a file for the columns that were inferred from it."""
    # Inference has seen every value, and has left any doubtful number a String.
    reading = replace(request.reading, decimal_mark=request.reading.decimal_mark or "point")
    target = Target(schema, cache(narrate), lambda _: None, holds_every_value=True)
    with (request.spooled or request.file).open("rb") as source:
        yield from parsed_blocks(source, format_of(request.file, request.reading), target, schema, reading)


def _check_keys(block: pa.Table, table: InferredTable, options: InsertOptions) -> None:
    """Compute the keys, to raise the errors that the insert would raise."""
    if not table.partition_by and table.order_by in ("", *map(backquote_if_needed, table.schema.names)):
        return
    from replica.definition.metadata.table_structure import TableStructure  # slow to import

    structure = TableStructure.from_definition(table.definition(path=""))
    structure.partition_key.row_numbers(block, options.max_partitions_per_insert_block)
    for expression in structure.sorting_key.expressions:
        expression.evaluate(block)
