"""CREATE TABLE: defaults from the query's settings, and structure taken from another table."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from clickhouse_sim.sql.query.columns import select_columns
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.query.sources.server_functions import refuse_server_calls
from clickhouse_sim.sql.query.sources.sources import GivenSource
from clickhouse_sim.sql.query.sources.system_views import is_built_in
from clickhouse_sim.sql.servers import Replica, has_table
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.setting_rules import refuse_settings
from clickhouse_sim.sql.statements.cloud import replicate_engine
from clickhouse_sim.sql.statements.create.declared import is_declared
from clickhouse_sim.sql.statements.create.forwarders import parse_alias, parse_distributed
from clickhouse_sim.sql.statements.create.special import JOIN_SETTINGS, SPECIAL_ENGINES, special_table
from clickhouse_sim.sql.text.references import TableName, is_lookup_call, qualify
from replica.api.commands import (
    UNKNOWN_COLUMNS,
    ColumnDefinition,
    CreateMemoryTable,
    CreateSpecialTable,
    CreateTable,
    Definition,
    DescribeTable,
    Engine,
    ShowCreateTable,
    TableDefinition,
)
from replica.api.errors import (
    BadArguments,
    IncorrectQuery,
    NotImplementedInModel,
    UnknownStorage,
    error_class,
)
from replica.definition.expression.settings import is_function_setting
from replica.definition.metadata.clauses import column_text
from replica.definition.metadata.merge_patterns import merged_tables
from replica.definition.metadata.settings import is_table_setting, shapes_definition
from replica.definition.metadata.shadow_table import SUSPICIOUS_TYPES, normalised
from replica.definition.metadata.stored_settings import clickhouse_defaults
from replica.definition.metadata.table_syntax import KEYS, table_definition
from replica.definition.sql_engine.syntax import (
    Node,
    children,
    parse,
    settings_of,
    string_node,
    string_of,
    to_sql,
    walk,
)
from replica.protocol.configured import Configured
from replica.protocol.time_zone import SERVER_ZONE
from replica.schema import parse_type
from replica.schema.types.moments import uses_server_zone

_VALIDATION_SETTINGS = (
    "allow_suspicious_",
    "allow_experimental_",
    "enable_",
    "create_table_empty_primary_key",
    "allow_statistics",
    "allow_metadata_only_",
    "allow_minmax_index_for_json",
    "validate_experimental_",
    "allow_non_metadata_alters",
    "materialize_ttl_after_modify",
)


def parse_table(tree: Node, context: Context) -> Definition:
    """Return the definition of a table of any engine."""
    fold_arguments(tree, context)
    match _engine(tree):
        case "Alias":
            return parse_alias(tree, context)
        case "Distributed":
            return parse_distributed(tree, context, validation_settings(context))
    return parse_storing_table(tree, context)


def parse_storing_table(tree: Node, context: Context) -> TableDefinition:
    """Return the validated definition of a MergeTree, Memory, Null or special table."""
    storage = tree.setdefault("storage", {})
    context = replace(context, settings={**context.settings, **_take_query_settings(tree)})
    storage.setdefault("engine", {"name": context.changed_settings.get("default_table_engine", "MergeTree")})
    if _engine(tree) == "None":
        raise error_class(119, "ENGINE_REQUIRED")("The table needs an ENGINE, because default_table_engine is None")
    if context.is_cloud:
        replicate_engine(storage["engine"])
    elif _engine(tree).startswith("Shared"):
        raise UnknownStorage(f"Table engine {_engine(tree)} exists only on ClickHouse Cloud: use --deployment cloud")
    if is_declared(storage):
        _keep_only_columns(tree)
    if _engine(tree) in SPECIAL_ENGINES or is_declared(storage):
        if any(children(tree.get("columns_list", {}), key) for key in ("indices", "projections")):
            raise BadArguments(f"Engine {_engine(tree)} has no indices or projections: remove them")
        columns = parse_storing_table({**tree, "storage": {"engine": {"name": "Memory"}}}, context)
        assert isinstance(columns, CreateMemoryTable)
        table = special_table(storage, columns, context.database)
        if table.engine == "Merge":
            merged_tables(table, [])  # checks the patterns
        return table
    apply_column_settings(children(tree.get("columns_list", {}), "columns"), context)
    definition = table_definition(tree, *context.table_of(tree))
    if not definition.columns:
        raise IncorrectQuery("A table needs a list of columns, AS another table, or AS SELECT")
    if isinstance(definition, CreateTable):
        definition = _as_configured(definition, storage["engine"], context.profile.configured)
    definition = normalised(definition, settings=validation_settings(context))
    refuse_session_zone(((column.name, column.type) for column in definition.columns), context)
    return definition


def refuse_session_zone(columns: Iterable[tuple[str, str]], context: Context) -> None:
    """Refuse a new column, given by its name and type, that would take its time zone from the session.

    In ClickHouse such a column has that zone only on one server, and only until the table is loaded again.
    """
    if not SERVER_ZONE.is_named(zone := context.settings.get("session_timezone", "")):
        for name, type_text in columns:
            if "DateTime" in type_text and uses_server_zone(parse_type(type_text)):
                raise NotImplementedInModel(
                    f"Setting session_timezone is not supported for the new column {name}, which ClickHouse would "
                    f"keep in {zone} until the next restart: name the zone in its type, as in DateTime('{zone}'), "
                    "or add SETTINGS session_timezone = ''"
                )


def _as_configured(definition: CreateTable, engine: Node, configured: Configured) -> CreateTable:
    """Add the configuration's default path, and those of its table settings that shape the definition."""
    is_replicated = definition.engine is Engine.REPLICATED_MERGE_TREE
    if is_replicated and next(map(string_of, children(engine, "arguments")), None) is None:
        definition = replace(
            definition,
            zookeeper_path=configured.replica_path or definition.zookeeper_path,
            replica_name=configured.replica_name or definition.replica_name,
        )
    defaults = configured.table_defaults(is_replicated=is_replicated).items()
    added = {name: text for name, text in defaults if shapes_definition(name) and name not in definition.settings}
    return replace(definition, settings={**definition.settings, **added})


