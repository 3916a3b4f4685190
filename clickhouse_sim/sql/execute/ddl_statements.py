"""Run the tasks of the DDL queue through the dispatcher. Implements `Statements` and `DatabaseStatements`."""

from __future__ import annotations

import asyncio
import io
import threading
import uuid
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from typing import Protocol, TypeVar

from clickhouse_sim.access.redaction import HIDDEN, is_secret, without_passwords
from clickhouse_sim.sql.execute.database.entries import compile_entry
from clickhouse_sim.sql.execute.dispatch import Dispatcher
from clickhouse_sim.sql.execute.implied import logged_table
from clickhouse_sim.sql.execute.on_cluster.queued_statement import DATABASE_SETTING, PEERS_SETTING
from clickhouse_sim.sql.execute.progress import Summary
from clickhouse_sim.sql.execute.request import run_insert
from clickhouse_sim.sql.execute.results import PendingInsert
from clickhouse_sim.sql.servers import Servers
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import Context, Profile
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.statements.alter.optimize import Optimization
from clickhouse_sim.sql.statements.create.functions import stored_functions
from clickhouse_sim.sql.statements.parse import Parsed, parse_statement
from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.sql.text.script import StatementText
from replica.api.commands import AlterSettings, AlterTable, UseCluster
from replica.api.errors import IncorrectQuery
from replica.cluster.ddl_queue.entry import DdlEntry
from replica.cluster.ddl_queue.statements import Compiled, Prepared
from replica.protocol.quoting import unescape

T = TypeVar("T")


class Blocking(Protocol):
    """Runs a function whose calls to servers block, without blocking the event loop."""

    def __call__(self, function: Callable[[], T]) -> Awaitable[T]: ...


async def in_thread(function: Callable[[], T]) -> T:
    """The thread is a daemon, since it may wait for an event loop that has stopped."""
    outcome: Future[T] = Future()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        try:
            outcome.set_result(function())
        except Exception as problem:
            outcome.set_exception(problem)

    threading.Thread(target=run, name="DDL task", daemon=True).start()
    return await asyncio.wrap_future(outcome)


@dataclass(frozen=True, slots=True)
class DispatchedStatements:
    """`servers` is the cluster as the worker's server sees it."""

    servers: Servers
    profile: Profile
    blocking: Blocking = in_thread
    new_uuid: Callable[[], object] = uuid.uuid4

    async def prepare(self, task: str, entry: DdlEntry, servers: Servers | None = None) -> Prepared:
        """The statement will run on `servers`, if they are given."""
        parsed, table = await self.blocking(partial(self._parse, entry))
        altered = (
            (each.database, each.table) for each in parsed.steps if isinstance(each, AlterTable | AlterSettings)
        )
        return Prepared(
            parsed.cluster, partial(self._run, parsed, servers or self.servers), table, next(altered, None)
        )

    async def compile(self, database: str, task: str, entry: DdlEntry, servers: Servers | None = None) -> Compiled:
        return await self.blocking(partial(compile_entry, database, entry, self.profile, servers or self.servers))

    def shown(self, entry: DdlEntry) -> tuple[str, DdlEntry]:
        words = [token[0] for token in tokens(entry.query)]
        names = (words[at + 2] for at in range(len(words) - 2) if words[at : at + 2] == ["ON", "CLUSTER"])
        name = next(names, "")
        settings = {key: HIDDEN if is_secret(key) else value for key, value in entry.settings.items()}
        shown = replace(entry, query=without_passwords(entry.query), settings=settings)
        return unescape(name[1:-1]) if name.startswith(("'", "`")) else name, shown

    def _parse(self, entry: DdlEntry) -> tuple[Parsed, tuple[str, str] | None]:
        settings = (
            {**entry.settings, "kill_throw_if_noop": "0"} if entry.query.startswith("KILL") else {**entry.settings}
        )
        database = settings.pop(DATABASE_SETTING, "default")
        waits = bool(settings.pop(PEERS_SETTING, ""))
        settings = {**self.profile.configured.profile.settings, **settings}
        functions = partial(stored_functions, self.servers)
        profile = replace(self.profile, is_stored=entry.query.startswith("CREATE"))  # the initiator has checked it
        context = Context(database, settings, {}, profile, query_id=entry.initial_query_id, functions=functions)
        parsed = parse_statement(StatementText(entry.query), context)
        if not parsed.on_cluster:
            raise IncorrectQuery("A task of the DDL queue must have ON CLUSTER")
        with self.servers.connect(self.servers.local()) as server:
            server.execute(UseCluster(parsed.cluster))  # it may have been down when the initiator listed the name
            commands = (step.command if isinstance(step, Optimization) else step for step in parsed.steps)
            table = next(filter(None, (logged_table(each, server) for each in commands)), None)
        steps = [
            replace(each, wait_for_peers=waits) if isinstance(each, AlterTable) else each for each in parsed.steps
        ]
        return replace(parsed, steps=steps, on_cluster=False, is_listed=True, tree={}), table

    async def _run(self, parsed: Parsed, servers: Servers) -> None:
        cancellation = Cancellation()

        def run() -> None:
            dispatcher = Dispatcher(
                servers, Session(self.profile), io.BytesIO(), cancellation, new_uuid=self.new_uuid
            )
            with closing(dispatcher.execute(parsed)) as results:
                for result in results:
                    if isinstance(result, PendingInsert):
                        run_insert(result, Summary(), cancellation)

        try:
            await self.blocking(run)
        finally:
            cancellation.cancel()
