"""The phases that all simulation runs share: start, healing, waiting with a time limit, and forced starts.

As in TigerBeetle's VOPR, safety is checked while faults are injected. After healing, the cluster must also converge.
A runner adds its workload, model and final check. A new task, timer or request here changes the run of every seed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping
from contextlib import suppress
from typing import Any, Protocol, TypeVar

from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.model.errors import DidNotConverge
from clickhouse_sim.simulation.world.tape import Tape
from coordinator.api import MultiFailed, Session, Set
from coordinator.core.tree import Flavor
from replica.api.errors import TableIsReadOnly, UnknownTable
from replica.protocol.part_name import PartName
from replica.replication.state.replicated import TableState
from replica.storage.runtime.environment import Chance

CONVERGENCE_SECONDS = 900

P = TypeVar("P")
R = TypeVar("R", covariant=True)
Reason = Callable[[], Awaitable[object]]


class Runner(Protocol[R]):
    async def run(self, seed: int) -> R: ...


class Healable(Protocol):
    def heal(self) -> None: ...


def prepared(
    make: Callable[[Tape, P, Recording | None], Runner[R]],
    seed: int,
    plan: P,
    tape: Tape | None,
    recording: Recording | None,
) -> tuple[Coroutine[Any, Any, R], Tape, Flavor]:
    """Return the arguments of `run_checked`. The seed decides the flavor and, without a tape, the choices."""
    choices = Tape(seed) if tape is None else tape

    async def run() -> R:  # the runner is built inside the run, so that it is collected with it
        return await make(choices, plan, recording).run(seed)

    return run(), choices, Flavor.of_seed(seed)


async def pause(chance: Chance, longest_seconds: int, label: str = "pause of the operator") -> None:
    """Sleep for a random number of tenths of a second, at least one."""
    await asyncio.sleep(chance.choose(label, range(1, longest_seconds * 10)) / 10)


def heal(*faults: Healable | None) -> None:
    for each in filter(None, faults):
        each.heal()


async def within(seconds: float, work: Awaitable[R], failure: str, reason: Reason | None = None) -> R:
    """Await `work`. After `seconds`, raise DidNotConverge with `failure` followed by the result of `reason`."""
    try:
        async with asyncio.timeout(seconds):
            return await work
    except TimeoutError:
        raise DidNotConverge(failure if reason is None else f"{failure} {await reason()}") from None


async def wait_for_clients(clients: Iterable[asyncio.Task[None]], seconds: int, reason: Reason | None = None) -> None:
    """After healing, wait for the workloads to finish. Raises DidNotConverge."""
    failure = f"clients are still waiting {seconds} s after healing{':' if reason else ''}"
    await within(seconds, asyncio.wait(clients), failure, reason)


async def force_starts(cluster: SimulatedCluster, session: Session) -> None:
    """Apply `let_start_by_force` to each of the cluster's replicated tables on each running replica."""
    for name in cluster.world.running:
        for table_name in cluster.tables:
            with suppress(UnknownTable, TableIsReadOnly):
                await let_start_by_force(session, cluster.server(name).replicated_table(*table_name).state)


async def let_start_by_force(session: Session, state: TableState) -> None:
    """Set `force_restore_data`, as an operator would, if a replica refuses to start because of its parts.

    A replica that ClickHouse would start gets no help, so the run does not converge. One that crashed in the middle
    of an ALTER gets its znodes set back, so that it executes the entry again.
    """
    if "different from local table structure" in state.readonly_reason:
        await _undo_half_alter(session, state)
    if "doesn't look like the set of parts" not in state.readonly_reason:
        return
    registered = set(await session.children(state.znodes.parts))
    rows = {part.name: part.rows for part in state.store.parts()}
    ratio = state.structure.settings.replicated_max_ratio_of_wrong_parts
    flag = state.znodes.force_restore_data
    if _suspicious_rows(rows, registered) > ratio * sum(rows.values()) and await session.exists(flag) is None:
        await session.create(flag)


async def _undo_half_alter(session: Session, state: TableState) -> None:
    znodes, structure, own = state.znodes, state.structure, state.definition.metadata_version
    version, stat = await session.get(znodes.metadata_version)
    if int(version) > own:
        with suppress(MultiFailed):
            await session.multi(
                [
                    Set(znodes.columns, structure.columns_text.encode()),
                    Set(znodes.metadata, structure.metadata_text.encode()),
                    Set(znodes.metadata_version, b"%d" % own, stat.version),
                ]
            )


def _suspicious_rows(rows: Mapping[PartName, int], registered: set[str]) -> int:
    """Count the rows of the parts that have a block which no registered part on disk has."""

    def blocks(part: PartName) -> set[tuple[str, int]]:
        return {(part.partition_id, number) for number in range(part.min_block, part.max_block + 1)}

    known = {block for part in rows if str(part) in registered for block in blocks(part)}
    return sum(count for part, count in rows.items() if not blocks(part) <= known)
