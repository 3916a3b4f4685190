"""CREATE DATABASE, TABLE, VIEW and MATERIALIZED VIEW (ClickHouse: InterpreterCreateQuery.cpp)."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

from clickhouse_sim.sql.query.columns import select_columns
from clickhouse_sim.sql.servers import Replica
from clickhouse_sim.sql.session.context import Context, name_at
from clickhouse_sim.sql.session.query_settings import setting_type
from clickhouse_sim.sql.session.setting_rules import refuse_settings
from clickhouse_sim.sql.session.temporary.names import TEMPORARY_DATABASE
from clickhouse_sim.sql.statements.create.declared import is_declared
from clickhouse_sim.sql.statements.create.dictionaries import parse_dictionary
from clickhouse_sim.sql.statements.create.refresh import with_refresh
from clickhouse_sim.sql.statements.create.special import merged_columns
from clickhouse_sim.sql.statements.create.tables import (
    copy_structure,
    fold_constant,
    merge_table,
    parse_table,
    qualify_lookups,
    set_columns,
)
from clickhouse_sim.sql.statements.create.views import (
    apply_aliases,
    parse_materialized_view,
    parse_plain_view,
    target_of,
)
from clickhouse_sim.sql.text.references import (
    Reference,
    identifier,
    is_lookup_call,
    qualify,
    references,
    table_references,
)
from replica.api.commands import (
    UNKNOWN_COLUMNS,
    CreateDatabase,
    CreateDeclaredDatabase,
    CreateDistributed,
    CreatePlainView,
    CreateReplicatedDatabase,
    CreateView,
    Definition,
    DescribeTable,
    ListTables,
)
from replica.api.errors import (
    BadArguments,
    ClickHouseError,
    IncorrectQuery,
    NotImplementedInModel,
    UnknownDatabaseEngine,
)
from replica.definition.metadata.table_syntax import KEYS, columns_of, comment_of
from replica.definition.sql_engine.syntax import (
    Node,
    children,
    copied,
    name_parts,
    parse,
    settings_of,
    string_of,
    to_sql,
    walk,
)
from replica.protocol.quoting import backquote, string_literal

_UNSUPPORTED = {
    "is_window_view": "WINDOW VIEW is not supported: use a materialized view",
    "is_clone_as": "CLONE AS is not supported: use CREATE TABLE … AS, then ATTACH PARTITION … FROM",
    "as_table_function": "CREATE TABLE … AS a table function is not supported: use CREATE VIEW",
}


@dataclass(frozen=True, slots=True)
class DerivedCreate:
    """A CREATE that depends on existing tables. If `fill_select` is not empty, its rows go into the new table."""

    tree: Node
    context: Context
    fill_select: str = ""

    def resolve(self, server: Replica) -> Definition:
        """Return the definition, with columns from the server's tables. Raises ClickHouseError."""
        tree = copied(self.tree)
        if tree.get("as_table"):
            copy_structure(tree, self.context, server)
        elif aliases := _untyped_lookups(tree):
            _set_types(aliases, tree, self.context, server)
        elif "select" not in tree:
            set_columns(tree, merged_columns(merge_table(tree, self.context), server))
        elif _reads_unknown_structure(tree, self.context, server):
            return _unanalyzed(tree, self.context)
        else:
            existing = {(row["database"], row["name"]) for row in server.execute(ListTables())}
            for each in _ambiguous_names(tree, self.context):
                if (each.name.database, each.name.table) in existing:
                    each.replace(identifier(each.name.database, each.name.table))
            is_view = tree.get("is_ordinary_view") or tree.get("is_materialized_view")
            if is_view and children(tree.get("columns_list", {}), "columns"):
                return _as_declared(tree, self.context)
            selected = select_columns(to_sql(tree["select"]), self.context, server)
            if tree.get("is_ordinary_view"):
                return _with_options(parse_plain_view(tree, self.context, tuple(selected)), tree)
            if not children(tree.get("columns_list", {}), "columns") and target_of(tree, self.context) is None:
                set_columns(tree, selected)
        return _definition(tree, self.context)

    def as_declared(self) -> Definition:
        """Return the definition of a statement that a server has written with all columns, reading no table."""
        return _as_declared(copied(self.tree), self.context)


