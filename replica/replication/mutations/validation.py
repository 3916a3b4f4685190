"""Refuse an invalid mutation before it is recorded.

ClickHouse: MutationsInterpreter.cpp, `validate`; MergeTreeData.cpp, `delayMutationOrThrowIfNeeded`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from replica.api.commands import CreateTable, Engine, Mutate, TableDefinition
from replica.api.errors import BadArguments, NotImplementedInModel, SupportIsDisabled, TooManyMutations
from replica.definition.expression.engine_evaluator import looked_up, non_deterministic_functions
from replica.definition.expression.settings import is_function_setting
from replica.definition.metadata.deployments import as_reported
from replica.definition.metadata.shadow_table import normalised
from replica.definition.sql_engine.syntax import Node, children, parse_expressions, string_of, to_sql, walk
from replica.protocol.part_name import PartName
from replica.protocol.quoting import string_literal
from replica.replication.mutations.commands import (
    SESSION_TIME_ZONE,
    VALIDATION_SETTINGS,
    MutationCommand,
    is_mutation,
    statement_of,
)
from replica.replication.mutations.names import drop_qualifiers, in_scope
from replica.replication.mutations.rewrite import read_commands
from replica.replication.mutations.rows import RowMutator
from replica.replication.state.stored_table import ServerShare, StoredTable
from replica.schema import TableSchema
from replica.schema.types.moments import DateTime, DateTime64
from replica.storage.parts.row_mask import ROW_EXISTS

ANY_PART = PartName.inserted("all", 0)

# The shadow table has these virtual columns, so a mutation that reads one would be recorded and then fail forever.
_MISSING_VIRTUAL_COLUMNS = frozenset(
    (
        *("_block_number", "_block_offset", "_database", "_disk_name", "_part_data_version", "_part_granule_offset"),
        *("_part_index", "_part_starting_offset", "_part_uuid", "_partition_value", "_sample_factor", "_table"),
        "_distance",
    )
)

_COMPARISONS = ("equals", "notEquals", "less", "lessOrEquals", "greater", "greaterOrEquals")


async def checked_mutation(table: StoredTable, statement: Mutate) -> tuple[str, list[str] | None]:
    """Return the canonical commands and the partitions that they name, None for all. Raises ClickHouseError."""
    if statement.mutations_sync not in range(4):
        raise BadArguments(f"setting mutations_sync must be 0, 1, 2 or 3, not {statement.mutations_sync}")
    _check_backlog(table, statement.settings)
    statement = await without_session(table.server, statement, table.structure.schema)
    commands, others = await read_commands(table.server, [statement.commands])
    definition, structure = table.definition, table.structure
    mutator = RowMutator(structure.schema, ANY_PART, table.environment.query_engine, others)

    def job() -> list[str] | None:
        partitions = [command.partition_ids(structure.partition_key) for command in commands]
        # ClickHouse requires determinism by the engine's name, so not of Shared tables (MutationsInterpreter.cpp).
        check_commands(as_reported(definition, table.server.configured), statement, commands)
        validates = _is_on(statement.settings.get("validate_mutation_query", "1"))
        has_lookups = bool(looked_up(structure.schema))  # a command that would compute one again raises
        for command in commands:
            if has_lookups or (command.has_subquery and validates):
                mutator.apply(command, structure.schema.stored.arrow_schema.empty_table())
        return sorted({each for ids in partitions for each in ids}) if all(partitions) else None

    return ", ".join(command.text for command in commands), await table.environment.workers.run("check mutation", job)


async def without_session(server: ServerShare, statement: Mutate, schema: TableSchema) -> Mutate:
    """Return the statement in a form that needs neither this server's name for the table nor the session's zone."""
    zone = statement.settings.get(SESSION_TIME_ZONE, "")
    if not zone and "." not in statement.commands:
        return statement

    def job() -> Mutate:
        actions = children(statement_of(statement.commands), "command_list")
        for action in actions:
            drop_qualifiers(action, statement.database, statement.table, schema)
            if zone:
                _add_time_zone(action, zone, schema)
        return replace(statement, commands=", ".join(map(to_sql, actions)))

    return await server.environment.workers.run("parse mutation", job)


def check_commands(definition: TableDefinition, statement: Mutate, commands: Sequence[MutationCommand]) -> None:
    """Run the commands, without their subqueries, on an empty copy of the table. Blocks; raises ClickHouseError."""
    tree = statement_of(statement.commands)
    is_replicated = isinstance(definition, CreateTable) and definition.engine is Engine.REPLICATED_MERGE_TREE
    for action, command in zip(children(tree, "command_list"), commands, strict=True):
        if not is_mutation(action):
            raise BadArguments(f"{command.text} is not a mutation command")
        if ROW_EXISTS in dict(command.assignments):
            _check_lightweight_delete(definition)
        if isinstance(definition, CreateTable) and definition.log_engine:
            raise NotImplementedInModel(
                f"Table engine {definition.log_engine} doesn't support mutations: use MergeTree"
            )
        if missing := (command.identifiers & _MISSING_VIRTUAL_COLUMNS) - {each.name for each in definition.columns}:
            raise NotImplementedInModel(
                f"Virtual column {min(missing)} is not supported: use _part, _partition_id or _part_offset"
            )
        if is_replicated and not _is_on(statement.settings.get("allow_nondeterministic_mutations", "0")):
            _check_deterministic(action, command)
        if command.has_subquery:
            (action["predicate"],) = parse_expressions("1")
            for each in children(action, "update_assignments"):
                each["children"] = [{"type": "Identifier", "name": each["column_name"]}]
    settings = {
        name: text
        for name, text in statement.settings.items()
        if name != SESSION_TIME_ZONE and (name in VALIDATION_SETTINGS or is_function_setting(name))
    }
    normalised(definition, to_sql(tree), {**settings, "mutations_sync": "0", "alter_sync": "0"})


def _is_on(text: str) -> bool:
    return text.lower() not in ("0", "false")


def _check_backlog(table: StoredTable, settings: Mapping[str, str]) -> None:
    text = settings.get("number_of_mutations_to_throw", "")
    limit = (text.isdecimal() and int(text)) or table.structure.settings.number_of_mutations_to_throw
    if 0 < limit <= (count := len(table.mutations.unfinished())):
        raise TooManyMutations(
            f"Too many unfinished mutations ({count}) in table {table.full_name}: see system.mutations, or raise "
            "number_of_mutations_to_throw"
        )


def _check_lightweight_delete(definition: TableDefinition) -> None:
    if not isinstance(definition, CreateTable) or definition.log_engine:
        raise BadArguments(f"DELETE FROM is not supported for table {definition.table}: use ALTER TABLE … DELETE")
    if definition.projections and definition.settings.get("lightweight_mutation_projection_mode", "throw") == "throw":
        raise SupportIsDisabled(
            f"DELETE FROM is not allowed for table {definition.table}, which has projections: set "
            "lightweight_mutation_projection_mode to 'drop' or 'rebuild', or use ALTER TABLE … DELETE"
        )


def _check_deterministic(action: Node, command: MutationCommand) -> None:
    """Each replica evaluates the expressions by itself, at its own time."""
    advice = "use constants, or set allow_nondeterministic_mutations = 1"
    if command.has_subquery:
        raise BadArguments(f"A mutation of a replicated table with a subquery may be nondeterministic: {advice}")
    for node in walk(action):
        if node["type"] == "Function" and node["name"].lower() in non_deterministic_functions():
            raise BadArguments(
                "A mutation of a replicated table must use only deterministic functions. "
                f"Function '{node['name']}' is non-deterministic: {advice}"
            )


# --- time literals -------------------------------------------------------------------------------------------


def _add_time_zone(action: Node, zone: str, schema: TableSchema) -> None:
    """Give the session's time zone to the mutation's time literals, because it runs later, without the session.

    Each string that is compared with or assigned to a time column that names no zone is converted in place. As in
    ClickHouse, every other expression uses the server's time zone.
    """
    pairs = [(each["column_name"], each["children"][0]) for each in children(action, "update_assignments")]
    for node in in_scope(action):
        if node["type"] == "Function" and node["name"] in _COMPARISONS:
            sides = children(node, "arguments")
            both_ways = zip(sides, reversed(sides), strict=True)
            pairs += [(one["name"], other) for one, other in both_ways if one["type"] == "Identifier"]
    for name, value in pairs:
        data_type = schema.column(name).type.value_type if name in schema else None
        if isinstance(data_type, DateTime) and data_type.zone_name is None and (text := string_of(value)):
            function = "toDateTime64" if isinstance(data_type, DateTime64) else "toDateTime"
            scale = f"{data_type.scale}, " if isinstance(data_type, DateTime64) else ""
            (call,) = parse_expressions(f"{function}({string_literal(text)}, {scale}{string_literal(zone)})")
            del value["value"]
            value.update(call)
