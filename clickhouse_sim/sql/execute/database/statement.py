"""Run a client's statement through the log of a database, and report the status of each replica.

ClickHouse: DatabaseReplicated.cpp (`tryEnqueueReplicatedDDL`) and ReplicatedDatabaseQueryStatusSource.cpp.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pyarrow as pa

from clickhouse_sim.sql.execute.database.entries import selected_rows
from clickhouse_sim.sql.execute.database.new_tables import accepted, check_fill
from clickhouse_sim.sql.execute.implied import is_replicated
from clickhouse_sim.sql.execute.on_cluster.queued_statement import DATABASE_SETTING, queued_settings
from clickhouse_sim.sql.execute.on_cluster.wait import (
    awaited_task,
    check_timeout,
    output_mode,
    skips_stopped,
    with_inner_settings,
)
from clickhouse_sim.sql.execute.results import DdlOutcome, ExecutedOnCluster, HostStatuses, PendingInsert, Result
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.query.sources.sources import GivenSource
from clickhouse_sim.sql.query.sources.system_views import constant_select
from clickhouse_sim.sql.servers import Servers, has_table
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.query_settings import amount
from clickhouse_sim.sql.session.setting_rules import for_fixed_rows
from clickhouse_sim.sql.statements.create.create import DerivedCreate
from clickhouse_sim.sql.statements.parse import Parsed
from replica.api.commands import (
    AlterTable,
    Command,
    CreateView,
    Definition,
    DescribeCluster,
    DetachTable,
    DropTable,
    InsertOptions,
    RenameTable,
    ReplicateDdl,
    to_json,
)
from replica.api.commands.tables import REPLACEMENT_PREFIX
from replica.api.errors import ClickHouseError, TableAlreadyExists
from replica.cluster.database import metadata
from replica.cluster.database.refusals import on_cluster_refusal
from replica.definition.sql_engine.syntax import to_sql
from replica.storage.runtime.insert_memory import INSERT_MEMORY

_COLUMNS = (
    "shard String, replica String, status Enum8('OK' = 0, 'IN_PROGRESS' = 1, 'QUEUED' = 2, 'UNFINISHED' = 3), "
    "num_hosts_remaining UInt64, num_hosts_active UInt64"
)
_STATUSES = {"finished": "OK", "active": "IN_PROGRESS"}


class LoggedStatement:
    def __init__(
        self,
        database: str,
        parsed: Parsed,
        servers: Servers,
        cancellation: Cancellation,
        new_uuid: Callable[[], object],
    ) -> None:
        self._database = database
        self._parsed = parsed
        self._context = with_inner_settings(parsed)
        self._servers = servers
        self._cancellation = cancellation
        self._new_uuid = new_uuid

    def run(self) -> Iterator[Result]:
        """Raises the initiator's error, and TimeoutExceeded as `distributed_ddl_output_mode` asks."""
        with self._servers.connect(self._servers.local()) as self._server:
            self._check_cluster()
            if isinstance(step := self._parsed.steps[0], DerivedCreate):
                yield from self._create_derived(step)
            else:
                commands = [self._accepted(step) for step in self._parsed.steps if isinstance(step, Command)]
                yield self._statuses(commands[0], self._replicate(commands))

    def _check_cluster(self) -> None:
        """The database's own name is redundant (executeDDLQueryOnCluster.cpp, `maybeRemoveOnCluster`)."""
        is_ignored = not self._parsed.on_cluster or self._context.is_on("ignore_on_cluster_for_replicated_database")
        if (
            not is_ignored
            and self._server.execute(DescribeCluster(self._parsed.cluster))[0]["name"] != self._database
        ):
            raise on_cluster_refusal()

    def _accepted(self, command: Command) -> Command:
        if isinstance(command, DetachTable) and self._context.is_on("database_replicated_always_detach_permanently"):
            return replace(command, permanently=True)
        if isinstance(command, AlterTable) and self._context.profile.ddl_on_cluster:
            return replace(command, wait_for_peers=True)
        return accepted(command, self._context) if isinstance(command, Definition) else command

    def _create_derived(self, step: DerivedCreate) -> Iterator[Result]:
        table = accepted(step.resolve(self._server), self._context)
        name = (table.database, table.table)
        is_filled_once = self._context.is_cloud and metadata.is_replicated(table)
        if step.fill_select and not is_filled_once:
            check_fill(table, self._has_replicated_storage(table), self._context)
        if not step.fill_select or (table.if_not_exists and has_table(self._server, *name)):
            yield self._statuses(table, self._replicate([table]))
            return
        with INSERT_MEMORY.reservation() as memory:
            blocks, options = selected_rows(step, table, self._servers, self._cancellation, memory)
            if is_filled_once:
                yield from self._create_filled(table, blocks, options)
                return
            queued = self._replicate([table], step.fill_select)
            if queued["has_changed"]:
                yield PendingInsert(self._server, *name, options, iter(blocks))
        yield self._statuses(table, queued)

    def _create_filled(self, table: Definition, blocks: list[pa.Table], options: InsertOptions) -> Iterator[Result]:
        """CREATE … AS SELECT is atomic on Cloud. Here the table is filled under another name."""
        name = (table.database, table.table)
        temporary = (table.database, f"{REPLACEMENT_PREFIX}{self._new_uuid()}")
        drop = DropTable(*temporary, if_exists=True)
        self._replicate([replace(table, table=temporary[1], or_replace=False, must_exist=False)])
        try:
            yield PendingInsert(self._server, *temporary, options, iter(blocks))
            exchange = table.must_exist or (table.or_replace and has_table(self._server, *name))
            with suppress(*((TableAlreadyExists,) if table.if_not_exists else ())):
                self._replicate([RenameTable(*temporary, *name, exchange=exchange)])
        except BaseException:
            with suppress(ClickHouseError):  # a leftover must not hide the statement's own error
                self._replicate([drop])
            raise
        yield self._statuses(table, self._replicate([drop]))

    def _has_replicated_storage(self, table: Definition) -> bool:
        if isinstance(table, CreateView) and table.inner is None:
            return is_replicated(self._server, table.target_database, table.target_table)
        return metadata.is_replicated(table.inner if isinstance(table, CreateView) else table)

    def _replicate(self, commands: Sequence[Command], select: str = "") -> dict[str, Any]:
        context = self._context
        settings = {name: text for name, text in queued_settings(context)[0].items() if name != DATABASE_SETTING}
        query = ""
        if not metadata.query_text(commands[0]):
            omitted = ("cluster", "database", "database_ast")
            if context.database != self._database:
                settings[DATABASE_SETTING] = context.database  # for the other names in the statement
            query = to_sql({key: node for key, node in self._parsed.tree.items() if key not in omitted})
        timeout = amount(context.settings.get("database_replicated_initial_query_timeout_sec", "300"))
        request = ReplicateDdl(self._database, tuple(map(to_json, commands)), query, settings, select, timeout)
        return self._server.execute(request)[0]

    def _statuses(self, command: Command, queued: dict[str, Any]) -> ExecutedOnCluster | HostStatuses:
        context, hosts = self._context, queued["hosts"]
        awaited = list(hosts)
        if skips_stopped(context):
            running = {member.name for member in self._servers.members() if member.address}
            awaited = [name for name in hosts if hosts[name] in running]
        task = awaited_task(self._server, queued, awaited, context, self._cancellation)
        check_timeout(task, context)
        if context.profile.ddl_on_cluster:
            done = sorted({self._servers.local().name, *(hosts[row["host"]] for row in task.in_state("finished"))})
            late = [server for server in hosts.values() if server not in done]
            return ExecutedOnCluster(command, [DdlOutcome(server, None) for server in done], late, is_queued=True)
        if output_mode(context).startswith("none") or not task.rows:
            return HostStatuses(None)
        rows = [
            (*row["host"].split("|", 1), _STATUSES.get(row["state"], "QUEUED"), left, len(task.in_state("active")))
            for row, left in task.with_remaining()
        ]
        return HostStatuses(QueryResult(constant_select(_COLUMNS, rows), for_fixed_rows(context), GivenSource({})))
