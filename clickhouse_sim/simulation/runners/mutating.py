"""The workload of mutations, on three replicas or on a non-replicated table, against a model of the rows."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace

from clickhouse_sim.simulation.faults.at_disk_operations import AtDiskOperations
from clickhouse_sim.simulation.faults.destruction import Destruction
from clickhouse_sim.simulation.faults.injection import Faults
from clickhouse_sim.simulation.faults.statement_commits import StatementFaults
from clickhouse_sim.simulation.harness.client import LONGEST_WAY_SECONDS
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster, past
from clickhouse_sim.simulation.harness.configurations import POOLS
from clickhouse_sim.simulation.harness.forced_start import force_starts
from clickhouse_sim.simulation.harness.waiting import CONVERGENCE_SECONDS
from clickhouse_sim.simulation.harness.workload import Client, Result
from clickhouse_sim.simulation.model.client_history import InsertHistory
from clickhouse_sim.simulation.model.errors import DidNotConverge
from clickhouse_sim.simulation.model.merging_tables import merging_table
from clickhouse_sim.simulation.model.mutation_statements import MUTATED_TABLE, model_rows
from clickhouse_sim.simulation.model.places import TableTransaction
from clickhouse_sim.simulation.model.plans import MutationPlan
from clickhouse_sim.simulation.model.standard_table import FOLDER, REPLICAS, TABLE
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.equal_parts import check_equal_parts
from clickhouse_sim.simulation.properties.every_step import StepInvariants
from clickhouse_sim.simulation.properties.metadata_versions import CORRECTED, REFUSED, MetadataVersions
from clickhouse_sim.simulation.properties.mutations.from_disk import DiskFeed
from clickhouse_sim.simulation.properties.mutations.from_log import LogFeed
from clickhouse_sim.simulation.properties.mutations.merging_model import MergingModel
from clickhouse_sim.simulation.properties.mutations.row_model import FINISHES, RowModel
from clickhouse_sim.simulation.properties.no_unhandled_exception import fail_run
from clickhouse_sim.simulation.properties.schema_model import ONE_SCHEMA, check_values
from clickhouse_sim.simulation.properties.virtual_parts import check_queue
from clickhouse_sim.simulation.runners.cluster_workload import CLIENT_SECONDS, ClusterWorkload
from clickhouse_sim.simulation.workloads.alters import AlterClient
from clickhouse_sim.simulation.workloads.inserts import ALL_QUORUMS, NO_QUORUM, insert_blocks
from clickhouse_sim.simulation.workloads.mutations import MutationClient
from clickhouse_sim.simulation.workloads.operator import intervene_now_and_again, let_everything_go
from clickhouse_sim.simulation.workloads.partitions import SOURCE_TABLE, fill_source
from clickhouse_sim.simulation.workloads.stale_versions import StaleVersionClient
from clickhouse_sim.simulation.workloads.table_statements import RENAMED, TableStatementClient
from clickhouse_sim.simulation.world.events import Kind
from coordinator.api import Session
from coordinator.core.processor import Transaction
from replica.api.commands import Command, Engine
from replica.api.errors import ChecksumDoesntMatch, ClickHouseError, CorruptedData
from replica.api.rows import Scan
from replica.protocol.part_name import PartName
from replica.protocol.plurals import counted
from replica.server.service.server import DEFAULT_DATABASE
from replica.storage.parts.data_files import COLUMN_FILE
from replica.storage.parts.file_names import MUTATION_PREFIX, table_folder

WIDE_PART_MUTATED = "a mutation wrote a wide part"

_STATEMENT_FAULT_SECONDS = 200  # each such fault costs an operation timeout, so they outlast the others

# Parts here are too small to be wide by default. The replicas differ, and must still agree on each part's header.
_WIDE = {"min_bytes_for_wide_part": "0"}
_BOTH_LAYOUTS = {**_WIDE, "min_rows_for_wide_part": "3"}
_LAYOUTS: tuple[dict[str, str], ...] = (_BOTH_LAYOUTS, _WIDE, {})


@contextmanager
def _failing_the_run() -> Iterator[None]:
    """End the run at a violation, without raising it into the coordinator or disk operation that revealed it."""
    try:
        yield
    except PropertyBroken as broken:
        fail_run(broken)


class MutationWorkload(ClusterWorkload[MutationPlan]):
    async def setup(self) -> None:
        tape, plan = self.tape, self.plan
        self._names = names = REPLICAS if plan.replicated else REPLICAS[:1]
        self._model = model = RowModel() if plan.merging is None else MergingModel(plan.merging)
        model.sometimes[WIDE_PART_MUTATED] = 0
        self._followed = followed = StepInvariants(TABLE, self._is_safe, plan.destruction)
        followed.on_broken = lambda: fail_run(followed.broken)
        self.cluster = cluster = SimulatedCluster(
            tape,
            names,
            "t",
            TABLE,
            recording=self.recording,
            listeners=[followed.hear],
            follow=self._follow,
            moved=self._moved,
            answered=followed.answered if plan.replicated else lambda options, outcome: None,
            settings=tape.choose("sizes of the pools", POOLS),
        )
        world = cluster.world
        self._feed = LogFeed(model) if plan.replicated else DiskFeed(model, world.images[names[0]])
        world.trace.listeners.append(self._see)
        destruction = Destruction(world, TABLE)
        model.destroyed_keys, model.is_destroyed = destruction.keys, destruction.has_destroyed
        model.lost_by_defect = lambda block: any(part.contains(block) for part in followed.partition_defects.lost)
        self._scene = self.scene(destruction if plan.destruction else None)
        self.faults = Faults(self._scene, plan.longest_down_seconds, plan.always, quorums=plan.quorums)
        self._disk_faults: AtDiskOperations | None = None
        self._statement_faults: StatementFaults | None = None
        if plan.faults_statements:
            self._statement_faults = StatementFaults(self._scene)
            self.triggered.append(self._statement_faults)
        self._mutations = MutationClient(
            plan, cluster.client("mutations"), tape, names, model, self._feed.active, self._before_statement
        )
        self._alters = AlterClient(cluster.client("alters"), tape, names, self._columns_on, model.sometimes)
        self._versions = MetadataVersions(self._version_on, self._alters.model.sent, model.sometimes)
        self._stale = StaleVersionClient(cluster, cluster.client("versions"), tape, self._versions)
        await self._create_tables()

    def clients(self) -> list[Client]:
        self.in_background(self._mutations.kill_failing())
        return [self._work()]

    async def inject_faults(self, clients: list[asyncio.Task[None]]) -> None:
        await super().inject_faults(clients)
        if self._statement_faults is not None:
            await asyncio.wait(clients, timeout=_STATEMENT_FAULT_SECONDS)

    async def wait_for(self, clients: list[asyncio.Task[None]]) -> None:
        """Also wait for the mutations and check the rows, while the background task still kills failing ones."""
        (working,) = clients
        self._session = session = await self.cluster.observer()
        deadline = self.world.now() + CLIENT_SECONDS
        while not working.done():
            if self.world.now() > deadline:
                raise DidNotConverge(f"clients are still waiting {CLIENT_SECONDS} s after healing")
            await self._apply_remedies(session)
            await asyncio.wait([working], timeout=30)
        await asyncio.sleep(LONGEST_WAY_SECONDS)  # for statements that got no response
        await self._converge(session)

    async def check(self) -> Result:
        self._model.check_recorded()
        await self._session.close()
        recorded = len(self._model.recorded)
        return Result(f"{counted(recorded, 'mutation')} recorded", {"mutations": recorded})

    def reached(self) -> dict[str, int]:
        return {**self._model.sometimes, **self._followed.defects.met}

    def _before_statement(self, name: str, command: Command) -> None:
        if self._statement_faults is not None:
            self._statement_faults.before(name, command)

    def _is_safe(self, name: str, path: str) -> bool:
        """Return whether a part is durable, also if its table was renamed. Skipped if the plan destroys disks."""
        renamed = path.replace(FOLDER, table_folder(DEFAULT_DATABASE, RENAMED), 1)
        return self.plan.destruction or any(self.cluster.is_safe(name, each) for each in (path, renamed))

    def _follow(self, transaction: Transaction) -> None:
        self._followed.follow(transaction)
        if isinstance(self._feed, LogFeed) and self._followed.broken is None:
            with _failing_the_run():
                self._feed.follow(seen := TableTransaction.of(TABLE, transaction))
                self._versions.follow(seen)

    def _moved(self, name: str, source: str, target: str) -> None:
        self._followed.moved(name, source, target)
        if MUTATION_PREFIX in source and PartName.try_parse(target.rpartition("/")[2]):
            is_wide = any(map(COLUMN_FILE.fullmatch, self.world.images[name].names(target)))
            self._model.sometimes[WIDE_PART_MUTATED] += is_wide
        with _failing_the_run():
            self._feed.moved(name, self.world.images[name], source, target)
        if self._disk_faults is not None:
            self._disk_faults.moved(source, target)

    def _see(self, who: str, what: str, kind: Kind) -> None:
        if kind is Kind.STARTS and who in self._names and isinstance(self._feed, DiskFeed):
            self._feed.restarted()

    async def _create_tables(self) -> None:
        client = self.cluster.client("operator")
        base = self.tape.choose("merge_selector_base", ("2", "1"))
        definition = MUTATED_TABLE if self.plan.merging is None else merging_table(self.plan.merging)
        table = replace(definition, settings={**self.plan.table_settings, "merge_selector_base": base})
        if not self.plan.replicated:
            (name,) = self._names
            table = replace(table, engine=Engine.MERGE_TREE, zookeeper_path="", replica_name="")
            await client.execute(name, replace(table, settings={**table.settings, **_BOTH_LAYOUTS}))
            if self.plan.alters:
                await self._alters.prepare()
            self._disk_faults = AtDiskOperations(self._scene, name, FOLDER)
            self.triggered.append(self._disk_faults)
            return
        source = replace(definition, table=SOURCE_TABLE, ttl="", zookeeper_path="/clickhouse/tables/{shard}/s")
        for name, layout in zip(self._names, _LAYOUTS, strict=True):
            await client.execute(name, replace(table, settings={**table.settings, **layout}))
            await client.execute(name, source)
        if self.plan.alters:
            await self._alters.prepare()
        await fill_source(client, self._names[0])

    async def _work(self) -> None:
        plan, tape, names, pause = self.plan, self.tape, self._names, self.plan.pause_seconds
        operator = self.cluster.client("operator")
        history = InsertHistory(false_acknowledgements=self._followed.defects.false_acknowledgements)
        quorums = ALL_QUORUMS if plan.quorums else NO_QUORUM
        async with asyncio.TaskGroup() as group:
            for number in range(plan.clients):
                client = self.cluster.client(f"c{number}")
                blocks = range(number * plan.blocks_per_client, (number + 1) * plan.blocks_per_client)
                group.create_task(
                    insert_blocks(client, tape, names, blocks, 2 * pause, history, rows_twice=False, quorums=quorums)
                )
            group.create_task(self._mutations.mutate())
            if plan.alters:
                group.create_task(self._alters.alter(plan.alters, pause))
            if plan.alters and plan.replicated:
                self._model.sometimes |= {REFUSED: 0, CORRECTED: 0}
                group.create_task(self._stale.set_back(2 * pause))
            if plan.table_statements:
                tables = TableStatementClient(self.cluster.client("tables"), tape, names, self._model.sometimes)
                group.create_task(tables.run(plan.table_statements, pause))
            group.create_task(self._mutations.run_other_statements())
            await intervene_now_and_again(operator, tape, names, plan.interventions, 2 * pause)
            await asyncio.sleep(LONGEST_WAY_SECONDS)
            await let_everything_go(operator, names)

    async def _apply_remedies(self, session: Session) -> None:
        if self.plan.replicated:
            await force_starts(self.cluster, session)
            await self._followed.repair_defects(session)
            await self._stale.remedy(session)

    async def _converge(self, session: Session) -> None:
        """Check the tables once no work is left. A violation counts only if the log did not grow during the check."""
        deadline = self.world.now() + CONVERGENCE_SECONDS
        busy = unfinished = None
        while self.world.now() < deadline:
            await asyncio.sleep(2)
            await self._apply_remedies(session)
            before = await self._position(session)
            busy = await self.cluster.why_not_quiet(session) if self.plan.replicated else None
            if busy or (unfinished := self._unfinished()):
                continue
            try:
                await self._check_tables(session)
                return
            except (ChecksumDoesntMatch, CorruptedData):
                pass  # reading has revealed a corrupted part, which is now repaired
            except PropertyBroken:
                if await self._position(session) == before:
                    raise
        message = f"{CONVERGENCE_SECONDS} s after healing, {busy or unfinished}"
        if unfinished and not busy:  # idle replicas will never finish it
            raise PropertyBroken(FINISHES, message)
        raise DidNotConverge(message)

    async def _position(self, session: Session) -> int:
        return past(await session.children(TABLE.log)) if self.plan.replicated else 0

    def _unfinished(self) -> str | None:
        for name in self._names:
            known = self.cluster.server(name).table(DEFAULT_DATABASE, "t").state.mutations
            for mutation_id, recorded in self._model.recorded.items():
                mutation = known.get(mutation_id)
                if not recorded.removed and (mutation is None or not mutation.is_done):
                    return f"{name} has not finished {mutation_id}: {recorded.statement.sql}"
        return None

    def _columns_on(self, name: str) -> list[str]:
        if name not in self.world.running:
            return []
        return [each.name for each in self.cluster.server(name).table(DEFAULT_DATABASE, "t").definition.columns]

    def _version_on(self, name: str) -> int | None:
        if name in self.world.running:
            with suppress(ClickHouseError):
                return self.cluster.server(name).table(DEFAULT_DATABASE, "t").state.definition.metadata_version
        return None

    async def _check_schema(self) -> None:
        servers = {name: self.cluster.server(name) for name in self._names}
        definitions = {name: each.table(DEFAULT_DATABASE, "t").definition for name, each in servers.items()}
        clears = sum(mutation.statement.sql.startswith("(CLEAR") for mutation in self._model.recorded.values())
        columns = self._alters.model.check_definitions(definitions, clears if self.plan.replicated else 0)
        for name, server in servers.items():
            check_values(name, await server.scan(Scan(DEFAULT_DATABASE, "t")), columns)
            if self.plan.replicated:
                wrong = server.replicated_table(DEFAULT_DATABASE, "t").state.wrong_metadata_version
                if wrong is not None:
                    raise PropertyBroken(ONE_SCHEMA, f"{name} still refuses ALTERs for its metadata_version {wrong}")

    async def _check_tables(self, session: Session) -> None:
        if self.plan.alters:
            await self._check_schema()
        for name in self._names:
            server = self.cluster.server(name)
            rows = model_rows(await server.scan(Scan(DEFAULT_DATABASE, "t")))
            self._model.check_table(name, self._feed.active(), rows)
            if self.plan.replicated:
                check_queue(name, server)
        if self.plan.replicated:
            await check_equal_parts(session, TABLE)
