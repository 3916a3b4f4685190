"""Put an ON CLUSTER statement into the DDL queue and wait for the hosts.

ClickHouse: executeDDLQueryOnCluster.cpp and DDLOnClusterQueryStatusSource.cpp.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from clickhouse_sim.sql.execute.on_cluster.queued_statement import queued_settings, queued_texts
from clickhouse_sim.sql.execute.on_cluster.wait import (
    AwaitedTask,
    awaited_task,
    check_timeout,
    output_mode,
    skips_stopped,
    with_inner_settings,
)
from clickhouse_sim.sql.execute.results import ExecutedOnCluster, HostStatuses
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.query.sources.cluster_names import described_shards, require_replicated
from clickhouse_sim.sql.query.sources.sources import GivenSource
from clickhouse_sim.sql.query.sources.system_views import constant_select
from clickhouse_sim.sql.servers import Member, Replica, Servers
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.setting_rules import for_fixed_rows
from clickhouse_sim.sql.statements.alter.optimize import Optimization
from clickhouse_sim.sql.statements.create.create import DerivedCreate
from clickhouse_sim.sql.statements.parse import Parsed, Statement
from replica.api.commands import AlterTable, Command, DescribeCluster, EnqueueDdl
from replica.api.errors import ClickHouseError

_COLUMNS = "host String, port UInt16, status {}, error {}, num_hosts_remaining UInt64, num_hosts_active UInt64"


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
    context = with_inner_settings(parsed)
    cluster, members = cluster_members(parsed.cluster, servers)
    is_cli = context.profile.ddl_on_cluster
    awaited = [each.name for each in members if each.address or not skips_stopped(context)]
    is_alter = any(isinstance(step, AlterTable) for step in parsed.steps)
    settings, version = queued_settings(context, waits_for_peers=is_cli and is_alter)
    with servers.connect(servers.local()) as replica:
        commands = [command for step in parsed.steps if (command := _command_of(step, replica))]
        for command in commands:
            require_replicated(command, parsed.missed_cluster)
        for text in queued_texts(parsed, cluster, replica, new_uuid):
            entry = EnqueueDdl(text, tuple(each.name for each in members), settings, context.query_id, version)
            task = awaited_task(replica, replica.execute(entry)[0], awaited, context, cancellation)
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
        check_timeout(task, context)
    late = [each.name for each in members if each.name not in {outcome.replica for outcome in outcomes}]
    for command in commands:
        yield ExecutedOnCluster(command, outcomes, late, is_queued=True)


def _command_of(step: Statement, replica: Replica) -> Command | None:
    if isinstance(step, DerivedCreate):
        return step.resolve(replica)
    if isinstance(step, Optimization):
        return step.command
    return step if isinstance(step, Command) else None


def _statuses(task: AwaitedTask, members: Sequence[Member], context: Context) -> QueryResult | None:
    mode = output_mode(context)
    ports = {each.name: each.port or task.port for each in members}
    if mode != "never_throw":
        for outcome in task.outcomes():
            if isinstance(error := outcome.error, ClickHouseError):
                host = f"{outcome.replica}:{ports[outcome.replica]}"
                raise type(error)(f"There was an error on [{host}]: {error.message}")
    check_timeout(task, context)
    if mode.startswith("none") or not task.rows:
        return None
    rows = [
        (row["host"], ports[row["host"]], row["code"], row["message"], left, len(task.in_state("active")))
        for row, left in task.with_remaining()
    ]
    types = ("Int64", "String") if mode == "throw" else ("Nullable(Int64)", "Nullable(String)")
    return QueryResult(constant_select(_COLUMNS.format(*types), rows), for_fixed_rows(context), GivenSource({}))
