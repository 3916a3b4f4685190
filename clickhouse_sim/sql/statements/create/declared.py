"""Definitions that name other systems. They are stored, but neither the SQL engine nor a server ever runs them."""

from __future__ import annotations

from clickhouse_sim.sql.text.references import identifier
from replica.api.commands import DECLARED_ENGINES, DICTIONARY_TABLE, TABLE_FUNCTIONS
from replica.definition.sql_engine.syntax import Node, walk

DECLARED_DATABASES = (
    *("PostgreSQL", "MaterializedPostgreSQL", "MySQL", "MaterializedMySQL", "SQLite", "DataLakeCatalog", "Iceberg"),
    *("S3", "HDFS", "URL", "Filesystem", "Backup", "Remote", "RemoteSecure"),
)

# The table functions that have an engine of the same name, apart from those that the SQL engine may run.
_ENGINE_OF = {
    engine.lower(): engine
    for engine in DECLARED_ENGINES - {"GenerateRandom", "FuzzJSON", "FuzzQuery", "Loop", "Obfuscate"}
}


def is_declared(storage: Node) -> bool:
    """Return whether an ENGINE clause, of a table or a database, names an engine that the model lacks."""
    engine = storage.get("engine", {})
    if engine.get("kind") == "DATABASE_ENGINE":
        return engine["name"] in DECLARED_DATABASES
    return engine.get("name") in (*DECLARED_ENGINES, "Dictionary")


def own_engine(storage: Node) -> str:
    """Return the name under which the model knows the engine of a table."""
    return DICTIONARY_TABLE if storage["engine"]["name"] == "Dictionary" else str(storage["engine"]["name"])


def replace_table_functions(create: Node) -> None:
    """Turn `CREATE TABLE … AS s3(…)` into ENGINE = S3(…), and such a call in a view into a name, in place."""
    if engine := _engine_of(call := create.get("as_table_function", {})):
        del create["as_table_function"]
        create["storage"] = {"type": "Storage", "engine": {**call, "name": engine, "kind": "TABLE_ENGINE"}}
    if not (create.get("is_ordinary_view") or create.get("is_materialized_view")):
        return
    for node in list(walk(create.get("select", {}))):
        if _engine_of(call := node.get("table_function", {})):
            del node["table_function"]
            table = {**identifier(TABLE_FUNCTIONS, call["name"]), "type": "TableIdentifier"}
            if "alias" in call:
                table["alias"] = call["alias"]
            node["database_and_table_name"] = table


def _engine_of(call: Node) -> str | None:
    return _ENGINE_OF.get(call.get("name", "").lower().removesuffix("cluster"))


def executable_part(statement: Node) -> Node:
    """Return the statement without the clause of a declared engine, which may name files as nothing reads it."""
    if is_declared(statement.get("storage", {})):
        return {key: node for key, node in statement.items() if key != "storage"}
    return statement
