"""Runs one simulation of two shards that move parts to each other, during inserts, merges and KILLs of moves."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace

from clickhouse_sim.simulation.faults.injection import Faults
from clickhouse_sim.simulation.harness.client import SimulatedClient
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.report import RunReport, run_fields
from clickhouse_sim.simulation.harness.run import CONVERGENCE_SECONDS, pause, prepared, within
from clickhouse_sim.simulation.harness.sharded import ShardedCluster
from clickhouse_sim.simulation.model.client_history import block_of, keys_of
from clickhouse_sim.simulation.model.standard_table import DEFINITION, keys_in
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.clean_shutdown import check_stops
from clickhouse_sim.simulation.properties.no_unhandled_exception import run_checked
from clickhouse_sim.simulation.world.fault_state import ClientBehavior
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.api import CoordinationError, Session
from replica.api.commands import InsertOptions, InsertStatus, KillPartMove, MovePartToShard, OptimizeTable
from replica.api.errors import ClickHouseError
from replica.protocol.part_move import MoveState, PartMove, parse_pins
from replica.protocol.part_name import PartName
from replica.protocol.topology import Topology
from replica.protocol.znodes import TableZnodes

ONCE = INVARIANTS.add("a move neither loses nor duplicates a part")
KILL_HOLDS = INVARIANTS.add("a move is cancelled exactly if it was killed")
UNPINNED = INVARIANTS.add("a finished move leaves no pin")

MOVED = "a part moved to another shard"
MOVED_AGAIN = "a moved part moved back"
ROLLED_BACK = "a move was rolled back after its attach"
KILLED_EARLY = "a move was killed before its attach"
KILLED_TOO_LATE = "a kill was too late for its move"
RETRIED = "a step of a move was retried"
MERGE_REFUSED = "a pin prevented a merge"

_TOPOLOGY = Topology.uniform(2, 2)
_TABLES = {name: TableZnodes(f"/clickhouse/tables/{_TOPOLOGY.shard_of(name)}/t") for name in _TOPOLOGY.servers}
_SHARDS = list(dict.fromkeys(_TABLES.values()))
_NAME = (DEFINITION.database, DEFINITION.table)
_DEADLINE_SECONDS = 60


@dataclass(frozen=True, slots=True)
class PartMovePlan:
    """Each of the four clients (inserts, moves, merges, kills) acts `rounds` times."""

    rounds: int = 14
    pause_seconds: int = 12
    faults: int = 14
    longest_down_seconds: int = 15


@dataclass(frozen=True, slots=True)
class PartMoveReport(RunReport):
    """`acknowledged` has the replica that stored each block."""

    faults: dict[str, int]
    rates: dict[str, int]
    acknowledged: dict[int, str]
    sometimes: dict[str, int]


def simulate_part_moves(
    seed: int, plan: PartMovePlan, *, tape: Tape | None = None, recording: Recording | None = None
) -> PartMoveReport:
    """Run a seed, or replay the tape. Raises PropertyBroken, DidNotConverge or SimulationError."""
    return run_checked(*prepared(_Run, seed, plan, tape, recording))


class _Run:
    def __init__(self, tape: Tape, plan: PartMovePlan, recording: Recording | None) -> None:
        self._tape = tape
        self._plan = plan
        self._recording = recording
        self._acknowledged: dict[int, str] = {}
        self._required_keys: set[int] = set()
        self._kills: dict[str, set[str]] = {}  # the answers by task UUID; "" for a KILL without one
        self._sometimes: Counter[str] = Counter()

    async def run(self, seed: int) -> PartMoveReport:
        plan = self._plan
        self._cluster = cluster = ShardedCluster(self._tape, _TOPOLOGY, recording=self._recording)
        settings = {
            "assign_part_uuids": "1",
            "part_moves_between_shards_enable": "1",
            "part_moves_between_shards_delay_seconds": self._tape.choose("delay of a move", ("0", "4", "12")),
        }
        await cluster.execute_everywhere(replace(DEFINITION, settings=settings))
        faults = Faults.of_shards(cluster, self._tape, plan.longest_down_seconds)
        if self._recording is not None:
            self._recording.course = lambda: faults.course(dict(self._sometimes))
        clients = [self._insert(), self._move(), self._merge(), self._kill()]
        await cluster.run_under(faults, plan.faults, plan.pause_seconds, clients)
        await asyncio.sleep(_DEADLINE_SECONDS)  # for statements that are still on their way
        await cluster.converge()
        failure = "after healing, moves are unfinished:"
        await within(CONVERGENCE_SECONDS, self._wait_for_moves(), failure, self._unfinished)
        await cluster.converge()
        await self._check_rows()
        await self._check_moves()
        seen, sometimes = dict(sorted(faults.seen.items())), dict(self._sometimes)
        report = PartMoveReport(*run_fields(seed, cluster.world), seen, faults.enabled, self._acknowledged, sometimes)
        await check_stops(cluster.world)
        return report

    # --- clients ---------------------------------------------------------------------------------------------

    def _rounds(self) -> Iterator[str]:
        for _ in range(self._plan.rounds):
            yield self._tape.choose("replica", _TOPOLOGY.servers)

    async def _insert(self) -> None:
        """Each block is sent once: a move removes its deduplication id, so a retry could store it again."""
        network = self._cluster.world.network
        client = SimulatedClient("c0", network, _DEADLINE_SECONDS, ClientBehavior(), self._recording)
        for number, replica in enumerate(self._rounds()):
            with suppress(ClickHouseError):
                outcome = await client.insert(replica, DEFINITION.table, InsertOptions(), block_of(number))
                if outcome.status is InsertStatus.STORED:
                    self._acknowledged[number] = replica
                    self._required_keys.update(keys_of(number))
            await pause(self._tape, self._plan.pause_seconds // 2, "pause before an insert")

    async def _move(self) -> None:
        client = self._cluster.client("mover")
        for replica in self._rounds():
            await pause(self._tape, self._plan.pause_seconds)
            if parts := self._active_parts(replica):
                part = self._tape.choose("part to move", parts)
                self._required_keys.update(keys_in(self._cluster.world.images[replica], part))
                (destination,) = (each for each in _SHARDS if each != _TABLES[replica])
                await client.try_execute(replica, MovePartToShard(*_NAME, str(part), destination.root))

    def _active_parts(self, replica: str) -> list[PartName]:
        """Those that the replica's queue knows, which leaves out a part that was never committed."""
        with suppress(ClickHouseError):
            if replica in self._cluster.world.running:
                state = self._cluster.server(replica).replicated_table(*_NAME).state
                known = state.queue.virtual_parts
                return [part.name for part in state.store.active_parts() if known.containing(part.name) == part.name]
        return []

    async def _merge(self) -> None:
        client = self._cluster.client("merger")
        for replica in self._rounds():
            await pause(self._tape, self._plan.pause_seconds)
            with suppress(ClickHouseError):
                rows = await client.execute(replica, OptimizeTable(*_NAME, final=True, alter_sync=0))
                if any("pinned" in str(row) for row in rows):
                    self._sometimes[MERGE_REFUSED] += 1

    async def _kill(self) -> None:
        client = self._cluster.client("killer")
        for replica in self._rounds():
            await pause(self._tape, 2 * self._plan.pause_seconds)
            running = [move for move in await self._moves(_TABLES[replica]) if not move.state.is_final]
            if any(move.num_tries for move in running):
                self._sometimes[RETRIED] += 1
            if running:
                task_uuid, status = running[0].task_uuid, ""
                with suppress(ClickHouseError):
                    status = (await client.execute(replica, KillPartMove(*_NAME, task_uuid)))[0]["kill_status"]
                self._kills.setdefault(task_uuid, set()).add(status)

    # --- observing -------------------------------------------------------------------------------------------

    async def _moves(self, *tables: TableZnodes) -> list[PartMove]:
        """Read with a new session each time, because a restart of the coordinator ends the observer's too."""
        while True:
            with suppress(CoordinationError):
                session = await self._cluster.observer()
                moves = [move for table in tables for move in await _read_moves(session, table)]
                await session.close()
                return moves
            await asyncio.sleep(1)

    async def _unfinished(self) -> list[PartMove]:
        return [move for move in await self._moves(*_SHARDS) if not move.state.is_final]

    async def _wait_for_moves(self) -> None:
        while await self._unfinished():
            await asyncio.sleep(5)

    async def _check_rows(self) -> None:
        """Whichever replica of each shard is read, it must show every stored row exactly once."""
        keys = {
            name: Counter((await self._cluster.server(name).scan(*_NAME)).column("k").to_pylist())
            for name in _TOPOLOGY.servers
        }
        first, second = ([name for name in keys if _TABLES[name] == shard] for shard in _SHARDS)
        for one, other in ((one, other) for one in first for other in second):
            found = keys[one] + keys[other]
            if lost := sorted(self._required_keys - set(found)):
                raise PropertyBroken(ONCE, f"keys {lost} are on neither {one} nor {other}")
            if twice := sorted(key for key, times in found.items() if times > 1):
                raise PropertyBroken(ONCE, f"{one} and {other} together have keys {twice} more than once")

    async def _check_moves(self) -> None:
        session, moves = await self._cluster.observer(), await self._moves(*_SHARDS)
        for table in _SHARDS:
            if pins := parse_pins((await session.get(table.pinned_part_uuids))[0], table.root):
                raise PropertyBroken(UNPINNED, f"{table.root} still pins {sorted(pins)}")
        await session.close()
        for move in moves:
            answers, is_done = self._kills.get(move.task_uuid, set()), move.state is MoveState.DONE
            if "waiting" in answers if is_done else ("cant_cancel" in answers or not answers):
                raise PropertyBroken(KILL_HOLDS, f"KILL answered {sorted(answers)}, but the result is {move}")
            self._sometimes[MOVED if is_done else ROLLED_BACK if move.dst_part_name else KILLED_EARLY] += 1
            if "cant_cancel" in answers:
                self._sometimes[KILLED_TOO_LATE] += 1
        arrivals = Counter(move.part_uuid for move in moves if move.state is MoveState.DONE)
        self._sometimes.update(MOVED_AGAIN for times in arrivals.values() if times > 1)


async def _read_moves(session: Session, table: TableZnodes) -> list[PartMove]:
    paths = [f"{table.part_moves}/{name}" for name in sorted(await session.children(table.part_moves))]
    return [PartMove.parse((await session.get(path))[0], path) for path in paths]
