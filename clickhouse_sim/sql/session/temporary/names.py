"""Decide which names in a statement mean temporary tables (ClickHouse: Context.cpp, `resolveStorageID`).

A temporary table hides a permanent one wherever the name has no database. Such names get `TEMPORARY_DATABASE`.
"""

from __future__ import annotations

from clickhouse_sim.sql.session.context import Context, name_at
from clickhouse_sim.sql.text.references import identifier, references
from replica.api.errors import BadDatabaseForTemporaryTable, IncorrectQuery, NotImplementedInModel
from replica.definition.sql_engine.syntax import Node, name_parts

TEMPORARY_DATABASE = "_temporary_and_external_tables"

_EVALUATED_BY_SERVER = ("AlterQuery", "DeleteQuery", "UpdateQuery")
_WITH_TARGET = (
    *_EVALUATED_BY_SERVER,
    "InsertQuery",
    "DropQuery",
    "OptimizeQuery",
    "CheckTableQuery",
    "CreateIndexQuery",
    "DropIndexQuery",
)
_ONLY_PERMANENT = (
    "EXISTS TABLE",
    "EXISTS VIEW",
    "EXISTS DATABASE",
    "SHOW CREATE VIEW",
    "SHOW CREATE DATABASE",
    "SHOW SETTING",
)


def bind_temporary(tree: Node, context: Context, *, on_cluster: bool) -> None:
    """Qualify the names of temporary tables, in place. Raises ClickHouseError where one is not allowed."""
    if tree.pop("is_temporary", False):
        _check_explicit(tree, on_cluster=on_cluster)
        tree["database"] = TEMPORARY_DATABASE
    # The other servers do not have the session.
    if on_cluster or not context.temporary_tables or tree.get("keywords") in _ONLY_PERMANENT:
        return
    has_bare_target = tree["type"] in _WITH_TARGET and not name_at(tree, "database")
    if has_bare_target and name_at(tree, "table") in context.temporary_tables:
        tree["database"] = TEMPORARY_DATABASE
    _bind_reads(tree, context)


def _check_explicit(tree: Node, *, on_cluster: bool) -> None:
    if name_at(tree, "database"):
        raise BadDatabaseForTemporaryTable("A temporary table is not in a database: remove the database name")
    if on_cluster:
        raise IncorrectQuery("A temporary table belongs to one session: remove ON CLUSTER")
    if tree.get("is_ordinary_view") or tree.get("is_materialized_view"):
        raise NotImplementedInModel("TEMPORARY views are not supported: use a WITH clause")


def _bind_reads(tree: Node, context: Context) -> None:
    is_stored = (
        tree["type"] in _EVALUATED_BY_SERVER or tree.get("is_ordinary_view") or tree.get("is_materialized_view")
    )
    for each in list(references(tree, context.database)):
        is_bare = each.node["type"] != "Function" and len(name_parts(each.node)) == 1
        if is_bare and each.name.table in context.temporary_tables:
            if is_stored:
                raise NotImplementedInModel(
                    f"A view or mutation cannot read the temporary table {each.name.table}: use ENGINE = Memory"
                )
            each.replace(identifier(TEMPORARY_DATABASE, each.name.table))
