"""Pass each command to the component or table that executes it."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

from replica.api.commands import (
    AlterSettings,
    AlterTable,
    ArmFault,
    AwaitDdl,
    CheckTable,
    Command,
    ControlView,
    CreateDatabase,
    CreatePlainView,
    CreateView,
    Definition,
    DescribeCluster,
    DescribeDatabase,
    DescribeStorage,
    DescribeTable,
    DropDatabase,
    DropPartition,
    DropReplica,
    DropTable,
    EnqueueDdl,
    FetchPartition,
    FlushAsyncInserts,
    FlushDistributed,
    InsertOptions,
    KillMutation,
    KillPartMove,
    KillQuery,
    ListClusters,
    ListFaults,
    ListParts,
    ListTables,
    ModifyQuery,
    ModifyRefresh,
    Mutate,
    OptimizeTable,
    PartitionCommand,
    ProbeTable,
    PrunePartitions,
    RankReplicas,
    ReloadDictionaries,
    ReplacePartition,
    RestartReplica,
    RestoreReplica,
    ShowCreateTable,
    SwitchAction,
    SwitchDistributedSends,
    SyncReplica,
    UseCluster,
)
from replica.api.commands.clients import ListStartingTables
from replica.api.commands.databases import DatabaseLogCommand
from replica.api.commands.entities import EntityCommand
from replica.api.commands.traces import TraceCommand
from replica.api.errors import BadArguments
from replica.cluster.database.membership import shards_of
from replica.cluster.distributed.settings import SendSettings
from replica.definition.metadata.create_statement import laid_out
from replica.definition.metadata.releases import with_release_defaults
from replica.protocol.macros import expanded
from replica.replication.mutations.memory import mutate_memory
from replica.replication.mutations.statements import kill, mutate, only_clears
from replica.replication.partition_commands.check_table import check_table
from replica.replication.partition_commands.replace_partition import check_source
from replica.replication.state.replicated import TableState
from replica.replication.state.special import SpecialTable
from replica.server.engines.views import Table
from replica.server.service.components import Components
from replica.server.service.drop_replica import drop_replicas
from replica.server.service.registry import DEFAULT_DATABASE
from replica.server.service.traces import execute_trace_command
from replica.storage.runtime.cancellation import to_the_end


async def execute_command(server: Components, command: Command) -> list[dict[str, Any]]:
    """Return the result rows. `Server.execute` decides when a command runs. Raises ClickHouseError."""
    match command:
        case _ if isinstance(command, Definition):
            release = server.config.settings.clickhouse_version
            await server.ddl.create(with_release_defaults(command, release, server.config.topology().configured))
            if isinstance(command, CreateView | CreatePlainView):
                await server.registry.load_folded_dictionaries(command, server.reads)
            return []
        case DropTable():
            await server.ddl.drop(command)
            return []
        case CreateDatabase():
            await server.databases.create(command)
            return []
        case DropDatabase():
            await server.databases.drop(command)
            return []
        case _ if isinstance(command, DatabaseLogCommand):
            await server.started.wait()
            return await server.databases.execute(command)
        case DescribeDatabase():
            await server.started.wait()
            worker = server.registry.replicated_databases.get(command.name)
            return [{"shards": len(shards_of(await worker.current_members()))}] if worker else []
        case AlterSettings():
            await server.alters.wait_for_table_log(command)
            await server.lifecycle.alter_settings(command)
            return []
        case AlterTable():
            await server.started.wait()
            await server.alters.alter(command)
            return []
        case ModifyQuery():
            await server.started.wait()
            await server.alters.modify_query(command)
            return []
        case ModifyRefresh():
            await server.started.wait()
            await server.refreshes.modify(command)
            return []
        case ControlView():
            await server.started.wait()
            await server.refreshes.control(command)
            return []
        case FlushDistributed() | SwitchDistributedSends() | ProbeTable():
            await server.started.wait()
            return await server.distributed.execute(command)
        case SwitchAction():
            for table in _meant(server, command):
                table.state.switch(command.action, stop=command.stop)
            return []
        case SyncReplica():
            await server.registry.replicated_table(command.database, command.table).sync(
                command.mode, command.timeout, command.source_replicas
            )
            return []
        case DropReplica(table=""):
            await server.started.wait()
            assert server.share is not None
            server.views.check_database(command.database or DEFAULT_DATABASE)
            await drop_replicas(server.share, command)
            return []
        case DropReplica():
            await server.registry.replicated_table(command.database, command.table).drop_replica(command.replica)
            return []
        case RestartReplica():
            await server.lifecycle.restart(command)
            return []
        case RestoreReplica():
            await server.lifecycle.restore(command)
            return []
        case FlushAsyncInserts(tables):
            for name in tables:
                server.views.schema(name)
            await server.async_inserts.flush(lambda shape: not tables or (shape.database, shape.table) in tables)
            return []
        case _ if isinstance(command, EntityCommand):
            await server.started.wait()
            await to_the_end(server.entities.execute(command))
            return []
        case ReloadDictionaries():
            await server.registry.reload_dictionaries(command, server.reads)
            return []
        case DescribeTable():
            return server.registry.describe(command)
        case ShowCreateTable():
            job = partial(laid_out, server.registry.create_query(command, server.config.topology().configured))
            return [{"statement": await server.environment.workers.run("format statement", job)}]
        case DescribeStorage():
            return [server.registry.describe_storage(command)]
        case OptimizeTable():
            return await server.registry.table(command.database, command.table).optimize(command)
        case ArmFault() | ListFaults():
            return server.environment.fault_points.execute(command)
        case Mutate():
            return [{"mutation_id": await _mutate(server, command)}]
        case KillMutation():
            return [
                {"kill_status": await kill(server.registry.table(command.database, command.table).state, command)}
            ]
        case KillPartMove():
            source = server.registry.replicated_table(command.database, command.table)
            return [{"kill_status": await source.kill_part_move(command.task_uuid)}]
        case KillQuery():
            if query := server.queries.kill(command.query_id):
                await server.environment.workers.run("kill query", query.cancel)
            return []
        case ListClusters():
            return await server.clusters.listed()
        case DescribeCluster():
            return [server.clusters.describe(command.name)]
        case RankReplicas(replicas, settings):
            chosen = SendSettings.of(InsertOptions(view_settings=settings))
            return [{"name": name} for name in server.connections.in_order(replicas, chosen)]
        case UseCluster():
            return [await server.clusters.use(command.name)]
        case EnqueueDdl():
            await server.started.wait()
            return [await server.ddl_queue.enqueue(command)]
        case AwaitDdl():
            await server.started.wait()
            return await server.ddl_queue.statuses(command)
        case ListTables():
            return server.registry.list_tables()
        case ListStartingTables():
            await server.started.wait()
            return [
                {"database": table.database, "table": table.name, "phase": table.startup_phase}
                for table in server.stored_tables()
                if isinstance(table, TableState) and table.startup_phase
            ]
        case _ if isinstance(command, TraceCommand):
            await server.started.wait()
            return execute_trace_command(server, command)
        case ListParts():
            return await server.reads.list_parts(command)
        case PrunePartitions():
            return await server.reads.prune_partitions(command)
        case CheckTable():
            return await check_table(server.registry.table(command.database, command.table).state, command)
        case ReplacePartition():
            warnings = await check_source(server.registry.table(command.database, command.table).state, command)
            await _alter_partition(server, command)
            return [{"warning": warning} for warning in warnings]
        case _ if isinstance(command, PartitionCommand):
            await _alter_partition(server, command)
            return []
        case _:
            raise BadArguments(f"This server does not know the command {command!r}")


async def _mutate(server: Components, command: Mutate) -> str:
    memory = server.registry.memory.get(server.registry.owned(command.database, command.table))
    if memory is None:
        table = server.registry.table(command.database, command.table).state
        if isinstance(table, TableState) and await only_clears(table, command):
            return await server.alters.clear(table, command)
        return await mutate(table, command)
    assert server.share is not None
    if isinstance(memory, SpecialTable):
        await memory.mutate(command)
    else:
        await mutate_memory(server.share, memory, command)
    return ""


async def _alter_partition(server: Components, command: PartitionCommand) -> None:
    memory = server.registry.memory.get(server.registry.owned(command.database, command.table))
    match command:
        case DropPartition(partition="", partition_id="", detach=False) if memory is not None:
            await memory.clear()
        case DropPartition(partition="", partition_id="", detach=False) if (
            distributed := server.views.distributed.get((command.database, command.table))
        ):
            await to_the_end(distributed.clear())  # TRUNCATE clears only the send queues
        case FetchPartition(database, table, path):
            path = expanded(path, {**server.config.macros, "database": database, "table": table})
            await server.registry.table(database, table).alter_partition(replace(command, path=path))
        case _:
            await server.registry.table(command.database, command.table).alter_partition(command)


def _meant(server: Components, command: SwitchAction) -> list[Table]:
    if (command.database, command.table) in server.registry.detached:
        return []
    if command.table:
        return [server.registry.table(command.database, command.table)]
    return [table for _, table in sorted(server.registry.tables.items())]
