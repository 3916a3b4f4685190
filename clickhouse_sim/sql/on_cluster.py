"""Put an ON CLUSTER statement into the DDL queue and wait for the hosts.

ClickHouse: executeDDLQueryOnCluster.cpp and DDLOnClusterQueryStatusSource.cpp.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from clickhouse_sim.sql.cancellation import Cancellation
from clickhouse_sim.sql.cluster_names import described_shards, require_replicated
from clickhouse_sim.sql.context import Context
from clickhouse_sim.sql.ddl.create import DerivedCreate
from clickhouse_sim.sql.optimize import Optimization
from clickhouse_sim.sql.query.result import QueryResult
from clickhouse_sim.sql.query.sources import GivenSource
from clickhouse_sim.sql.query.system_views import constant_select
from clickhouse_sim.sql.query_settings import amount, checked_settings
from clickhouse_sim.sql.queued_statement import queued_settings, queued_texts
from clickhouse_sim.sql.results import ExecutedOnCluster, HostStatuses
from clickhouse_sim.sql.run import DdlOutcome
from clickhouse_sim.sql.servers import Member, Replica, Servers
from clickhouse_sim.sql.setting_rules import for_fixed_rows
from clickhouse_sim.sql.statements import Parsed, Statement
from replica.api.commands import AwaitDdl, Command, DescribeCluster, EnqueueDdl
from replica.api.errors import ClickHouseError, TimeoutExceeded
from replica.ddl_queue.entry import ExecutionStatus
from replica.sql_engine.syntax import settings_of, walk

_MODE, _TIMEOUT = "distributed_ddl_output_mode", "distributed_ddl_task_timeout"
_REQUEST_SECONDS = 1.0  # between checks for cancellation
_COLUMNS = "host String, port UInt16, status {}, error {}, num_hosts_remaining UInt64, num_hosts_active UInt64"


@dataclass(frozen=True, slots=True)
class _Task:
    """`rows` are those of `AwaitDdl`; there are none if the client does not wait."""

    path: str
    port: int
    rows: Sequence[dict[str, Any]]
    seconds: float

    def in_state(self, *states: str) -> list[dict[str, Any]]:
        return [row for row in self.rows if row["state"] in states]

    def outcomes(self) -> list[DdlOutcome]:
        finished = self.in_state("finished")
        return [DdlOutcome(row["host"], ExecutionStatus(row["code"], row["message"]).error()) for row in finished]


def cluster_members(name: str, servers: Servers) -> tuple[str, list[Member]]:
    """Return a cluster name without macros, and its servers. Raises NoElementsInConfig."""
    with servers.connect(servers.local()) as replica:
        row = replica.execute(DescribeCluster(name))[0]
    members = {each.name: each for each in servers.members()}
    names = dict.fromkeys(host for shard in described_shards(row, servers) for host in shard.replicas)
    return row["name"], [members.get(host, Member(host)) for host in names]


def run_on_cluster(
    parsed: Parsed, servers: Servers, cancellation: Cancellation, new_uuid: Callable[[], object]
) -> Iterator[ExecutedOnCluster | HostStatuses]:
    """Raises the first host's error and TimeoutExceeded, as `distributed_ddl_output_mode` asks."""
    context = _with_inner_settings(parsed)
    cluster, members = cluster_members(parsed.cluster, servers)
    is_cli = context.profile.ddl_on_cluster
    # Unless a setting says otherwise, `chsim sql` does not wait for servers that it knows to be down.
    skips_stopped = is_cli and not context.settings.keys() & {_MODE, _TIMEOUT}
    awaited = [each.name for each in members if each.address or not skips_stopped]
    settings, version = queued_settings(context)
    with servers.connect(servers.local()) as replica:
        commands = [command for step in parsed.steps if (command := _command_of(step, replica))]
        for command in commands:
            require_replicated(command, parsed.missed_cluster)
        for text in queued_texts(parsed, cluster, replica, new_uuid):
            entry = EnqueueDdl(text, tuple(each.name for each in members), settings, context.query_id, version)
            task = _awaited(replica, replica.execute(entry)[0], awaited, context, cancellation)
            if any(each.error for each in task.outcomes()):
                break
    if not is_cli:
        yield HostStatuses(_statuses(task, members, context))
        return
    outcomes = task.outcomes()
    errors = [each.error for each in outcomes if each.error]
    if errors and (len(errors) == len(outcomes) or not commands):
        raise errors[0]
    if not errors:
        _check_timeout(task, context)
    late = [each.name for each in members if each.name not in {outcome.replica for outcome in outcomes}]
    for command in commands:
        yield ExecutedOnCluster(command, outcomes, late, is_queued=True)


