"""CREATE DICTIONARY (getDictionaryConfigurationFromAST.cpp). Only a source on the same server is ever read."""

from __future__ import annotations

import uuid

from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import checked_settings
from clickhouse_sim.sql.statements.create.tables import fold_constant
from clickhouse_sim.sql.text.references import qualify, table_references
from replica.api.commands import ColumnDefinition, CreateMemoryTable, CreateSpecialTable
from replica.api.errors import BadArguments
from replica.definition.metadata.clauses import qualified
from replica.definition.metadata.shadow_table import normalised
from replica.definition.sql_engine.engine import ENGINE
from replica.definition.sql_engine.guard import check_access
from replica.definition.sql_engine.rows import assignments
from replica.definition.sql_engine.syntax import Node, children, copied, parse, settings_of, string_of, to_sql, walk
from replica.protocol.quoting import backquote

_THIS_SERVER = ("localhost", "127.0.0.1", "::1")
_NO_SOURCE = "CREATE DICTIONARY d (k UInt64) PRIMARY KEY k SOURCE(NULL()) LAYOUT(DIRECT())"


def parse_dictionary(tree: Node, context: Context) -> CreateSpecialTable:
    """Raises ClickHouse's error for an invalid definition. The source is not checked until it is loaded."""
    name, clauses = context.table_of(tree), tree["dictionary"]
    if "source" not in clauses:
        raise BadArguments("A dictionary needs a SOURCE")
    _validate(tree)
    attributes = children(tree, "dictionary_attributes_list")
    keys = [each["name"] for each in children(clauses, "primary_key")]
    ranges = [clauses.get("range", {}).get(f"{end}_attr_name") for end in ("min", "max")]
    order = [*keys, *filter(None, ranges)]
    attributes = sorted(
        attributes, key=lambda each: order.index(each["name"]) if each["name"] in order else len(order)
    )
    columns = tuple(ColumnDefinition(each["name"], to_sql(each["attr_type"])) for each in attributes)
    facts, queries = _source(clauses["source"], attributes, name[0], context)
    tables: list[tuple[str, str]] = []
    settings = assignments(checked_settings(settings_of(clauses.get("dict_settings"))))
    for key, text in queries.items():
        check_access(query := parse(text))
        if query["type"] != "SelectWithUnionQuery":
            raise BadArguments(f"The {key} of a dictionary must be a SELECT")
        qualify(query, "default")
        tables += [(each.database, each.table) for each in table_references(query, "default")]
        facts[key] = f"SELECT * FROM ({to_sql(query)}) SETTINGS {settings}" if settings else to_sql(query)
    if any(database == "system" and table != "numbers" for database, table in tables):
        facts["refusal"] = "a system table is not supported as its source. Copy the rows to a table"
    for end in ("min", "max"):
        facts[f"lifetime_{end}"] = str(clauses.get("lifetime", {}).get(f"{end}_sec", 0))
    bare = {**parse(_NO_SOURCE), **{key: tree[key] for key in ("dictionary_attributes_list", "dictionary")}}
    return CreateSpecialTable(
        *name,
        normalised(CreateMemoryTable(*name, columns)).columns,
        engine="Dictionary",
        clauses=to_sql(bare).removeprefix("CREATE DICTIONARY d "),
        arguments={**facts, "layout": clauses["layout"]["layout_type"], "keys": str(len(keys))},
        joined=tuple(dict.fromkeys(each for each in tables if each[0] != "system")),
    )


def _validate(tree: Node) -> None:
    """Create the dictionary in the engine without its source, in a database of its own."""
    database = f"_dictionary_check_{uuid.uuid4().hex}"
    checked = parse(_NO_SOURCE.replace(" d ", f" {database}.d "))
    checked["dictionary"] = {**copied(tree["dictionary"]), "source": checked["dictionary"]["source"]}
    checked["dictionary"].pop("dict_settings", None)
    checked["dictionary_attributes_list"] = tree["dictionary_attributes_list"]
    with ENGINE.connect() as connection:
        connection.query(f"CREATE DATABASE {database} ENGINE = Atomic")
        try:
            connection.query(to_sql(checked))
        finally:
            connection.query(f"DROP DATABASE {database} SYNC")


def _source(
    source: Node, attributes: list[Node], database: str, context: Context
) -> tuple[dict[str, str], dict[str, str]]:
    """Return what is known about the source, and its queries."""
    kind, given = source["name"].lower(), {}
    for pair in (node for node in walk(source) if node["type"] == "Pair"):
        key, value = pair["first"].lower(), pair["second"]
        if kind == "clickhouse":
            fold_constant(value, context)
            given[key] = value["name"] if value["type"] == "Identifier" else string_of(value) or ""
    if kind == "null":
        return {"source": "Null"}, {}
    if kind != "clickhouse" or given.get("host", "localhost") not in _THIS_SERVER or "name" in given:
        what = f"SOURCE({kind.upper()})"
        if kind == "clickhouse":
            what += " on another host or from a named collection"
        return {"refusal": f"{what} is not supported, because nothing connects anywhere. Use a local table"}, {}
    if "update_field" in given:
        return {"refusal": "UPDATE_FIELD is not supported. Remove it, so that each reload reads all rows"}, {}
    if bool(given.get("table")) == bool(given.get("query")):
        raise BadArguments("SOURCE(CLICKHOUSE(…)) needs either TABLE or QUERY")
    table = qualified(given.get("db") or database, given["table"]) if given.get("table") else ""
    if table:
        values = (
            f"{to_sql(each['expression'])} AS " + backquote(each["name"])
            if "expression" in each
            else backquote(each["name"])
            for each in attributes
        )
        where = f" WHERE {given['where']}" if given.get("where") else ""
        given["query"] = f"SELECT {', '.join(values)} FROM {table}{where}"
    queries = {key: given[key].replace("{condition}", "1") for key in ("query", "invalidate_query") if given.get(key)}
    return {"source": f"ClickHouse: {table or '.'}"}, queries
