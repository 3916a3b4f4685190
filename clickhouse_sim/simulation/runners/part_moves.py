"""The workload of two shards that move parts to each other, during inserts, merges and KILLs of moves."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, replace

from clickhouse_sim.simulation.faults.injection import Faults
from clickhouse_sim.simulation.harness.client import SimulatedClient
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.harness.sharded import ShardedCluster
from clickhouse_sim.simulation.harness.waiting import CONVERGENCE_SECONDS, pause, within
from clickhouse_sim.simulation.harness.workload import Client, Result
from clickhouse_sim.simulation.model.client_history import block_of, keys_of
from clickhouse_sim.simulation.model.standard_table import DEFINITION, keys_in
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.runners.cluster_workload import ShardedWorkload
from clickhouse_sim.simulation.world.fault_state import ClientBehavior
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.api import CoordinationError, Session
from replica.api.commands import InsertOptions, InsertStatus, KillPartMove, MovePartToShard, OptimizeTable
from replica.api.errors import ClickHouseError
from replica.api.rows import Scan
from replica.protocol.part_move import MoveState, PartMove, parse_pins
from replica.protocol.part_name import PartName
from replica.protocol.plurals import counted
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


class PartMoveWorkload(ShardedWorkload[PartMovePlan]):
    def __init__(self, tape: Tape, plan: PartMovePlan, recording: Recording | None) -> None:
        super().__init__(tape, plan, recording)
        self._acknowledged: dict[int, str] = {}  # the replica that stored each block
        self._required_keys: set[int] = set()
        self._kills: dict[str, set[str]] = {}  # the answers by task UUID; "" for a KILL without one

    async def setup(self) -> None:
        self.cluster = ShardedCluster(self.tape, _TOPOLOGY, recording=self.recording)
        settings = {
            "assign_part_uuids": "1",
            "part_moves_between_shards_enable": "1",
            "part_moves_between_shards_delay_seconds": self.tape.choose("delay of a move", ("0", "4", "12")),
        }
        await self.cluster.execute_everywhere(replace(DEFINITION, settings=settings))
        self.faults = Faults(self.scene(), self.plan.longest_down_seconds)

    def clients(self) -> list[Client]:
        return [self._insert(), self._move(), self._merge(), self._kill()]

    async def check(self) -> Result:
        await asyncio.sleep(_DEADLINE_SECONDS)  # for statements that are still on their way
        await self.cluster.converge()
        failure = "after healing, moves are unfinished:"
        await within(CONVERGENCE_SECONDS, self._wait_for_moves(), failure, self._unfinished)
        await self.cluster.converge()
        await self._check_rows()
        await self._check_moves()
        summary = f"{counted(len(self._acknowledged), 'block')} acknowledged"
        return Result(summary, {"acknowledged": self._acknowledged})

    # --- clients ---------------------------------------------------------------------------------------------

    def _rounds(self) -> Iterator[str]:
        for _ in range(self.plan.rounds):
            yield self.tape.choose("replica", _TOPOLOGY.servers)

    async def _insert(self) -> None:
        """Send each block once, because a move removes its deduplication id, so a retry could store it again."""
        network = self.world.network
        client = SimulatedClient("c0", network, _DEADLINE_SECONDS, ClientBehavior(), self.recording)
        for number, replica in enumerate(self._rounds()):
            with suppress(ClickHouseError):
                outcome = await client.insert(replica, DEFINITION.table, InsertOptions(), block_of(number))
                if outcome.status is InsertStatus.STORED:
                    self._acknowledged[number] = replica
                    self._required_keys.update(keys_of(number))
            await pause(self.tape, self.plan.pause_seconds // 2, "pause before an insert")

    async def _move(self) -> None:
        client = self.cluster.client("mover")
        for replica in self._rounds():
            await pause(self.tape, self.plan.pause_seconds)
            if parts := self._active_parts(replica):
                part = self.tape.choose("part to move", parts)
                self._required_keys.update(keys_in(self.world.images[replica], part))
                (destination,) = (each for each in _SHARDS if each != _TABLES[replica])
                await client.try_execute(replica, MovePartToShard(*_NAME, str(part), destination.root))

    def _active_parts(self, replica: str) -> list[PartName]:
        """Return the active parts that the replica's queue knows, and so none that was never committed."""
        with suppress(ClickHouseError):
            if replica in self.world.running:
                state = self.cluster.server(replica).replicated_table(*_NAME).state
                known = state.queue.virtual_parts
                return [part.name for part in state.store.active_parts() if known.containing(part.name) == part.name]
        return []

    async def _merge(self) -> None:
        client = self.cluster.client("merger")
        for replica in self._rounds():
            await pause(self.tape, self.plan.pause_seconds)
            with suppress(ClickHouseError):
                rows = await client.execute(replica, OptimizeTable(*_NAME, final=True, alter_sync=0))
                if any("pinned" in str(row) for row in rows):
                    self.sometimes[MERGE_REFUSED] += 1

    async def _kill(self) -> None:
        client = self.cluster.client("killer")
        for replica in self._rounds():
            await pause(self.tape, 2 * self.plan.pause_seconds)
            running = [move for move in await self._moves(_TABLES[replica]) if not move.state.is_final]
            if any(move.num_tries for move in running):
                self.sometimes[RETRIED] += 1
            if running:
                task_uuid, status = running[0].task_uuid, ""
                with suppress(ClickHouseError):
                    status = (await client.execute(replica, KillPartMove(*_NAME, task_uuid)))[0]["kill_status"]
                self._kills.setdefault(task_uuid, set()).add(status)

    # --- observing -------------------------------------------------------------------------------------------

    async def _moves(self, *tables: TableZnodes) -> list[PartMove]:
        """Read the moves with a new session, because a restart of the coordinator ends the observer's too."""
        while True:
            with suppress(CoordinationError):
                session = await self.cluster.observer()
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
        """Check that any pair of replicas, one from each shard, has every stored row exactly once."""
        keys = {
            name: Counter((await self.cluster.server(name).scan(Scan(*_NAME))).column("k").to_pylist())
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
        session, moves = await self.cluster.observer(), await self._moves(*_SHARDS)
        for table in _SHARDS:
            if pins := parse_pins((await session.get(table.pinned_part_uuids))[0], table.root):
                raise PropertyBroken(UNPINNED, f"{table.root} still pins {sorted(pins)}")
        await session.close()
        for move in moves:
            answers, is_done = self._kills.get(move.task_uuid, set()), move.state is MoveState.DONE
            was_accepted = "waiting" in answers
            cannot_have_killed = not answers or "cant_cancel" in answers
            if (is_done and was_accepted) or (not is_done and cannot_have_killed):
                raise PropertyBroken(KILL_HOLDS, f"KILL answered {sorted(answers)}, but the result is {move}")
            if is_done:
                self.sometimes[MOVED] += 1
            else:
                self.sometimes[ROLLED_BACK if move.dst_part_name else KILLED_EARLY] += 1
            if "cant_cancel" in answers:
                self.sometimes[KILLED_TOO_LATE] += 1
        arrivals = Counter(move.part_uuid for move in moves if move.state is MoveState.DONE)
        self.sometimes.update(MOVED_AGAIN for times in arrivals.values() if times > 1)


async def _read_moves(session: Session, table: TableZnodes) -> list[PartMove]:
    paths = [f"{table.part_moves}/{name}" for name in sorted(await session.children(table.part_moves))]
    return [PartMove.parse((await session.get(path))[0], path) for path in paths]
