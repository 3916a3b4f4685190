"""Remove old tasks (ClickHouse: DDLWorker.cpp, `cleanupQueue`)."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from coordinator.api import Delete, MultiFailed, NoNode
from replica.api.errors import CannotParseText
from replica.cluster.ddl_queue.entry import DdlEntry, TaskZnodes
from replica.definition.metadata.settings import ServerSettings
from replica.replication.keeper.session import ServerSession


async def remove_old_tasks(
    session: ServerSession, tasks: Sequence[TaskZnodes], settings: ServerSettings, now: float
) -> None:
    """`tasks` are the queue's, all passed by this host. A task that some host is executing stays.

    So does one of another cluster that shares the queue, since that has its own limits.
    """
    nodes = await session.get_many([each.root for each in tasks])
    # The coordinator's clock must agree. In ClickHouse, a host whose clock is ahead removes tasks that others need.
    now = min(now, max((each[1].ctime / 1000 for each in nodes if each), default=0))
    for task, found in zip(tasks, nodes, strict=True):
        if found is None or not _is_own(found[0], settings.distributed_ddl_port):
            continue
        is_expired = found[1].ctime / 1000 + settings.task_max_lifetime < now
        if is_expired or task.number + settings.max_tasks_in_queue < tasks[-1].number:
            await remove_task(session, task)


async def remove_task(session: ServerSession, task: TaskZnodes) -> None:
    """Remove a task atomically, unless another host is executing or removing it."""
    with suppress(NoNode, MultiFailed):
        await session.multi_checked([Delete(path) for path in await _subtree(session, task.root, task)])


def _is_own(data: bytes, port: int) -> bool:
    try:
        return any(host.endswith(f":{port}") for host in DdlEntry.from_bytes(data).hosts)
    except CannotParseText:
        return True


async def _subtree(session: ServerSession, path: str, task: TaskZnodes) -> list[str]:
    """Return the paths, children first. Active hosts are left out, so that deleting `active` fails."""
    names = [] if path == task.active or path.startswith(f"{task.finished}/") else await session.children(path)
    return [*[each for name in names for each in await _subtree(session, f"{path}/{name}", task)], path]
