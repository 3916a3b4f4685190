"""Runs one simulation of a non-replicated table on a single server.

There is no second copy, so invariants are checked against the server's disk and its responses.
"""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass

from clickhouse_sim.simulation.faults.at_disk_operations import AtDiskOperations
from clickhouse_sim.simulation.faults.injection import Faults
from clickhouse_sim.simulation.faults.kinds import Scene
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.configurations import LOCAL_WINDOWS, POOLS
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.report import RunReport, run_fields
from clickhouse_sim.simulation.harness.run import heal, pause, prepared, wait_for_clients
from clickhouse_sim.simulation.model.client_history import InsertHistory
from clickhouse_sim.simulation.model.plans import PlainPlan
from clickhouse_sim.simulation.model.standard_table import TABLE
from clickhouse_sim.simulation.properties.block_ids import ids_of_blocks
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.clean_shutdown import check_stops
from clickhouse_sim.simulation.properties.no_unhandled_exception import fail_run, run_checked
from clickhouse_sim.simulation.properties.plain.every_step import TableInvariants
from clickhouse_sim.simulation.properties.plain.nothing_left_on_disk import NAME as NOTHING_LEFT
from clickhouse_sim.simulation.properties.plain.nothing_left_on_disk import left_over
from clickhouse_sim.simulation.properties.plain.parts_are_disjoint import check_shown
from clickhouse_sim.simulation.properties.plain.parts_model import Keys
from clickhouse_sim.simulation.workloads.inserts import insert_blocks
from clickhouse_sim.simulation.workloads.plain_table import WINDOW, change_partitions, change_window, plain_table
from clickhouse_sim.simulation.world.events import Kind
from clickhouse_sim.simulation.world.loop import SimulatedLoop
from clickhouse_sim.simulation.world.tape import Tape
from replica.api.commands import BlockOutcome, InsertOptions
from replica.api.errors import ClickHouseError
from replica.definition.metadata.table_structure import TableStructure
from replica.server.engines.merge_tree import PlainTable
from replica.server.service.server import DEFAULT_DATABASE
from replica.storage.parts.file_names import table_folder

SERVER = "r1"
FOLDER = table_folder(DEFAULT_DATABASE, "t")
LONGEST_CONVERGENCE_SECONDS = 300

_DEFINITION_FILE = "metadata/default/t.json"
_LONGEST_WORK_SECONDS = 3600
_SETTINGS = {
    "old_parts_lifetime": "5",
    "cleanup_delay_period": "2",
    "merge_selecting_sleep_ms": "1000",
    "max_merge_selecting_sleep_ms": "2000",
}
_MERGE_SELECTOR_BASES = ("5", "2")


@dataclass(frozen=True, slots=True)
class PlainReport(RunReport):
    """As `Report`. `window` is the initial deduplication window; `statements` counts completed partition commands."""

    callbacks: int
    faults: dict[str, int]
    rates: dict[str, int]
    window: int
    acknowledged: dict[int, str]
    statements: int
    sometimes: dict[str, int]


def simulate_plain(
    seed: int, plan: PlainPlan | None = None, *, tape: Tape | None = None, recording: Recording | None = None
) -> PlainReport:
    """Run a seed, or replay the tape. Raises PropertyBroken, DidNotConverge or SimulationError."""
    return run_checked(*prepared(_Run, seed, plan or PlainPlan(), tape, recording))


