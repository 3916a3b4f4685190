"""DROP TABLE, VIEW, DICTIONARY and DATABASE."""

from __future__ import annotations

from clickhouse_sim.sql.session.context import Context
from replica.api.commands import DropDatabase, DropTable
from replica.api.errors import NotImplementedInModel
from replica.definition.sql_engine.syntax import Node

SYNCHRONOUS_DROP = "database_atomic_wait_for_drop_and_detach_synchronously"


def parse_drop(tree: Node, context: Context) -> DropTable | DropDatabase:
    """Return the command for one table or database. Raises NotImplementedInModel."""
    database, table = context.table_of(tree)
    if_exists, if_empty = bool(tree.get("if_exists")), bool(tree.get("if_empty"))
    sync = bool(tree.get("sync")) or context.is_on(SYNCHRONOUS_DROP)
    if table:
        is_view, is_dictionary = bool(tree.get("is_view")), bool(tree.get("is_dictionary"))
        checks = context.is_on("check_table_dependencies", default=True)
        return DropTable(database, table, if_exists, is_view, if_empty, sync, is_dictionary, checks)
    if if_empty:
        raise NotImplementedInModel("DROP DATABASE IF EMPTY is not supported: check it with SHOW TABLES")
    return DropDatabase(database, if_exists, sync)
