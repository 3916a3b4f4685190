"""DETACH, ATTACH, RENAME, EXCHANGE and CHECK TABLE."""

from __future__ import annotations

from clickhouse_sim.sql.query.results.answer import Answer
from clickhouse_sim.sql.servers import Replica
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.statements.alter.partitions import parse_partition
from replica.api.commands import AttachTable, CheckTable, DetachTable, RenameTable
from replica.api.errors import NotImplementedInModel
from replica.definition.sql_engine.syntax import Node


def parse_detach(tree: Node, context: Context) -> DetachTable:
    return DetachTable(*_table(tree, context, "DETACH"), bool(tree.get("permanently")), bool(tree.get("if_exists")))


def parse_attach(tree: Node, context: Context) -> AttachTable:
    if any(tree.get(key) for key in ("columns_list", "storage", "select", "as_table")):
        raise NotImplementedInModel("ATTACH takes only the name of a detached table: use CREATE for a new one")
    name, if_not_exists = _table(tree, context, "ATTACH"), bool(tree.get("if_not_exists"))
    return AttachTable(*name, if_not_exists, tree.get("attach_as_replicated"))


def parse_rename(tree: Node, context: Context) -> RenameTable:
    command = None
    for each in reversed(tree["elements"]):
        names = (*_table(each, context, "RENAME", "from_"), *context.table_of(each, "to_"))
        command = RenameTable(*names, bool(tree.get("exchange")), bool(each.get("if_exists")), command)
    assert command is not None
    return command


def parse_check(tree: Node, context: Context) -> CheckTable:
    partition = parse_partition(tree["partition"], may_be_all=True) if "partition" in tree else ("", "")
    return CheckTable(*_table(tree, context, "CHECK"), *partition, tree.get("part_name", ""))


def run_check(command: CheckTable, replica: Replica, context: Context) -> Answer:
    rows = replica.execute(command)
    if context.is_on("check_query_single_value_result"):
        return Answer(("result",), ((int(all(row["is_passed"] for row in rows)),),))
    return Answer(("part_path", "is_passed", "message"), tuple(tuple(row.values()) for row in rows))


def _table(node: Node, context: Context, verb: str, prefix: str = "") -> tuple[str, str]:
    database, table = context.table_of(node, prefix)
    if not table:
        raise NotImplementedInModel(f"{verb} DATABASE is not supported: use {verb} TABLE for each table")
    return database, table