class _Run:
    def __init__(self, tape: Tape, plan: PlainPlan, recording: Recording | None) -> None:
        self._tape = tape
        self._plan = plan
        self._recording = recording
        self._inserts = InsertHistory()
        self._window = tape.choose("window of the local log", LOCAL_WINDOWS)
        base = tape.choose("merge_selector_base", _MERGE_SELECTOR_BASES)
        self._definition = plain_table({WINDOW: str(self._window), "merge_selector_base": base, **_SETTINGS})
        self._structure = TableStructure.from_definition(self._definition)
        self._keys_of_ids: dict[str, Keys] = {}

    async def run(self, seed: int) -> PlainReport:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimulatedLoop)
        self._moments: AtDiskOperations | None = None
        self._cluster = SimulatedCluster(
            self._tape,
            [SERVER],
            "t",
            TABLE,
            recording=self._recording,
            moved=self._moved,
            appended=self._appended,
            answered=self._answered,
            settings=self._tape.choose("sizes of the pools", POOLS),
        )
        self._world = self._cluster.world
        self._world.images[SERVER].appends = self._tape.choose("the disk appends", (True, True, True, False))
        self._followed = TableInvariants(
            self._world.images[SERVER], FOLDER, self._world.now, self._keys_of_id, self._window_now
        )
        self._followed.on_broken = lambda: fail_run(self._followed.broken)
        self._world.trace.listeners.append(self._see)
        await self._cluster.client("operator").execute(SERVER, self._definition)
        scene = Scene(self._world, self._tape, [SERVER], self._cluster.start, self._cluster.client_behavior)
        self._moments = AtDiskOperations(scene, SERVER, FOLDER)
        faults = Faults(scene, self._plan.longest_down_seconds, self._plan.always)
        if self._recording is not None:
            self._recording.course = lambda: faults.course(self._followed.sometimes)
        await self._play(faults)
        await self._last_restart()
        await self._clean_up()
        await self._check()
        report = PlainReport(
            *run_fields(seed, self._world),
            loop.callbacks,
            dict(sorted((faults.seen | self._moments.seen).items())),
            faults.enabled,
            self._window,
            {number: str(status) for number, status in sorted(self._inserts.acknowledged.items())},
            sum(each.done for each in self._followed.statements.all),
            self._followed.sometimes,
        )
        await check_stops(self._world)
        return report

    # --- observers -------------------------------------------------------------------------------------------

    def _moved(self, name: str, source: str, target: str) -> None:
        self._followed.moved(source, target)
        if self._moments is not None:
            self._moments.moved(source, target)

    def _appended(self, name: str, path: str) -> None:
        self._followed.appended(path)
        if self._moments is not None:
            self._moments.appended(path)

    def _answered(self, options: InsertOptions, outcome: BlockOutcome) -> None:
        self._followed.answered(outcome)

    def _see(self, who: str, what: str, kind: Kind) -> None:
        if kind is Kind.STARTS and who == SERVER:
            self._followed.life_begins()

    def _keys_of_id(self, block_id: str) -> Keys:
        if block_id not in self._keys_of_ids:
            for each in ids_of_blocks(self._structure, self._inserts):
                self._keys_of_ids |= {name: each.keys for _, name in each.ids}
        return self._keys_of_ids[block_id]

    def _window_now(self) -> int:
        """Return the window of the running table, or else the one that it will load from its definition."""
        if SERVER in self._world.running:
            try:
                return self._table().state.known_blocks.window
            except ClickHouseError:
                pass  # it is being loaded
        image = self._world.images[SERVER]
        if not image.exists(_DEFINITION_FILE):
            return self._window
        return int(json.loads(image.read(_DEFINITION_FILE))["settings"][WINDOW])

    def _table(self) -> PlainTable:
        table = self._cluster.server(SERVER).table(DEFAULT_DATABASE, "t")
        assert isinstance(table, PlainTable)
        return table

    # --- phases of the run -----------------------------------------------------------------------------------

    async def _play(self, faults: Faults) -> None:
        """Run the workloads while injecting faults, then heal and wait for the workloads to finish."""
        plan = self._plan
        async with asyncio.TaskGroup() as group:
            faulty = group.create_task(faults.inject(plan.faults, plan.pause_seconds))
            working = [group.create_task(self._insert(client)) for client in range(plan.clients)]
            working.append(group.create_task(self._change_partitions()))
            working.append(group.create_task(self._change_window()))
            working.append(group.create_task(self._restart_now_and_again()))
            watching = group.create_task(self._watch())
            await faulty
            heal(faults, self._moments)
            await wait_for_clients(working, _LONGEST_WORK_SECONDS)
            watching.cancel()

    async def _insert(self, number: int) -> None:
        plan = self._plan
        first = number * plan.blocks_per_client
        blocks = range(first, first + plan.blocks_per_client)
        client = self._cluster.client(f"c{number}")
        nothing = (InsertOptions(),)
        await insert_blocks(client, self._tape, [SERVER], blocks, plan.pause_seconds, self._inserts, quorums=nothing)

    async def _change_partitions(self) -> None:
        plan, followed = self._plan, self._followed

        await change_partitions(
            self._cluster.client("partitions"),
            self._tape,
            SERVER,
            plan.statements,
            plan.pause_seconds,
            followed.statements,
            lambda: [str(name) for name in followed.parts.active()],
            lambda statement, done: followed.statement_ended(statement, done=done),
            self._world.now,
        )

    async def _change_window(self) -> None:
        plan = self._plan
        client = self._cluster.client("operator")
        await change_window(client, self._tape, SERVER, plan.window_changes, plan.pause_seconds, LOCAL_WINDOWS)

    async def _restart_now_and_again(self) -> None:
        for _ in range(self._plan.restarts):
            await pause(self._tape, 6 * self._plan.pause_seconds, "pause before a restart")
            if SERVER in self._world.running:
                await self._world.stop(SERVER)
            if SERVER not in self._world.running:
                self._cluster.start(SERVER)

    async def _watch(self) -> None:
        """Check the active parts repeatedly, while faults are injected."""
        while True:
            await asyncio.sleep(1)
            if SERVER in self._world.running and self._cluster.server(SERVER).started.is_set():
                check_shown([part.name for part in self._table().state.store.active_parts()])

    # --- the end ---------------------------------------------------------------------------------------------

    async def _last_restart(self) -> None:
        """Restart once more, so that the checks see only what is on disk."""
        if SERVER in self._world.running:
            match self._tape.choose("last stop", ("in good order", "killed", "loses power")):
                case "in good order":
                    await self._world.stop(SERVER)
                case how:
                    self._world.crash(SERVER, lose_unsynced=how == "loses power")
            self._cluster.start(SERVER)
        await self._cluster.server(SERVER).started.wait()

    async def _clean_up(self) -> None:
        """Check that leftovers are removed within the time limit and do not return."""
        image, reference = self._world.images[SERVER], self._followed.parts
        for _ in range(LONGEST_CONVERGENCE_SECONDS):
            await asyncio.sleep(1)
            if not (left := left_over(image, FOLDER, reference, self._followed.stranded)):
                return
        raise PropertyBroken(
            NOTHING_LEFT, f"files were not cleaned up within {LONGEST_CONVERGENCE_SECONDS} s: {left[:5]}"
        )

    async def _check(self) -> None:
        state = self._table().state
        check_shown([part.name for part in state.store.active_parts()])
        shown = (await self._cluster.server(SERVER).scan(DEFAULT_DATABASE, "t", ["k"]))["k"].to_pylist()
        groups = [
            each.keys
            for each in ids_of_blocks(self._structure, self._inserts)
            if each.number in self._inserts.acknowledged
        ]
        self._followed.kept.check(groups, shown)
        known = state.known_blocks.known(list(self._keys_of_ids))
        self._followed.window.check_memory({block_id: str(part) for block_id, part in known.items()})
