"""Runs one simulation of a replicated table with three replicas."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial

from clickhouse_sim.simulation.faults.at_disk_operations import CrashBeforeRegistration
from clickhouse_sim.simulation.faults.between_table_and_view import CrashBetween
from clickhouse_sim.simulation.faults.destruction import Destruction
from clickhouse_sim.simulation.faults.injection import Faults
from clickhouse_sim.simulation.faults.kinds import Scene
from clickhouse_sim.simulation.faults.late_block import LateBlock
from clickhouse_sim.simulation.harness.cluster import NO_TARGETS, SimulatedCluster, past
from clickhouse_sim.simulation.harness.configurations import POOLS, RETRIES
from clickhouse_sim.simulation.harness.forced_start import force_starts
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.report import Report, run_fields
from clickhouse_sim.simulation.harness.run import CONVERGENCE_SECONDS, heal, prepared, wait_for_clients, within
from clickhouse_sim.simulation.model.plans import Plan
from clickhouse_sim.simulation.model.standard_table import REPLICAS, TABLE
from clickhouse_sim.simulation.properties.active_is_registered import check_shown
from clickhouse_sim.simulation.properties.at_rest import PropertiesAtRest
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.clean_shutdown import check_stops
from clickhouse_sim.simulation.properties.deduplication_ledger import DeduplicationLedger
from clickhouse_sim.simulation.properties.every_step import StepInvariants
from clickhouse_sim.simulation.properties.ids_stay_in_the_window import NAME as WINDOW
from clickhouse_sim.simulation.properties.ids_stay_in_the_window import outside_of_windows
from clickhouse_sim.simulation.properties.no_unhandled_exception import fail_run, run_checked
from clickhouse_sim.simulation.properties.sometimes import Sometimes
from clickhouse_sim.simulation.properties.virtual_parts import check_queue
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
from replica.server.service.server import DEFAULT_DATABASE

# In addition to the pauses of a workload, for statements that wait for replicas.
_LONGEST_WORK_SECONDS = 3 * 3600
_CALLBACKS_OF_A_SLEEP = 2  # its timer, and the task that it wakes
_PARTITION_ENTRIES = (EntryType.DROP_RANGE, EntryType.DROP_PART, EntryType.ATTACH_PART, EntryType.REPLACE_RANGE)


def simulate(
    seed: int, plan: Plan | None = None, *, tape: Tape | None = None, recording: Recording | None = None
) -> Report:
    """Run a seed, or replay the tape. Raises PropertyBroken, DidNotConverge or SimulationError."""
    return run_checked(*prepared(_Run, seed, plan or Plan(), tape, recording))


class _Run:
    def __init__(self, tape: Tape, plan: Plan, recording: Recording | None) -> None:
        self._tape = tape
        self._plan = plan
        self._recording = recording
        self._followed = StepInvariants(TABLE, self._is_safe, plan.loses_copies)
        self._actors = Actors(plan, tape, self._followed.defects)
        self._settings = MergeTreeSettings.from_text(plan.table_settings)
        self._sometimes = Sometimes(TABLE)
        self._ledgers = [DeduplicationLedger(TABLE, self._settings, kind) for kind in HashKind]
        self._crashes: CrashBetween | None = None
        self._unregistered: CrashBeforeRegistration | None = None
        self._late_block: LateBlock | None = None

    def _is_safe(self, name: str, path: str) -> bool:
        """Skip the durability check if the plan destroys disks or the replica is being dropped."""
        return self._plan.destruction or self._destruction.is_leaving(name) or self._cluster.is_safe(name, path)

    async def run(self, seed: int) -> Report:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimulatedLoop)
        self._loop = loop
        self._followed.on_broken = lambda: fail_run(self._followed.broken)
        self._cluster = SimulatedCluster(
            self._tape,
            REPLICAS,
            "t",
            TABLE,
            recording=self._recording,
            listeners=(
                self._sometimes.hear,
                self._followed.hear,
                *([self._hear_late_block] if self._plan.late_blocks else []),
            ),
            answered=self._answered,
            follow=self._follow,
            moved=self._moved,
            settings=replace(
                self._tape.choose("sizes of the pools", POOLS),
                insert_keeper_max_retries=self._tape.choose("retries of inserts", RETRIES),
            ),
            targets=self._actors.views.znodes() if self._actors.views else NO_TARGETS,
            query_engine=ViewEngine() if self._plan.views else None,
        )
        self._world = self._cluster.world
        self._world.trace.listeners.append(self._sometimes.see)
        self._world.network.on_multi.append(self._sometimes.sent)
        self._destruction = Destruction(self._world, TABLE)
        self._at_rest = PropertiesAtRest(
            self._actors.inserts,
            self._ledgers,
            self._destruction,
            self._actors.views,
            self._actors.seen,
            self._actors.settings_of,
            self._actors.partitions,
            self._actors.log if self._plan.partition_commands else None,
        )
        await self._actors.create_tables(self._cluster)
        destroys = self._destruction if self._plan.destruction else None
        scene = Scene(self._world, self._tape, REPLICAS, self._cluster.start, self._cluster.client_behavior, destroys)
        self._crashes = CrashBetween(scene, TABLE) if self._plan.views else None
        self._unregistered = CrashBeforeRegistration(scene) if self._plan.crashes_at_merged_parts else None
        self._late_block = LateBlock(scene, TABLE) if self._plan.late_blocks else None
        faults = Faults(scene, self._plan.longest_down_seconds, self._plan.always, quorums=self._plan.quorums)
        if self._recording is not None:
            self._recording.course = lambda: faults.course(self._reached())
        await self._play(faults)
        session = await self._cluster.observer()
        await self._converge(session)
        await self._forget()
        if self._plan.tree_is_lost:
            session = await self._lose_and_restore(session, faults)
        report = await self._report(seed, session, faults)
        await session.close()
        await check_stops(self._world)
        return report

    def _reached(self) -> dict[str, int]:
        return self._sometimes.counts | self._followed.defects.met

    def _follow(self, transaction: Transaction) -> None:
        self._actors.log.follow(transaction)
        self._followed.follow(transaction)
        for ledger in self._ledgers:
            ledger.follow(transaction)
        self._sometimes.follow(transaction)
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
        self._sometimes.answered(options, outcome)

    async def _play(self, faults: Faults) -> None:
        """Run the workloads while injecting faults, then heal and wait for the workloads to finish."""
        healed = asyncio.Event()
        async with asyncio.TaskGroup() as group:
            acting = group.create_task(self._actors.act(self._cluster, self._destruction, healed))
            watching = group.create_task(self._watch_queues())
            await faults.inject(self._plan.faults, self._plan.pause_seconds)
            watching.cancel()
            heal(faults, self._crashes, self._unregistered)
            healed.set()
            helping = group.create_task(self._apply_remedies())
            bound = _LONGEST_WORK_SECONDS + self._plan.pause_seconds * self._plan.blocks_per_client
            await wait_for_clients([acting], bound, self._why_not_quiet)
            if self._late_block is not None:
                self._late_block.end()
            helping.cancel()

    async def _why_not_quiet(self) -> str | None:
        return await self._cluster.why_not_quiet(await self._cluster.observer())

    async def _apply_remedies(self) -> None:
        """Do what only an operator can, until cancelled."""
        session = await self._cluster.observer()
        while True:
            await force_starts(self._cluster, session)
            await self._followed.repair_defects(session)
            await asyncio.sleep(30)

    async def _lose_and_restore(self, session: Session, faults: Faults) -> Session:
        """The table's znodes go when all replicas have all parts; RESTORE REPLICA brings back every block once.

        The session may not outlive the faults: another one is returned.
        """
        self._followed.pause()
        self._sometimes.pause()
        for ledger in self._ledgers:
            ledger.pause()
        await lose_tree(session, TABLE.root)
        await session.close()
        self._followed.begin()
        self._sometimes.begin()
        for ledger in self._ledgers:
            ledger.reset()
        operator = self._cluster.client("operator")
        async with asyncio.TaskGroup() as group:
            for name in REPLICAS:
                group.create_task(restore(operator, name, self._world.service, TABLE.replica(name).root))
            await faults.inject(self._plan.faults, self._plan.pause_seconds)
            faults.heal()
        session = await self._cluster.observer()
        await self._converge(session)
        return session

    async def _report(self, seed: int, session: Session, faults: Faults) -> Report:
        log_names = await session.children(TABLE.log)
        lost = await session.get_many([TABLE.replica(name).is_lost for name in REPLICAS])
        destroys = self._plan.loses_copies
        for name in REPLICAS:
            state = self._cluster.server(name).replicated_table(DEFAULT_DATABASE, "t").state
            self._sometimes.read(state.server.part_log)
        self._sometimes.count_unreachable_quorums(self._actors.inserts.unreachable_quorums)
        self._sometimes.left_windows(sum(ledger.left_window for ledger in self._ledgers))
        return Report(
            *run_fields(seed, self._world),
            self._loop.callbacks,
            dict(sorted(faults.seen.items())),
            faults.enabled,
            {number: str(status) for number, status in sorted(self._actors.inserts.acknowledged.items())},
            trimmed_entries=past(log_names) - len(log_names),
            # is_lost is set to 1 for a lost replica, and to 0 after its clone. A new replica begins with 1.
            # Fetching destroyed data again also raises the version.
            lost_replicas=sum(answer[1].version // 2 for answer in lost if answer is not None and not destroys),
            forgotten_ids=sum(ledger.forgotten.total() for ledger in self._ledgers),
            stored_again=sum(ledger.made_again for ledger in self._ledgers),
            partition_entries=self._actors.log.count(*_PARTITION_ENTRIES),
            lost_parts=int((await session.get(TABLE.lost_part_count))[0] or b"0"),
            missing_rows=self._at_rest.missing_rows,
            rewritten_parts=self._actors.inserts.rewritten_parts,
            deduplication_versions=self._actors.versions,
            sometimes=self._reached(),
        )

    async def _watch_queues(self) -> None:
        """While faults happen: what a replica knows of its queue must hold at every moment."""
        while True:
            before = self._loop.callbacks
            await asyncio.sleep(1)
            if self._loop.callbacks == before + _CALLBACKS_OF_A_SLEEP:
                continue  # nothing else has run, so nothing has changed
            nodes = self._world.service.processor.tree.nodes()
            for name in self._world.running:
                check_queue(name, self._world.life(name).server)
                check_shown(name, self._world.life(name).server, TABLE, nodes)
                self._followed.look(name, self._world.life(name).server)

    async def _converge(self, session: Session) -> None:
        """Wait until there is nothing left to do, and nothing new has come while the properties were checked."""
        failure, reason = f"{CONVERGENCE_SECONDS} s after healing,", partial(self._cluster.why_not_quiet, session)
        if broken := await within(CONVERGENCE_SECONDS, self._check_when_quiet(session), failure, reason):
            raise broken

    async def _check_when_quiet(self, session: Session) -> PropertyBroken | None:
        while True:
            past_log = past(await session.children(TABLE.log))
            await force_starts(self._cluster, session)
            await self._followed.repair_defects(session)
            if await self._cluster.is_quiet(session):
                broken = None
                try:
                    await self._at_rest.check(session, {name: self._cluster.server(name) for name in REPLICAS})
                except PropertyBroken as problem:
                    broken = problem
                except (ChecksumDoesntMatch, CorruptedData):
                    continue  # reading has revealed a corrupted part, which is now repaired
                if past(await session.children(TABLE.log)) == past_log:
                    return broken
            await asyncio.sleep(1)

    async def _forget(self) -> None:
        """Within a cleanup period at most, no deduplication id outside of the window remains."""
        settings = self._settings
        period = settings.max_cleanup_delay_period + settings.cleanup_delay_period_random_add
        for _ in range(period + 1):
            outside = outside_of_windows(self._ledgers)
            if not outside:
                return
            await asyncio.sleep(1)
        raise PropertyBroken(WINDOW, f"ids outside the window remain after a cleanup period: {outside[:5]}")