def _with_inner_settings(parsed: Parsed) -> Context:
    """The SETTINGS at the end of a CREATE belong to its engine or its SELECT, but may be meant for the queue."""
    clauses = (node for node in walk(parsed.tree) if node["type"] == "SetQuery")
    found = {name: text for each in clauses for name, text in settings_of(each).items() if "distributed_ddl" in name}
    return replace(parsed.context, settings={**parsed.context.settings, **checked_settings(found)})


def _command_of(step: Statement, replica: Replica) -> Command | None:
    if isinstance(step, DerivedCreate):
        return step.resolve(replica)
    if isinstance(step, Optimization):
        return step.command
    return step if isinstance(step, Command) else None


def _awaited(
    replica: Replica, queued: dict[str, Any], hosts: Sequence[str], context: Context, cancellation: Cancellation
) -> _Task:
    timeout = amount(context.settings.get(_TIMEOUT, "180"))
    request = AwaitDdl(queued["task"], tuple(hosts), only_active=_mode(context).endswith("only_active"))
    task, left = _Task(queued["path"], queued["port"], (), timeout), math.inf if timeout < 0 else timeout
    while left > 0:
        cancellation.check()
        task = replace(task, rows=replica.execute(replace(request, seconds=min(left, _REQUEST_SECONDS))))
        left = left - _REQUEST_SECONDS if task.in_state("waiting", "active") else 0
    return task


def _mode(context: Context) -> str:
    return context.settings.get(_MODE, "throw")


def _check_timeout(task: _Task, context: Context) -> None:
    if task.in_state("waiting", "active") and _mode(context).startswith(("throw", "none")):
        late = [row["host"] for row in task.in_state("waiting", "active", "offline")]
        raise TimeoutExceeded(
            f"Distributed DDL task {task.path} is not finished on {len(late)} of {len(task.rows)} hosts "
            f"({len(task.in_state('active'))} of them are currently executing the task, "
            f"{len(task.in_state('offline'))} are inactive). They are going to execute the query in background. "
            f"Was waiting for {task.seconds:g} seconds, which is longer than distributed_ddl_task_timeout. "
            f"Do not repeat the statement: see system.distributed_ddl_queue for {', '.join(late)}"
        )


def _statuses(task: _Task, members: Sequence[Member], context: Context) -> QueryResult | None:
    mode = _mode(context)
    ports = {each.name: each.port or task.port for each in members}
    for outcome in task.outcomes() if mode != "never_throw" else ():
        if isinstance(error := outcome.error, ClickHouseError):
            raise type(error)(f"There was an error on [{outcome.replica}:{ports[outcome.replica]}]: {error.message}")
    _check_timeout(task, context)
    if mode.startswith("none") or not task.rows:
        return None
    finished, late = task.in_state("finished"), task.in_state("waiting", "active", "offline")
    remaining = [*range(len(task.rows) - 1, len(late) - 1, -1), *[len(late)] * len(late)]
    rows = [
        (row["host"], ports[row["host"]], row["code"], row["message"], left, len(task.in_state("active")))
        for row, left in zip((*finished, *late), remaining, strict=True)
    ]
    types = ("Int64", "String") if mode == "throw" else ("Nullable(Int64)", "Nullable(String)")
    return QueryResult(constant_select(_COLUMNS.format(*types), rows), for_fixed_rows(context), GivenSource({}))