def _as_declared(tree: Node, context: Context) -> Definition:
    if tree.get("is_ordinary_view"):
        return _with_options(parse_plain_view(tree, context), tree)
    return _definition(tree, context)


def parse_create(tree: Node, context: Context) -> Definition | CreateDatabase | DerivedCreate:
    """Return the command of a CREATE or REPLACE statement. Raises ClickHouse's error for an invalid definition."""
    for key, refusal in _UNSUPPORTED.items():
        if tree.get(key):
            raise NotImplementedInModel(refusal)
    tree = copied(tree)
    if context.is_on("create_if_not_exists") and not _replaces(tree):
        tree["if_not_exists"] = True
    if not name_at(tree, "table"):
        return _database(tree, context)
    if name_at(tree, "database") == TEMPORARY_DATABASE:
        _set_temporary_engine(tree, context)
    qualify_lookups(children(tree.get("columns_list", {}), "columns"), context)
    if tree.get("is_dictionary"):
        return _with_options(parse_dictionary(tree, context), tree)
    is_merge = tree.get("storage", {}).get("engine", {}).get("name") == "Merge"
    if tree.get("as_table") or _untyped_lookups(tree) or (is_merge and not tree.keys() & {"columns_list", "select"}):
        return DerivedCreate(tree, context)
    if "select" in tree:
        qualify(tree["select"], context.database)
        apply_aliases(tree)
        if tree.get("is_ordinary_view") and is_parameterized(tree):
            return _with_options(parse_parameterized_view(tree, context), tree)
        is_view = tree.get("is_materialized_view") or tree.get("is_ordinary_view")
        fills = tree.get("is_populate") if is_view else not tree.get("is_create_empty")
        if fills or target_of(tree, context) is None or _ambiguous_names(tree, context):
            return DerivedCreate(tree, context, to_sql(tree["select"]) if fills else "")
    definition = _definition(tree, context)
    if (
        isinstance(definition, CreateDistributed)
        and definition.target_database == "system"
        and not definition.columns
    ):
        return DerivedCreate({**tree, "as_database": "system", "as_table": definition.target_table}, context)
    return definition


def _untyped_lookups(tree: Node) -> list[Node]:
    """Return the ALIAS columns of a table whose type depends on a dictionary."""
    columns = [] if "select" in tree else children(tree.get("columns_list", {}), "columns")
    untyped = (each for each in columns if each.get("default_specifier") == "ALIAS" and "data_type" not in each)
    return [each for each in untyped if any(map(is_lookup_call, walk(each["default_expression"])))]


def _set_types(aliases: list[Node], tree: Node, context: Context, server: Replica) -> None:
    typed = (each for each in columns_of(tree) if each.type)
    structure = string_literal(", ".join(f"{backquote(each.name)} {each.type}" for each in typed))
    for alias in aliases:
        select = f"SELECT {to_sql(alias['default_expression'])} AS __value FROM null({structure})"
        declared: Node = {}
        set_columns(declared, select_columns(select, context, server))
        alias["data_type"] = children(declared["columns_list"], "columns")[0]["data_type"]


def _reads_unknown_structure(tree: Node, context: Context, server: Replica) -> bool:
    """Return True for a view that depends on columns which only another system knows."""
    if not (tree.get("is_ordinary_view") or tree.get("is_materialized_view")):
        return False
    for name in table_references(tree["select"], context.database):
        try:
            server.execute(DescribeTable(name.database, name.table))
        except NotImplementedInModel:
            return True
        except ClickHouseError:
            pass  # the analysis reports it, unless the SQL engine has that table
    return False


def _unanalyzed(tree: Node, context: Context) -> Definition:
    """Return a view whose SELECT can never run, with the columns that it lists."""
    if tree.get("is_ordinary_view"):
        return _with_options(parse_plain_view(tree, context, UNKNOWN_COLUMNS), tree)
    if not columns_of(tree) and target_of(tree, context) is None:
        set_columns(tree, UNKNOWN_COLUMNS)
        # The keys of its own engine would name unknown columns.
        tree["targets"] = parse("CREATE MATERIALIZED VIEW v ENGINE = Null AS SELECT 1")["targets"]
    return _definition(tree, context)


