"""Run the program against real servers: reserve them, and leave only the schema on them before each run."""

from __future__ import annotations

import re
import time
import uuid
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import cache, partial

from clickhouse_sim.cluster.settings import LOOPBACK
from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.sql.query.mirror.definitions import quoted
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.sql.text.script import split_script
from clickhouse_sim.verify.backends.authority import Authority
from clickhouse_sim.verify.backends.proxy.blind_spots import blind_spots, row_counts
from clickhouse_sim.verify.backends.proxy.contents import (
    SettledServers,
    check_query,
    query_values,
    read_definitions,
    read_tables,
)
from clickhouse_sim.verify.backends.proxy.execution import execute
from clickhouse_sim.verify.backends.proxy.ownership.admission import WRONG_ACCOUNT, explained, reserved
from clickhouse_sim.verify.backends.proxy.ownership.guard import Guard
from clickhouse_sim.verify.backends.proxy.ownership.ledger import PREFIX, Ledger
from clickhouse_sim.verify.backends.proxy.ownership.replication import has_path
from clickhouse_sim.verify.backends.proxy.protocols.listener import Proxy
from clickhouse_sim.verify.backends.proxy.protocols.native_packets import find_native_port
from clickhouse_sim.verify.backends.proxy.trial import Trial
from clickhouse_sim.verify.history.conditions import BackendConditions
from clickhouse_sim.verify.history.observation import Exit, Observation
from clickhouse_sim.verify.history.places import Places
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.history.tables import Stated, Tables
from clickhouse_sim.verify.injection.balancer import address_variables
from clickhouse_sim.verify.injection.listener import Listener
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.reading.connection import Server
from clickhouse_sim.verify.reading.inputs import as_usage_error
from clickhouse_sim.verify.reading.stated import check_options, is_reached, read_stated
from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.statements.definitions import definitions_in, with_definitions
from clickhouse_sim.verify.statements.description import Description, context_after, describe, engines_in, facts_of
from replica.api.errors import AccessDenied, ClickHouseError, SqlSyntaxError
from replica.protocol.quoting import backquote

_FOR_OWN_QUERY = "verify itself needs that grant for this program, so give it to the account on each server"
_AWAITED = {"async_insert": "0", "insert_distributed_sync": "1"}


