"""The workload of a non-replicated table on a single server.

There is no second copy, so invariants are checked against the server's disk and its responses.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping

from clickhouse_sim.simulation.faults.at_disk_operations import AtDiskOperations
from clickhouse_sim.simulation.faults.injection import Faults
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.configurations import LOCAL_WINDOWS, POOLS
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.waiting import pause
from clickhouse_sim.simulation.harness.workload import Client, Result
from clickhouse_sim.simulation.model.client_history import InsertHistory
from clickhouse_sim.simulation.model.plans import PlainPlan
from clickhouse_sim.simulation.model.standard_table import TABLE
from clickhouse_sim.simulation.properties.block_ids import ids_of_blocks
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.no_unhandled_exception import fail_run
from clickhouse_sim.simulation.properties.plain.every_step import TableInvariants
from clickhouse_sim.simulation.properties.plain.nothing_left_on_disk import NAME as NOTHING_LEFT
from clickhouse_sim.simulation.properties.plain.nothing_left_on_disk import left_over
from clickhouse_sim.simulation.properties.plain.parts_are_disjoint import check_shown
from clickhouse_sim.simulation.properties.plain.parts_model import Keys
from clickhouse_sim.simulation.runners.cluster_workload import ClusterWorkload
from clickhouse_sim.simulation.workloads.inserts import insert_blocks
from clickhouse_sim.simulation.workloads.plain_table import WINDOW, change_partitions, change_window, plain_table
from clickhouse_sim.simulation.world.events import Kind
from clickhouse_sim.simulation.world.tape import Tape
from replica.api.commands import BlockOutcome, InsertOptions
from replica.api.errors import ClickHouseError
from replica.api.rows import Scan
from replica.definition.metadata.table_structure import TableStructure
from replica.protocol.plurals import counted
from replica.server.engines.merge_tree import PlainTable
from replica.server.service.server import DEFAULT_DATABASE
from replica.storage.parts.file_names import table_folder

SERVER = "r1"
FOLDER = table_folder(DEFAULT_DATABASE, "t")
LONGEST_CONVERGENCE_SECONDS = 300

_DEFINITION_FILE = "metadata/default/t.json"
_SETTINGS = {
    "old_parts_lifetime": "5",
    "cleanup_delay_period": "2",
    "merge_selecting_sleep_ms": "1000",
    "max_merge_selecting_sleep_ms": "2000",
}
_MERGE_SELECTOR_BASES = ("5", "2")


class PlainWorkload(ClusterWorkload[PlainPlan]):
    def __init__(self, tape: Tape, plan: PlainPlan, recording: Recording | None) -> None:
        super().__init__(tape, plan, recording)
        self._inserts = InsertHistory()
        self._window = tape.choose("window of the local log", LOCAL_WINDOWS)
        base = tape.choose("merge_selector_base", _MERGE_SELECTOR_BASES)
        self._definition = plain_table({WINDOW: str(self._window), "merge_selector_base": base, **_SETTINGS})
        self._structure = TableStructure.from_definition(self._definition)
        self._keys_of_ids: dict[str, Keys] = {}
        self._moments: AtDiskOperations | None = None  # none until the table exists

    async def setup(self) -> None:
        self.cluster = SimulatedCluster(
            self.tape,
            [SERVER],
            "t",
            TABLE,
            recording=self.recording,
            moved=self._moved,
            appended=self._appended,
            answered=self._answered,
            settings=self.tape.choose("sizes of the pools", POOLS),
        )
        self.world.images[SERVER].appends = self.tape.choose("the disk appends", (True, True, True, False))
        self._followed = TableInvariants(
            self.world.images[SERVER], FOLDER, self.world.now, self._keys_of_id, self._window_now
        )
        self._followed.on_broken = lambda: fail_run(self._followed.broken)
        self.world.trace.listeners.append(self._see)
        await self.cluster.client("operator").execute(SERVER, self._definition)
        self._moments = AtDiskOperations(self.scene(), SERVER, FOLDER)
        self.triggered.append(self._moments)
        self.faults = Faults(self.scene(), self.plan.longest_down_seconds, self.plan.always)

    def clients(self) -> list[Client]:
        # This task comes first, because the pinned seeds of the mutants depend on the order of tasks.
        self._injection = self.in_background(self.faults.inject(self.plan.faults, self.plan.pause_seconds))
        inserts = map(self._insert, range(self.plan.clients))
        return [*inserts, self._change_partitions(), self._change_window(), self._restart_now_and_again()]

    async def inject_faults(self, clients: list[asyncio.Task[None]]) -> None:
        self.in_background(self._watch())
        await self._injection

    async def check(self) -> Result:
        await self._last_restart()
        await self._check_cleanup()
        await self._check_rows()
        assert self._moments is not None
        self.faults.seen |= self._moments.seen
        acknowledged = {number: str(status) for number, status in sorted(self._inserts.acknowledged.items())}
        metrics = {
            "window": self._window,
            "acknowledged": acknowledged,
            "statements": sum(each.done for each in self._followed.statements.all),  # completed partition commands
        }
        return Result(f"{counted(len(acknowledged), 'block')} acknowledged", metrics)

    def configuration(self) -> str:
        return f"deduplication window of {self._window}, {super().configuration()}"

    def reached(self) -> Mapping[str, int]:
        return self._followed.sometimes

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
        if SERVER in self.world.running:
            try:
                return self._table().state.known_blocks.window
            except ClickHouseError:
                pass  # it is being loaded
        image = self.world.images[SERVER]
        if not image.exists(_DEFINITION_FILE):
            return self._window
        return int(json.loads(image.read(_DEFINITION_FILE))["settings"][WINDOW])

    def _table(self) -> PlainTable:
        table = self.cluster.server(SERVER).table(DEFAULT_DATABASE, "t")
        assert isinstance(table, PlainTable)
        return table

    # --- clients ---------------------------------------------------------------------------------------------

    async def _insert(self, number: int) -> None:
        plan = self.plan
        first = number * plan.blocks_per_client
        blocks = range(first, first + plan.blocks_per_client)
        client = self.cluster.client(f"c{number}")
        no_quorum = (InsertOptions(),)
        await insert_blocks(client, self.tape, [SERVER], blocks, plan.pause_seconds, self._inserts, quorums=no_quorum)

    async def _change_partitions(self) -> None:
        plan, followed = self.plan, self._followed

        await change_partitions(
            self.cluster.client("partitions"),
            self.tape,
            SERVER,
            plan.statements,
            plan.pause_seconds,
            followed.statements,
            lambda: [str(name) for name in followed.parts.active()],
            lambda statement, done: followed.statement_ended(statement, done=done),
            self.world.now,
        )

    async def _change_window(self) -> None:
        plan = self.plan
        client = self.cluster.client("operator")
        await change_window(client, self.tape, SERVER, plan.window_changes, plan.pause_seconds, LOCAL_WINDOWS)

    async def _restart_now_and_again(self) -> None:
        for _ in range(self.plan.restarts):
            await pause(self.tape, 6 * self.plan.pause_seconds, "pause before a restart")
            if SERVER in self.world.running:
                await self.world.stop(SERVER)
            if SERVER not in self.world.running:
                self.cluster.start(SERVER)

    async def _watch(self) -> None:
        """Check the active parts once a second, until cancelled."""
        while True:
            await asyncio.sleep(1)
            if SERVER in self.world.running and self.cluster.server(SERVER).started.is_set():
                check_shown([part.name for part in self._table().state.store.active_parts()])

    # --- checks ----------------------------------------------------------------------------------------------

    async def _last_restart(self) -> None:
        """Restart once more, so that the checks see only what is on disk."""
        if SERVER in self.world.running:
            match self.tape.choose("last stop", ("in good order", "killed", "loses power")):
                case "in good order":
                    await self.world.stop(SERVER)
                case how:
                    self.world.crash(SERVER, lose_unsynced=how == "loses power")
            self.cluster.start(SERVER)
        await self.cluster.server(SERVER).started.wait()

    async def _check_cleanup(self) -> None:
        """Check that leftovers are removed within the time limit and do not return."""
        image, reference = self.world.images[SERVER], self._followed.parts
        for _ in range(LONGEST_CONVERGENCE_SECONDS):
            await asyncio.sleep(1)
            if not (left := left_over(image, FOLDER, reference, self._followed.stranded)):
                return
        raise PropertyBroken(
            NOTHING_LEFT, f"files were not cleaned up within {LONGEST_CONVERGENCE_SECONDS} s: {left[:5]}"
        )

    async def _check_rows(self) -> None:
        state = self._table().state
        check_shown([part.name for part in state.store.active_parts()])
        shown = (await self.cluster.server(SERVER).scan(Scan(DEFAULT_DATABASE, "t", ["k"])))["k"].to_pylist()
        groups = [
            each.keys
            for each in ids_of_blocks(self._structure, self._inserts)
            if each.number in self._inserts.acknowledged
        ]
        self._followed.kept.check(groups, shown)
        known = state.known_blocks.known(list(self._keys_of_ids))
        self._followed.window.check_memory({block_id: str(part) for block_id, part in known.items()})