def _set_temporary_engine(tree: Node, context: Context) -> None:
    refuse_settings("CREATE TEMPORARY TABLE", context.settings)
    default = {"name": context.settings.get("default_temporary_table_engine", "Memory")}
    engine = tree.setdefault("storage", {}).setdefault("engine", default)["name"]
    if engine.startswith("Replicated"):
        raise IncorrectQuery("A temporary table cannot be replicated: remove ENGINE")
    if engine not in ("Memory", "Null"):
        raise NotImplementedInModel(f"A temporary table with engine {engine} is not supported: use Memory")


def _ambiguous_names(tree: Node, context: Context) -> list[Reference]:
    """Return the bare names after IN. Each is a table if one exists, and otherwise a column."""
    found = references(tree["select"], context.database)
    return [each for each in found if each.table_expression is None and len(name_parts(each.node)) == 1]


def _definition(tree: Node, context: Context) -> Definition:
    parser = parse_materialized_view if tree.get("is_materialized_view") else parse_table
    found = parser(tree, context)
    return _with_options(with_refresh(found, tree) if isinstance(found, CreateView) else found, tree)


def _with_options(definition: Definition, tree: Node) -> Definition:
    return replace(
        definition,
        if_not_exists=bool(tree.get("if_not_exists")),
        uuid=tree.get("uuid", ""),
        comment=comment_of(tree),
        or_replace=_replaces(tree),
        must_exist=bool(tree.get("replace_table") and not tree.get("create_or_replace")),
    )


def _replaces(tree: Node) -> bool:
    return any(tree.get(key) for key in ("replace_table", "replace_view", "create_or_replace"))


def _database(tree: Node, context: Context) -> CreateDatabase:
    storage = tree.get("storage", {})
    engine = storage.get("engine", {"name": "Atomic"})
    common = (name_at(tree, "database"), bool(tree.get("if_not_exists")), tree.get("uuid", ""), comment_of(tree))
    if context.is_cloud and engine["name"] in ("Atomic", "Replicated", "Shared"):
        return CreateReplicatedDatabase(*common)
    if engine["name"] == "Atomic":
        return CreateDatabase(*common)
    if is_declared(storage):
        return CreateDeclaredDatabase(*common, clauses=to_sql(storage).strip().removeprefix("ENGINE = "))
    if engine["name"] != "Replicated":
        raise UnknownDatabaseEngine(f"Database engine {engine['name']} is not supported: use Atomic or Replicated")
    if storage.keys() & {*KEYS, "ttl_table"}:
        raise BadArguments("Database engine Replicated cannot have keys or a TTL: remove them")
    names, arguments = ("zookeeper_path", "shard_name", "replica_name"), children(engine, "arguments")
    if len(arguments) > len(names):
        raise BadArguments("Replicated database requires 3 arguments: zookeeper path, shard name and replica name")
    given: dict[str, Any] = {}
    for name, argument in zip(names, arguments, strict=False):
        fold_constant(argument, context)
        if (text := argument["name"] if argument["type"] == "Identifier" else string_of(argument)) is None:
            raise BadArguments(f"Database engine Replicated requested literal argument: quote {to_sql(argument)}")
        given[name] = text
    own = {name: text for name, text in settings_of(storage.get("settings")).items() if not setting_type(name)}
    return CreateReplicatedDatabase(*common, **given, settings=own)


def is_parameterized(tree: Node) -> bool:
    return any(node["type"] == "QueryParameter" for node in walk(tree["select"]))


def parse_parameterized_view(tree: Node, context: Context) -> CreatePlainView:
    """Parse CREATE VIEW with `{name:Type}` placeholders. Its columns depend on the arguments, so none are stored.

    Raises NotImplementedInModel if a parameter names a table.
    """
    select = tree["select"]
    tables = tuple(dict.fromkeys((each.database, each.table) for each in table_references(select, context.database)))
    if any(not all(name) for name in tables):
        raise NotImplementedInModel("A parameter of a view cannot name a table: create a view for each table")
    return CreatePlainView(*context.table_of(tree), to_sql(select), (), tables)