class ServerBackend:
    """See `Backend`. `schema` is the text of `options.schema`. Raises BadOptions, and ClusterError."""

    def __init__(self, options: Options, schema: str, authority: Authority) -> None:
        check_options(options, check_query)
        if options.until:
            with as_usage_error("--until"):
                check_query(options.until)
        self._options = options
        self._schema = schema
        self._authority = authority
        self._native_port = cache(self._find_native_port)
        with ExitStack() as stack:
            self._ledgers = stack.enter_context(reserved(options))
            self._servers = [ledger.server for ledger in self._ledgers]
            with as_usage_error("--against"):
                self._guard = Guard(self._ledgers, options.database)
                for server in (server for server in self._servers if server.native_port):
                    self._native_port(server)
            self._run = stack.enter_context(ExitStack())
            names = [server.name for server in self._servers]
            self._proxy = stack.enter_context(closing(Proxy(names, options.port, options.native_port, authority.tls)))
            self._stack = stack.pop_all()

    def close(self) -> None:
        self._stack.close()

    def version(self) -> str:
        return ".".join(map(str, self._servers[0].version[:2]))

    def environment(self) -> dict[str, str]:
        first, ports, native_ports = self._servers[0], dict(self._proxy.ports), dict(self._proxy.native_ports)
        balancer = (ports.pop(""), native_ports.pop(""))
        urls = {name: f"http://{LOOPBACK}:{port}" for name, port in ports.items()}
        return address_variables(self._trial.replicas.topology, *balancer, urls, native_ports) | {
            **self._authority.variables,
            "CLICKHOUSE_USER": first.user,
            "CLICKHOUSE_PASSWORD": first.password,
            "CLICKHOUSE_DATABASE": self._options.database or first.database,
        }

    def reset(self, conditions: BackendConditions, places: Places | None, listener: Listener) -> History:
        options = self._options
        self._proxy.use(None)
        self._run.close()
        for ledger in self._ledgers:
            with explained(ledger.server, options):
                ledger.clear(options.database)
                if options.database:  # the program may have dropped it
                    ledger.server.query(f"CREATE DATABASE IF NOT EXISTS {backquote(options.database)}")
        self._guard.reset()
        trial = Trial(options, conditions, places, listener, self._ledgers, self._guard, self._native_port, execute)
        self._trial = self._run.enter_context(closing(trial))
        self._proxy.use(trial)
        with as_usage_error(f"Cannot apply {options.schema_name}"):
            _apply_schema(self._schema, self._ledgers, self._proxy, options.database)
        return trial.history

    def start(self) -> None:
        trial = self._trial
        with as_usage_error("The servers do not finish --schema and --setup"), trial.bookkeeping():
            self._flush()
            trial.lag.catch_up()
            self._initial = {} if trial.conditions.schedule else row_counts(trial)
            self._duplicates = trial.duplicates()
            if not trial.conditions.schedule:
                created = list(read_definitions(self._ledgers))
                trial.history.definitions += map(facts_of, set(created))
                trial.history.initial = definitions_in(created)
            if trial.conditions.statements.is_migration:
                trial.history.before = self._tables()
        trial.start()

    def catch_up(self) -> None:
        with suppress(ClickHouseError), self._trial.bookkeeping():
            self._trial.lag.catch_up()

    def release_requests(self) -> None:
        self._trial.call(self._trial.faults.requests.release)

    def holds(self, sql: str) -> bool:
        return any(is_reached(partial(query_values, server, sql, self._options.database)) for server in self._servers)

    def finish(self, exit: Exit, first: Stated | None) -> Observation:
        trial = self._trial
        seen = Observation(trial.replicas.topology, trial.history, exit, Tables({}, {}))
        try:
            if exit.status is None:
                trial.cancel()
            trial.wait(trial.faults.other.finish())
            trial.end()
            with trial.bookkeeping():
                seen = self._settled(seen, first)
        except ClickHouseError as error:
            trial.problem = trial.problem or f"{error.message} ({error.name})"
        if trial.denial:
            raise BadOptions(f"--against: {trial.denial.message} ({trial.denial.name}). {_FOR_OWN_QUERY}")
        if trial.problem and exit.status is None and not trial.unfollowed:
            why = f"The program ran out of time, and a server did not finish its work: {trial.problem}."
            trial.unfollowed = Cause("not-settled", why, "See the server's log.")
        if exit.status == 0:
            self._authority.drop_unused()
        seen = replace(seen, is_proxied=True, advice=self._authority.advice())
        if trial.history.last_refusal() in WRONG_ACCOUNT:
            seen = replace(seen, advice="Let the program log in with CLICKHOUSE_USER and CLICKHOUSE_PASSWORD.")
        elif trial.history.last_refusal() == AccessDenied.name:
            seen = replace(seen, advice="Give the program's account that grant on each server.")
        seen = replace(seen, problem=trial.problem, unfollowed=trial.unfollowed)
        return replace(
            seen, failed_inserts=tuple(trial.failed_inserts), has_abandoned_insert=trial.has_abandoned_insert
        )

    def query(self, server: str, sql: str) -> Sequence[Sequence[object]]:
        """Send it through the proxy, so that the guard and the ledger cover it."""
        self._trial.is_recording = False
        chosen = self._trial.ledgers[server].server
        settings = {name: value for name, value in _AWAITED.items() if name in chosen.settings}
        return _entrance(chosen, self._proxy).rows(sql, **settings)

    def read(self) -> Tables:
        with self._trial.bookkeeping():
            for ledger in self._ledgers:
                ledger.refresh()
            return self._tables()

    def _tables(self) -> Tables:
        statements = {ledger.server.name: list(read_definitions([ledger])) for ledger in self._ledgers}
        return with_definitions(read_tables(self._ledgers), statements)

    def _settled(self, seen: Observation, first: Stated | None) -> Observation:
        trial, statements = self._trial, len(seen.history.statements)
        for ledger in self._ledgers:
            ledger.refresh()
        trial.snapshots.expire()
        trial.lag.release()
        self._flush()
        trial.lag.settle()
        seen = replace(seen, settled_at=time.time(), tables=self._tables())
        seen = replace(seen, may_have_dropped_rows=self._conclude_inserts())
        if (first or seen.exit.status == 0) and not trial.unfollowed:
            reader = SettledServers(self._ledgers, self._options.database, seen.tables)
            seen = replace(seen, stated=read_stated(reader, self._options, seen.tables, first))
        views = [table for table in trial.lag.copies() if table.engine.endswith("View")]
        return replace(
            seen,
            refreshable_views=[str(view.name) for view in views if "refresh_strategy" in view.tree],
            blind_spots=() if trial.conditions.schedule else tuple(blind_spots(trial, self._initial)),
            has_late_inserts=not all(statement.is_read for statement in seen.history.statements[statements:]),
        )

    def _flush(self) -> None:
        """Write the rows that wait in memory or in a send queue. They may pass through several such tables."""
        for ledger in self._ledgers:
            if any(insert.is_queued for insert in self._trial.inserts):
                ledger.server.query("SYSTEM FLUSH ASYNC INSERT QUEUE")
        actions = {"Buffer": "OPTIMIZE TABLE", "Distributed": "SYSTEM FLUSH DISTRIBUTED"}
        waiting = [(ledger, t) for ledger in self._ledgers for t in ledger.tables.values() if t.engine in actions]
        for ledger, table in sorted(waiting, key=lambda pair: -len(pair[0].tables.written_through([pair[1].name]))):
            self._guard.admit_flush(table, ledger)
            with suppress(SqlSyntaxError):  # an old ClickHouse release cannot flush a send queue
                table.server.query(f"{actions[table.engine]} {quoted(table.name)}")

    def _conclude_inserts(self) -> bool:
        """Return True if the servers may have deduplicated any block."""
        inserts = self._trial.inserts
        met_duplicates = self._trial.duplicates() > self._duplicates
        for insert in inserts:
            insert.decode()
            insert.measure(met_duplicates)
        executed = [insert for insert in inserts if insert.is_executed]
        attempts = [insert.attempt for insert in executed]
        for number, insert in enumerate(executed):
            insert.conclude(attempts[:number])
        return met_duplicates or any(insert.is_async for insert in inserts)

    def _find_native_port(self, server: Server) -> int:
        return find_native_port(server, self._ledgers[self._servers.index(server)].table)


