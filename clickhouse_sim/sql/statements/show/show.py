"""SHOW, DESCRIBE, EXISTS and CHECK GRANT."""

from __future__ import annotations

import re
from dataclasses import dataclass

from clickhouse_sim.sql.query.results.answer import Answer
from clickhouse_sim.sql.query.select import Query, query_of
from clickhouse_sim.sql.query.sources.system_views import (
    CLUSTERS,
    ENGINE_TABLES,
    FIXED_TABLES,
    FUNCTIONS,
    SETTINGS,
    constant_select,
)
from clickhouse_sim.sql.servers import Replica, has_table
from clickhouse_sim.sql.session.context import Context, name_at
from clickhouse_sim.sql.session.query_settings import canonical_name
from clickhouse_sim.sql.session.setting_rules import refuse_settings
from clickhouse_sim.sql.statements.show.check_grant import CheckGrant
from clickhouse_sim.sql.text.references import TableName
from replica.api.commands import CheckTable, DescribeTable, ListTables, ShowCreateTable
from replica.api.errors import NotImplementedInModel
from replica.definition.sql_engine.syntax import Node, children, formatted, name_parts, parse, to_sql
from replica.protocol.quoting import string_literal

_ABOUT_ONE_OBJECT = re.compile(
    r"((?:DESCRIBE|EXISTS|SHOW CREATE) (?:(?:TEMPORARY )?TABLE|VIEW|DICTIONARY|DATABASE)|SHOW SETTING) (.*)", re.S
)
_PROCESSES = "SHOW PROCESSLIST"
_CHECK_GRANT = "CHECK GRANT "


@dataclass(frozen=True, slots=True)
class ShowTables:
    """SHOW TABLES [FROM database]."""

    database: str


@dataclass(frozen=True, slots=True)
class ExistsTable:
    """EXISTS [TABLE] table: one row with `result`, 1 or 0."""

    database: str
    table: str


@dataclass(frozen=True, slots=True)
class DescribeQuery:
    """DESCRIBE of a subquery or table function."""

    select: str


Question = (
    Query | ShowTables | ShowCreateTable | ExistsTable | CheckGrant | DescribeTable | DescribeQuery | CheckTable
)


def object_query_tree(sql: str) -> Node:
    """Return a tree for a statement that the engine parses but cannot return as JSON. Raises NotImplementedInModel.

    What follows the keywords has the grammar of a FROM clause, so it is parsed as one.
    """
    canonical = formatted(sql)
    if canonical.startswith(_PROCESSES):
        return parse(f"SELECT * FROM system.processes ORDER BY elapsed DESC{canonical.removeprefix(_PROCESSES)}")
    if canonical.startswith(_CHECK_GRANT):
        return {"type": "CheckGrantQuery", "text": canonical.removeprefix(_CHECK_GRANT)}
    found = _ABOUT_ONE_OBJECT.fullmatch(canonical)
    if found is None:
        keywords = re.split(r"[^A-Z ]", canonical)[0].strip()
        raise NotImplementedInModel(f"{keywords} is not supported")
    tree = parse(f"SELECT * FROM {found[2]}")
    (select,) = children(tree, "list_of_selects")
    if "settings" in select:
        tree["settings_ast"] = select.pop("settings")
    return {
        **tree,
        "type": "ObjectQuery",
        "keywords": found[1].replace("TEMPORARY ", ""),
        "is_temporary": "TEMPORARY" in found[1],
    }


def parse_object_query(tree: Node, context: Context) -> Question:
    refuse_settings(tree["keywords"].rpartition(" ")[0], context.settings)
    (select,) = children(tree, "list_of_selects")
    named = children(select, "tables")[0]["table_expression"].get("database_and_table_name")
    if named is None:
        return DescribeQuery(to_sql(select))
    database, name = [name_at(tree, "database") or context.database, *name_parts(named)][-2:]
    match tree["keywords"]:
        case "DESCRIBE TABLE" if TableName(database, name) in (
            *ENGINE_TABLES,
            *FIXED_TABLES,
            CLUSTERS,
            SETTINGS,
            FUNCTIONS,
        ):
            return DescribeQuery(to_sql(select))
        case "DESCRIBE TABLE":
            return DescribeTable(database, name)
        case "EXISTS TABLE":
            return ExistsTable(database, name)
        case "EXISTS VIEW" | "EXISTS DICTIONARY" as keywords:
            sql = (
                f"SELECT count() > 0 AS result FROM system.tables WHERE engine ILIKE '%{keywords.split()[1]}' "
                f"AND database = {string_literal(database)} AND name = {string_literal(name)}"
            )
        case "SHOW CREATE DATABASE":
            return ShowCreateTable(name, "")
        case "EXISTS DATABASE":
            sql = f"SELECT count() > 0 AS result FROM system.databases WHERE name = {string_literal(name)}"
        case "SHOW SETTING":
            sql = f"SELECT value FROM system.settings WHERE name = {string_literal(canonical_name(name))}"
        case _:
            return ShowCreateTable(database, name)
    return query_of(parse(sql), context)