def merge_table(tree: Node, context: Context) -> CreateSpecialTable:
    """Return a Merge table without its columns."""
    fold_arguments(tree, context)
    return special_table(tree["storage"], CreateMemoryTable(*context.table_of(tree), ()), context.database)


def _keep_only_columns(tree: Node) -> None:
    """The columns of a declared table are validated as those of a Memory table."""
    if not children(tree.get("columns_list", {}), "columns"):
        set_columns(tree, UNKNOWN_COLUMNS)
    _remove_merge_tree_elements(tree["columns_list"])


def _remove_merge_tree_elements(elements: Node) -> None:
    elements.update(indices={}, projections={})
    for column in children(elements, "columns"):
        column.pop("ttl", None)


def apply_column_settings(columns: Iterable[Node], context: Context) -> None:
    """Change column declarations in place, as the query's settings say."""
    for column in columns:
        refuse_server_calls(column, context.user)
        family = column.get("data_type", {}).get("name")
        if family == "Nested" and not context.is_on("flatten_nested", default=True):
            raise NotImplementedInModel("flatten_nested = 0 is not supported: use Array(Tuple(…)) instead of Nested")
        if family is None and "default_expression" in column:
            refuse_settings("a column without a type", context.settings)
        if family not in (None, "Nullable") and context.is_on("data_type_default_nullable"):
            column.setdefault("null_modifier", True)


def qualify_lookups(columns: Iterable[Node], context: Context) -> None:
    """Add the current database to the dictionaries that column declarations read, in place."""
    for column in columns:
        if any(map(is_lookup_call, walk(default := column.get("default_expression", {})))):
            qualify(default, context.database)


def validation_settings(context: Context) -> dict[str, str]:
    """Return the query's settings that decide how the engine treats a CREATE or ALTER."""
    settings = {} if context.profile.is_stored else dict.fromkeys(SUSPICIOUS_TYPES, "0")
    for name, text in context.changed_settings.items():
        if name.startswith(_VALIDATION_SETTINGS) or (is_function_setting(name) and name != "session_timezone"):
            settings[name] = text
    return settings


