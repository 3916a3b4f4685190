"""Apply `--schema` through the proxy, so that the same guard and ledger cover it."""

from __future__ import annotations

import re
import uuid
from collections.abc import Sequence
from dataclasses import replace

from clickhouse_sim.cluster.settings import LOOPBACK
from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.sql.text.script import split_script
from clickhouse_sim.verify.backends.proxy.ownership.ledger import PREFIX, Ledger
from clickhouse_sim.verify.backends.proxy.ownership.replication import has_path
from clickhouse_sim.verify.backends.proxy.protocols.listener import Proxy
from clickhouse_sim.verify.reading.connection import Server
from clickhouse_sim.verify.statements.description import Description, context_after, describe, engines_in
from replica.api.errors import ClickHouseError
from replica.protocol.quoting import backquote


def apply_schema(script: str, ledgers: Sequence[Ledger], proxy: Proxy, database: str) -> None:
    """As on the model, a definition reaches every server without ON CLUSTER. Raises ClickHouseError."""
    context = Context(database or ledgers[0].server.database)
    for number, text in enumerate(split_script(script), start=1):
        try:
            statement, table_id = describe(text.sql, context), str(uuid.uuid4())
            parameters = {f"param_{name}": value for name, value in context.parameters.items()}
            parameters |= {} if context.database == database else {"database": context.database}
            if _creates_unused(database, statement, ledgers):
                for ledger in ledgers:  # the schema may choose another engine
                    _entrance(ledger.server, proxy).query(f"DROP DATABASE IF EXISTS {backquote(database)}")
            for server in (ledger.server for ledger in _recipients(statement, ledgers)):
                sql = _with_path(statement, table_id, server.name) + (f"\n{text.data}" if text.data else "")
                _entrance(server, proxy).query(sql, **{**context.settings, **parameters})
            context = context_after(statement, context)
        except ClickHouseError as error:
            raise type(error)(f"statement {number} ({text.beginning}): {error.message}") from None


def _entrance(server: Server, proxy: Proxy) -> Server:
    return replace(server, host=LOOPBACK, port=proxy.ports[server.name], is_secure=False)


def _creates_unused(database: str, statement: Description, ledgers: Sequence[Ledger]) -> bool:
    """Return True for a CREATE DATABASE that would fail only because verify has created that of `--database`."""
    if statement.type != "Create" or statement.targets != [TableName(database, "")]:
        return False
    return not (statement.tree.get("if_not_exists") or any(ledger.tables for ledger in ledgers))


def _recipients(statement: Description, ledgers: Sequence[Ledger]) -> Sequence[Ledger]:
    if statement.kind is Kind.SESSION:
        return []  # each later statement carries its effect
    is_replicated = any(table.path for table in filter(None, map(ledgers[0].tables.get, statement.targets)))
    if statement.type in ("Alter", "CreateIndex", "DropIndex"):
        is_local = not is_replicated or any("SETTING" in c["command_type"] for c in statement.alterations)
    else:
        is_local = statement.kind is Kind.DDL
    return ledgers if is_local and not statement.cluster else ledgers[:1]


def _with_path(statement: Description, table_id: str, replica: str) -> str:
    """Without ON CLUSTER, the servers cannot agree on {uuid}, which the default ZooKeeper path contains."""
    sql = statement.sql
    for engine in engines_in(statement.tree):
        if statement.cluster or not engine["name"].startswith("Replicated"):
            continue
        end = next((token.end() for token in tokens(sql) if token[0] == engine["name"]), 0)
        if has_path(engine) or not end:
            return sql[:end] + sql[end:].replace("{uuid}", table_id, 1)
        arguments, rest = f"('/{PREFIX}_{table_id}', '{replica}'", re.sub(r"^\s*\(\s*\)", "", sql[end:]).lstrip()
        return sql[:end] + (f"{arguments}, {rest[1:]}" if rest.startswith("(") else f"{arguments}) {rest}")
    return sql