def parse_show(tree: Node, context: Context) -> ShowTables | Query:
    """Translate a listing to a SELECT (InterpreterShowTablesQuery.cpp, InterpreterShowColumnsQuery.cpp)."""
    if not any(value for key, value in tree.items() if key not in ("type", "from")):
        return ShowTables(name_at(tree, "from") or context.database)
    sql, key = _listing(tree, context)
    if "like" in tree:
        operator = "ILIKE" if tree.get("case_insensitive_like") else "LIKE"
        if tree.get("not_like"):
            operator = f"NOT {operator}"
        sql += f" AND {key} {operator} {string_literal(tree['like'])}"
    if "where_expression" in tree:
        sql += f" AND ({to_sql(tree['where_expression'])})"
    limit = f" LIMIT {to_sql(tree['limit_length'])}" if "limit_length" in tree else ""
    return query_of(parse(f"{sql} ORDER BY {key}{limit}"), context)


def _expanded(name: str) -> str:
    """Return an expression for a name with macros."""
    pieces = enumerate(map(string_literal, re.split(r"\{(\w+)\}", name)))
    return " || ".join(f"getMacro({piece})" if number % 2 else piece for number, piece in pieces)


def _listing(tree: Node, context: Context) -> tuple[str, str]:
    """Return a SELECT that ends in a WHERE clause, and the column to match and sort by."""
    if tree["type"] == "ShowColumnsQuery":
        database, table = map(string_literal, context.table_of(tree))
        return (
            "SELECT name AS field, type, if(match(type, '^(LowCardinality.)?Nullable'), 'YES', 'NO') AS `null`, "
            "trim(if(is_in_primary_key, 'PRI', '') || if(is_in_sorting_key, ' SOR', '')) AS key, "
            "nullIf(default_expression, '') AS default, '' AS extra "
            f"FROM system.columns WHERE database = {database} AND table = {table}"
        ), "field"
    if tree.get("databases"):
        return "SELECT name FROM system.databases WHERE 1", "name"
    if tree.get("clusters"):
        return "SELECT DISTINCT cluster FROM system.clusters WHERE 1", "cluster"
    if "cluster_str" in tree:
        columns = "cluster, shard_num, replica_num, host_name, host_address, port"
        return (
            f"SELECT {columns} FROM system.clusters WHERE cluster = {_expanded(tree['cluster_str'])}",
            "replica_num",
        )
    if tree.get("settings"):
        return (
            f"SELECT name, type, value FROM system.settings WHERE {'changed' if tree.get('changed') else 1}",
            "name",
        )
    database = string_literal(name_at(tree, "from") or context.database)
    if tree.get("dictionaries"):
        return f"SELECT name FROM system.dictionaries WHERE database = {database}", "name"
    if tree.get("temporary"):
        names = constant_select("name String", [(name,) for name in context.temporary_tables])
        return f"{names} WHERE 1", "name"
    if other := [key for key in ("merges", "caches") if tree.get(key)]:
        raise NotImplementedInModel(f"SHOW {other[0].upper()} is not supported")
    columns = "name, engine" if tree.get("full") else "name"
    return f"SELECT {columns} FROM system.tables WHERE database = {database}", "name"


def show_tables(database: str, client: Replica) -> Answer:
    """Return the names of a database's tables."""
    names = sorted(row["name"] for row in client.execute(ListTables()) if row["database"] == database)
    return Answer(("name",), tuple((name,) for name in names))


def exists(statement: ExistsTable, client: Replica) -> Answer:
    """Return 1 if the server has the table, and 0 otherwise."""
    return Answer(("result",), ((int(has_table(client, statement.database, statement.table)),),))


def describe(statement: DescribeTable | ShowCreateTable, client: Replica) -> Answer:
    """Return one row for each column of a table, or the one row of SHOW CREATE."""
    rows = client.execute(statement)
    return Answer(tuple(rows[0]), tuple(tuple(row.values()) for row in rows))