def fold_arguments(tree: Node, context: Context) -> None:
    """Evaluate, in place, the engine's paths and names that are expressions, such as `'/t/' || currentDatabase()`."""
    engine = _engine(tree)
    leading = 3 if engine in ("Alias", "Distributed", "Merge", "KeeperMap") else 2 * engine.startswith("Replicated")
    for argument in children(tree.get("storage", {}).get("engine", {}), "arguments")[:leading]:
        if argument.get("name") != "REGEXP":
            fold_constant(argument, context)


def fold_constant(argument: Node, context: Context) -> None:
    """Replace a function of constants by its value as a string, in place."""
    if argument["type"] == "Function" and all(node["type"] != "Identifier" for node in walk(argument)):
        query = QueryResult(f"SELECT toString({to_sql(argument)})", context, GivenSource({}))
        value = "".join(output.text for output in query.formatted("RawBLOB"))
        argument.clear()
        argument.update(string_node(value))


def set_columns(tree: Node, columns: Iterable[ColumnDefinition]) -> None:
    listed = parse(f"CREATE TABLE t ({', '.join(map(column_text, columns))})")["columns_list"]
    tree["columns_list"] = {**tree.get("columns_list", {}), "columns": listed["columns"]}


def copy_structure(tree: Node, context: Context, server: Replica) -> None:
    """Complete `CREATE TABLE … AS other` in place. A new MergeTree engine inherits the keys that it omits."""
    name = context.table_of(tree, "as_")
    other: Node = {}
    if name[0] != "system":
        other = parse(server.execute(ShowCreateTable(*name))[0]["statement"])
        if not has_table(server, *name):
            server.execute(DescribeTable(*name))  # raises for a detached table, which SHOW CREATE shows
    if is_built_in(TableName(*name)):
        set_columns(other, select_columns(f"SELECT * FROM {name[0]}.{name[1]}", context, server))
    elif name[0] == "system" or other.get("is_dictionary"):
        set_columns(
            other, (ColumnDefinition(row["name"], row["type"]) for row in server.execute(DescribeTable(*name)))
        )
    if "comment" in other:
        tree.setdefault("comment", other["comment"])
    if not _engine(tree):
        if "storage" not in other:
            raise IncorrectQuery(f"Cannot copy the engine of {'.'.join(name)}, a view or system table: add ENGINE")
        tree["storage"] = {**other["storage"], **tree.get("storage", {})}
    if _engine(tree) == "Alias":
        return
    tree.setdefault("columns_list", other.get("columns_list", {}))
    elements = tree["columns_list"]
    if _engine(tree).endswith("MergeTree"):
        inherited = {key: node for key, node in other.get("storage", {}).items() if key in KEYS}
        tree["storage"] = {**inherited, **tree["storage"]}
        return
    _remove_merge_tree_elements(elements)


def _engine(tree: Node) -> str:
    return str(tree.get("storage", {}).get("engine", {}).get("name", ""))


def _take_query_settings(tree: Node) -> dict[str, str]:
    """Remove and return the query's settings, which ClickHouse also accepts among the table's."""
    clause = tree["storage"].get("settings", {"changes": []})
    if is_declared(tree["storage"]):  # many also have all format settings
        return settings_of(tree.get("settings_ast"))
    own = JOIN_SETTINGS if _engine(tree) == "Join" else ()
    taken = {
        name: text
        for name, text in settings_of(clause).items()
        if not is_table_setting(name) and name in clickhouse_defaults("settings") and name not in own
    }
    clause["changes"] = [each for each in clause.get("changes", []) if each["name"] not in taken]
    return {**taken, **settings_of(tree.get("settings_ast"))}


def stored_tree(replica: Replica, database: str, table: str) -> Node:
    """Return the syntax tree of a table's stored definition. Raises UnknownTable."""
    return parse(replica.execute(ShowCreateTable(database, table))[0]["statement"])
