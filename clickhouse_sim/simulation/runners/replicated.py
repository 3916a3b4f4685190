"""The workload of a replicated table with three replicas."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial

from clickhouse_sim.simulation.faults.at_disk_operations import CrashBeforeRegistration
from clickhouse_sim.simulation.faults.between_table_and_view import CrashBetween
from clickhouse_sim.simulation.faults.destruction import Destruction
from clickhouse_sim.simulation.faults.injection import Faults
from clickhouse_sim.simulation.faults.late_block import LateBlock
from clickhouse_sim.simulation.harness.cluster import NO_TARGETS, SimulatedCluster, past
from clickhouse_sim.simulation.harness.configurations import POOLS, RETRIES
from clickhouse_sim.simulation.harness.forced_start import force_starts
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.waiting import CONVERGENCE_SECONDS, within
from clickhouse_sim.simulation.harness.workload import Client, Result
from clickhouse_sim.simulation.model.plans import Plan
from clickhouse_sim.simulation.model.standard_table import REPLICAS, TABLE
from clickhouse_sim.simulation.properties.active_is_registered import check_shown
from clickhouse_sim.simulation.properties.at_rest import PropertiesAtRest
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.deduplication_ledger import DeduplicationLedger
from clickhouse_sim.simulation.properties.every_step import StepInvariants
from clickhouse_sim.simulation.properties.ids_stay_in_the_window import NAME as WINDOW
from clickhouse_sim.simulation.properties.ids_stay_in_the_window import outside_of_windows
from clickhouse_sim.simulation.properties.no_unhandled_exception import fail_run
from clickhouse_sim.simulation.properties.sometimes import Sometimes
from clickhouse_sim.simulation.properties.virtual_parts import check_queue
from clickhouse_sim.simulation.runners.cluster_workload import ClusterWorkload
from clickhouse_sim.simulation.workloads.actors import Actors
from clickhouse_sim.simulation.workloads.operator import lose_tree, restore
from clickhouse_sim.simulation.world.loop import SimulatedLoop
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.sql.query.view_select import ViewEngine
from coordinator.api import Session
from coordinator.clients.local_service import Exchange
from coordinator.core.processor import Transaction
from replica.api.commands import BlockOutcome, InsertOptions
from replica.api.errors import ChecksumDoesntMatch, CorruptedData
from replica.dedup.hashes import HashKind
from replica.definition.metadata.settings import MergeTreeSettings
from replica.protocol.log_entry import EntryType
from replica.protocol.plurals import counted
from replica.server.service.server import DEFAULT_DATABASE

# The time for statements that wait for replicas, in addition to the clients' own pauses.
_LONGEST_WORK_SECONDS = 3 * 3600
_CALLBACKS_OF_A_SLEEP = 2  # its timer, and the task that it wakes
_PARTITION_ENTRIES = (EntryType.DROP_RANGE, EntryType.DROP_PART, EntryType.ATTACH_PART, EntryType.REPLACE_RANGE)


class ReplicatedWorkload(ClusterWorkload[Plan]):
    def __init__(self, tape: Tape, plan: Plan, recording: Recording | None) -> None:
        super().__init__(tape, plan, recording)
        self._followed = StepInvariants(TABLE, self._is_safe, plan.loses_copies)
        self._actors = Actors(plan, tape, self._followed.defects)
        self._settings = MergeTreeSettings.from_text(plan.table_settings)
        self._states = Sometimes(TABLE)
        self._ledgers = [DeduplicationLedger(TABLE, self._settings, kind) for kind in HashKind]
        self._crashes: CrashBetween | None = None
        self._unregistered: CrashBeforeRegistration | None = None
        self._late_block: LateBlock | None = None
        self._healed = asyncio.Event()

    async def setup(self) -> None:
        self._followed.on_broken = lambda: fail_run(self._followed.broken)
        self.cluster = SimulatedCluster(
            self.tape,
            REPLICAS,
            "t",
            TABLE,
            recording=self.recording,
            listeners=(
                self._states.hear,
                self._followed.hear,
                *([self._hear_late_block] if self.plan.late_blocks else []),
            ),
            answered=self._answered,
            follow=self._follow,
            moved=self._moved,
            settings=replace(
                self.tape.choose("sizes of the pools", POOLS),
                insert_keeper_max_retries=self.tape.choose("retries of inserts", RETRIES),
            ),
            targets=self._actors.views.znodes() if self._actors.views else NO_TARGETS,
            query_engine=ViewEngine() if self.plan.views else None,
        )
        self.world.trace.listeners.append(self._states.see)
        self.world.network.on_multi.append(self._states.sent)
        self._destruction = Destruction(self.world, TABLE)
        self._at_rest = PropertiesAtRest(
            self._actors.inserts,
            self._ledgers,
            self._destruction,
            self._actors.views,
            self._actors.seen,
            self._actors.settings_of,
            self._actors.partitions,
            self._actors.log if self.plan.partition_commands else None,
        )
        await self._actors.create_tables(self.cluster)
        self._prepare_faults()

    def _prepare_faults(self) -> None:
        plan = self.plan
        scene = self.scene(self._destruction if plan.destruction else None)
        if plan.views:
            self._crashes = CrashBetween(scene, TABLE)
            self.triggered.append(self._crashes)
        if plan.crashes_at_merged_parts:
            self._unregistered = CrashBeforeRegistration(scene)
            self.triggered.append(self._unregistered)
        if plan.late_blocks:
            self._late_block = LateBlock(scene, TABLE)
        self.faults = Faults(scene, plan.longest_down_seconds, plan.always, quorums=plan.quorums)

    def clients(self) -> list[Client]:
        return [self._actors.act(self.cluster, self._destruction, self._healed)]

    async def inject_faults(self, clients: list[asyncio.Task[None]]) -> None:
        watching = self.in_background(self._watch_queues())
        await super().inject_faults(clients)
        watching.cancel()

    async def wait_for(self, clients: list[asyncio.Task[None]]) -> None:
        self._healed.set()
        self.in_background(self._apply_remedies())
        seconds = _LONGEST_WORK_SECONDS + self.plan.pause_seconds * self.plan.blocks_per_client
        failure = f"clients are still waiting {seconds} s after healing:"
        await within(seconds, asyncio.wait(clients), failure, self._why_not_quiet)
        if self._late_block is not None:
            self._late_block.end()

    async def check(self) -> Result:
        session = await self.cluster.observer()
        await self._converge(session)
        await self._check_eviction()
        if self.plan.tree_is_lost:
            session = await self._lose_and_restore(session)
        metrics = await self._metrics(session)
        self._count_final_states()
        await session.close()
        return Result(f"{counted(len(self._actors.inserts.acknowledged), 'block')} acknowledged", metrics)

    def reached(self) -> dict[str, int]:
        return self._states.counts | self._followed.defects.met

    def _is_safe(self, name: str, path: str) -> bool:
        """Skip the durability check if the plan destroys disks or the replica is being dropped."""
        return self.plan.destruction or self._destruction.is_leaving(name) or self.cluster.is_safe(name, path)

    def _follow(self, transaction: Transaction) -> None:
        self._actors.log.follow(transaction)
        self._followed.follow(transaction)
        for ledger in self._ledgers:
            ledger.follow(transaction)
        self._states.follow(transaction)
        self._destruction.follow(transaction)
        if self._crashes is not None:
            self._crashes.follow(transaction)
        if self._late_block is not None:
            self._late_block.follow(transaction)

    def _moved(self, name: str, source: str, target: str) -> None:
        self._followed.moved(name, source, target)
        self._destruction.moved(name, target)
        if self._unregistered is not None:
            self._unregistered.moved(name, source, target)

    def _hear_late_block(self, exchange: Exchange) -> None:
        if self._late_block is not None:
            self._late_block.hear(exchange)

    def _answered(self, options: InsertOptions, outcome: BlockOutcome) -> None:
        self._followed.answered(options, outcome)
        self._states.answered(options, outcome)

    async def _why_not_quiet(self) -> str | None:
        return await self.cluster.why_not_quiet(await self.cluster.observer())

    async def _apply_remedies(self) -> None:
        """Force starts and repair the known defects of ClickHouse, as an operator would, until cancelled."""
        session = await self.cluster.observer()
        while True:
            await force_starts(self.cluster, session)
            await self._followed.repair_defects(session)
            await asyncio.sleep(30)

    async def _lose_and_restore(self, session: Session) -> Session:
        """Delete the table's znodes, run RESTORE REPLICA under new faults, and check the table again.

        All replicas have all parts by now, so every block must return exactly once. The faults may end `session`,
        so it is closed and a new one is returned.
        """
        self._followed.pause()
        self._states.pause()
        for ledger in self._ledgers:
            ledger.pause()
        await lose_tree(session, TABLE.root)
        await session.close()
        self._followed.begin()
        self._states.begin()
        for ledger in self._ledgers:
            ledger.reset()
        operator = self.cluster.client("operator")
        async with asyncio.TaskGroup() as group:
            for name in REPLICAS:
                group.create_task(restore(operator, name, self.world.service, TABLE.replica(name).root))
            await self.faults.inject(self.plan.faults, self.plan.pause_seconds)
            self.faults.heal()
        session = await self.cluster.observer()
        await self._converge(session)
        return session

    def _count_final_states(self) -> None:
        for name in REPLICAS:
            state = self.cluster.server(name).replicated_table(DEFAULT_DATABASE, "t").state
            self._states.read(state.server.part_log)
        self._states.count_unreachable_quorums(self._actors.inserts.unreachable_quorums)
        self._states.left_windows(sum(ledger.left_window for ledger in self._ledgers))

    async def _metrics(self, session: Session) -> dict[str, object]:
        inserts = self._actors.inserts
        log_names = await session.children(TABLE.log)
        flags = await session.get_many([TABLE.replica(name).is_lost for name in REPLICAS])
        # `is_lost` changes twice for each loss: to 1, and back to 0 after the clone. It also changes when a replica
        # joins or fetches destroyed data again, so the losses cannot be counted in such plans.
        losses = 0 if self.plan.loses_copies else sum(flag[1].version // 2 for flag in flags if flag is not None)
        return {
            "acknowledged": {number: str(status) for number, status in sorted(inserts.acknowledged.items())},
            "trimmed_entries": past(log_names) - len(log_names),
            "lost_replicas": losses,
            "forgotten_ids": sum(ledger.forgotten.total() for ledger in self._ledgers),
            "stored_again": sum(ledger.made_again for ledger in self._ledgers),  # after their ids were evicted
            "rewritten_parts": inserts.rewritten_parts,  # without the rows that were stored already
            "deduplication_versions": self._actors.versions,
            "partition_entries": self._actors.log.count(*_PARTITION_ENTRIES),
            "lost_parts": int((await session.get(TABLE.lost_part_count))[0] or b"0"),  # replaced by empty ones
            "missing_rows": self._at_rest.missing_rows,  # acknowledged, and then destroyed
        }

    async def _watch_queues(self) -> None:
        """Check each replica's queue and active parts once a second, until cancelled."""
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimulatedLoop)
        while True:
            before = loop.callbacks
            await asyncio.sleep(1)
            if loop.callbacks == before + _CALLBACKS_OF_A_SLEEP:
                continue  # nothing else has run, so nothing has changed
            nodes = self.world.service.processor.tree.nodes()
            for name in self.world.running:
                check_queue(name, self.world.life(name).server)
                check_shown(name, self.world.life(name).server, TABLE, nodes)
                self._followed.look(name, self.world.life(name).server)

    async def _converge(self, session: Session) -> None:
        """Check the invariants after quiescence. A check counts only if the log did not grow during it."""
        failure, reason = f"{CONVERGENCE_SECONDS} s after healing,", partial(self.cluster.why_not_quiet, session)
        if broken := await within(CONVERGENCE_SECONDS, self._check_when_quiet(session), failure, reason):
            raise broken

    async def _check_when_quiet(self, session: Session) -> PropertyBroken | None:
        while True:
            past_log = past(await session.children(TABLE.log))
            await force_starts(self.cluster, session)
            await self._followed.repair_defects(session)
            if await self.cluster.is_quiet(session):
                broken = None
                try:
                    await self._at_rest.check(session, {name: self.cluster.server(name) for name in REPLICAS})
                except PropertyBroken as problem:
                    broken = problem
                except (ChecksumDoesntMatch, CorruptedData):
                    continue  # reading has revealed a corrupted part, which is now repaired
                if past(await session.children(TABLE.log)) == past_log:
                    return broken
            await asyncio.sleep(1)

    async def _check_eviction(self) -> None:
        """Check that every deduplication id outside of the window is evicted within one cleanup period."""
        settings = self._settings
        period = settings.max_cleanup_delay_period + settings.cleanup_delay_period_random_add
        for _ in range(period + 1):
            outside = outside_of_windows(self._ledgers)
            if not outside:
                return
            await asyncio.sleep(1)
        raise PropertyBroken(WINDOW, f"ids outside the window remain after a cleanup period: {outside[:5]}")
