"""Execute the steps of a remedy that are not statements: on servers, znodes and disks."""

from __future__ import annotations

from contextlib import suppress

from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step
from clickhouse_sim.inspector.model.entries import decode_part
from clickhouse_sim.inspector.sources.snapshot import child_of, parent_of
from clickhouse_sim.simulation.harness.cluster import SimulatedCluster
from coordinator.api import NoNode, NotEmpty, Session


async def operate(cluster: SimulatedCluster, session: Session, step: Step, folder: str = "") -> None:
    """`folder` is the directory of the step's table. Raises CoordinationError and OSError."""
    is_running = step.replica in cluster.world.running
    match step.action:
        case Action.START if not is_running:
            cluster.start(step.replica)
            await cluster.server(step.replica).started.wait()
        case Action.STOP if is_running:
            await cluster.world.stop(step.replica)
        case Action.SET_ZNODE:
            await set_znode(session, step.target, step.value.encode())
        case Action.DELETE_ZNODE:
            await delete_znode(session, step.target)
        case Action.REMOVE_PART:
            cluster.world.images[step.replica].remove(f"{folder}/{decode_part(step.target)}")


async def set_znode(session: Session, path: str, value: bytes) -> None:
    """Create the znode and its ancestors if necessary."""
    if await session.exists(path):
        await session.set(path, value)
        return
    if not await session.exists(parent_of(path)):
        await set_znode(session, parent_of(path), b"")
    await session.create(path, value)


async def delete_znode(session: Session, path: str) -> None:
    """Delete the znode and everything below it. Running replicas may add and remove children meanwhile."""
    while True:
        for name in await session.children(path):
            with suppress(NoNode):
                await delete_znode(session, child_of(path, name))
        with suppress(NotEmpty):
            await session.delete(path)
            return
