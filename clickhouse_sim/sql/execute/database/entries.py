"""Turn an entry of a database's log, or a table's stored metadata, into commands."""

from __future__ import annotations

import io
from contextlib import closing
from dataclasses import replace
from functools import cache, partial

import pyarrow as pa

from clickhouse_sim.sql.execute.on_cluster.queued_statement import DATABASE_SETTING, add_database
from clickhouse_sim.sql.query.columns import select_columns
from clickhouse_sim.sql.servers import Servers
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import Context, Profile
from clickhouse_sim.sql.statements.create.create import DerivedCreate
from clickhouse_sim.sql.statements.create.functions import stored_functions
from clickhouse_sim.sql.statements.insert.insert import InsertSelect, inserted_blocks, parse_insert
from clickhouse_sim.sql.statements.parse import parse_statement
from clickhouse_sim.sql.text.script import StatementText
from replica.api.commands import Command, Definition, InsertOptions
from replica.api.errors import IncorrectQuery
from replica.cluster.ddl_queue.entry import DdlEntry
from replica.cluster.ddl_queue.statements import Compiled
from replica.definition.metadata.stored_settings import clickhouse_defaults
from replica.definition.sql_engine.syntax import copied, parse, to_sql
from replica.schema import TableSchema
from replica.storage.runtime.insert_memory import INSERT_MEMORY, Reservation

_ALREADY_APPLIED = ("data_type_default_nullable", "create_if_not_exists")
_PERMISSIONS = ("allow_suspicious_", "allow_statistics", "allow_minmax_index", "allow_materialized_view_with_bad_")


def compile_entry(database: str, entry: DdlEntry, profile: Profile, servers: Servers) -> Compiled:
    """Stored metadata has no initiator. Blocks, and raises ClickHouseError."""
    settings = {**profile.configured.profile.settings, **(entry.settings if entry.initiator else _permissive())}
    if entry.query.startswith("CREATE"):
        settings = {name: text for name, text in settings.items() if name not in _ALREADY_APPLIED}
        profile = replace(profile, is_stored=True)  # the initiator has checked it
    current = settings.pop(DATABASE_SETTING, database)
    context = Context(current, settings, {}, profile, functions=partial(stored_functions, servers))
    query = entry.query
    if current != database:
        add_database(tree := copied(parse(query)), Context(database))
        query = to_sql(tree)
    steps = parse_statement(StatementText(query), context).steps
    if steps and isinstance(step := steps[0], DerivedCreate):
        definition = step.as_declared()
        if not step.fill_select:
            return Compiled([definition])
        with INSERT_MEMORY.reservation() as memory:
            return Compiled([definition], *selected_rows(step, definition, servers, Cancellation(), memory))
    commands = [step for step in steps if isinstance(step, Command) and getattr(step, "database", "") == database]
    if not commands or len(commands) < len(steps):
        raise IncorrectQuery(f"The entry is not a statement about a table of {database}")
    return Compiled(commands)


def selected_rows(
    step: DerivedCreate, definition: Definition, servers: Servers, cancellation: Cancellation, memory: Reservation
) -> tuple[list[pa.Table], InsertOptions]:
    """Run the SELECT that fills a new table."""
    insert = parse_insert({"select": parse(step.fill_select)}, step.context)
    assert isinstance(insert, InsertSelect)
    with servers.connect(servers.local()) as server:
        columns = getattr(definition, "columns", ()) or select_columns(step.fill_select, step.context, server)
    schema = TableSchema.from_definitions(columns)
    with closing(inserted_blocks(insert, schema, servers, io.BytesIO(), cancellation, memory)) as blocks:
        return memory.kept(blocks), insert.options


@cache
def _permissive() -> dict[str, str]:
    """The settings of the original CREATE are not stored (`enableAllExperimentalSettings`)."""
    return {
        name: "1"
        for name, default in clickhouse_defaults("settings").items()
        if default == "0"
        and (
            name.startswith(_PERMISSIONS)
            or (name.startswith(("allow_experimental_", "enable_")) and name.endswith(("_type", "_index", "_codecs")))
        )
    }