def _apply_schema(script: str, ledgers: Sequence[Ledger], proxy: Proxy, database: str) -> None:
    """Apply `--schema` through the proxy, so that the same guard and ledger cover it. Raises ClickHouseError.

    As on the model, a definition reaches every server without ON CLUSTER.
    """
    context = Context(database or ledgers[0].server.database)
    for number, text in enumerate(split_script(script), start=1):
        try:
            statement, table_id = describe(text.sql, context), str(uuid.uuid4())
            parameters = {f"param_{name}": value for name, value in context.parameters.items()}
            if context.database != database:
                parameters["database"] = context.database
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
    """Return the servers that must get a statement of the schema: all, unless it spreads by itself."""
    if statement.kind is Kind.SESSION:
        return []  # each later statement carries its effect
    is_replicated = any(table.path for table in filter(None, map(ledgers[0].tables.get, statement.targets)))
    if statement.type in ("Alter", "CreateIndex", "DropIndex"):
        is_local = not is_replicated or any("SETTING" in c["command_type"] for c in statement.alterations)
    else:
        is_local = statement.kind is Kind.DDL
    return ledgers if is_local and not statement.cluster else ledgers[:1]


def _with_path(statement: Description, table_id: str, replica: str) -> str:
    """Return the statement with a ZooKeeper path that is the same on all servers.

    Without ON CLUSTER, the servers cannot agree on {uuid}, which the default ZooKeeper path contains.
    """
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
