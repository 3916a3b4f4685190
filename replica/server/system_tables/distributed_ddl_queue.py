"""system.distributed_ddl_queue: a row for each task and host (ClickHouse: StorageSystemDDLWorkerQueue.cpp)."""

from __future__ import annotations

from dataclasses import replace

from coordinator.api import CoordinationError, NoNode, Stat
from replica.api.errors import CannotParseText, KeeperException
from replica.cluster.ddl_queue.entry import QUEUE, TASK, DdlEntry, ExecutionStatus, TaskZnodes
from replica.replication.keeper.session import ServerSession
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row

_COLUMNS = Columns.parse("""
    entry String
    entry_version Nullable(UInt8)
    initiator_host Nullable(String)
    initiator_port Nullable(UInt16)
    cluster String
    query String
    settings Map(String, String)
    query_create_time DateTime
    host Nullable(String)
    port Nullable(UInt16)
    status Nullable(Enum8('Inactive' = 0, 'Active' = 1, 'Finished' = 2, 'Removing' = 3, 'Unknown' = 4))
    exception_code Nullable(UInt16)
    exception_text Nullable(String)
    query_finish_time Nullable(DateTime)
    query_duration_ms Nullable(UInt64)
""")
_HIDDEN = "[HIDDEN]"


async def _rows(asked: Asked) -> list[Row]:
    session = asked.share.sessions.current
    if asked.ddl_statements is None:
        return []
    if session is None:
        raise KeeperException("This server has no session with the coordinator at the moment")
    try:
        tasks = [TaskZnodes(name) for name in await _children(session, QUEUE) if TASK.fullmatch(name)]
        found = await session.get_many([each.root for each in tasks])
        return [
            row
            for task, node in zip(tasks, found, strict=True)
            if node is not None
            for row in await _task_rows(session, task, *node, asked)
        ]
    except CoordinationError as problem:
        raise KeeperException(f"The DDL queue could not be read: {problem}") from problem


async def _task_rows(session: ServerSession, task: TaskZnodes, data: bytes, stat: Stat, asked: Asked) -> list[Row]:
    assert asked.ddl_statements is not None
    common: Row = {"entry": task.name, "query_create_time": stat.ctime // 1000}
    try:
        entry = DdlEntry.from_text(data.decode(errors="replace"))
    except CannotParseText:
        return [{**common, "status": "Unknown"}]
    cluster, shown = asked.ddl_statements.shown(entry)
    common = {
        **common,
        "entry_version": min(entry.version, 255),
        **_address(entry.initiator, "initiator_"),
        "cluster": cluster,
        "query": shown.query,
        "settings": list(shown.settings.items()),
    }
    # A host moves from `active` to `finished`, which is the order of the reads.
    paths = [task.active, *map(task.active_on, entry.hosts), task.finished, *map(task.finished_on, entry.hosts)]
    znodes = dict(zip(paths, await session.get_many(paths), strict=True))
    is_removing = znodes[task.finished] is not None and znodes[task.active] is None
    rows: list[Row] = []
    for host in entry.hosts:
        state = "Active" if znodes[task.active_on(host)] else "Removing" if is_removing else "Inactive"
        row = {**common, **_address(host), "status": state}
        if done := znodes[task.finished_on(host)]:
            status = ExecutionStatus.from_bytes(done[0])
            if status.code and shown.query != entry.query:
                status = replace(status, message=_HIDDEN)  # it may quote the statement
            row |= {
                "status": "Finished",
                "exception_code": status.code % 2**16,
                "exception_text": status.message,
                "query_finish_time": done[1].ctime // 1000,
                "query_duration_ms": max(0, done[1].ctime - stat.ctime),
            }
        rows.append(row)
    return rows or [{**common, "status": "Unknown"}]


def _address(host: str, prefix: str = "") -> Row:
    name, _, port = host.rpartition(":")
    return {f"{prefix}host": name, f"{prefix}port": int(port) % 2**16} if port.isdecimal() else {}


async def _children(session: ServerSession, path: str) -> list[str]:
    try:
        return await session.children(path)
    except NoNode:
        return []


DISTRIBUTED_DDL_QUEUE = SystemTable(_COLUMNS, _rows)
