"""system.zookeeper_log: the requests of this server's sessions and the responses, by its log of them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from coordinator.api import (
    BadArguments,
    BadVersion,
    Check,
    CheckNotExists,
    CoordinationError,
    Create,
    Delete,
    NoAuth,
    NoChildrenForEphemerals,
    NodeExists,
    NoNode,
    NotEmpty,
    Operation,
    SessionLost,
    Set,
    Stat,
)
from replica.protocol.time_zone import SERVER_ZONE
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row
from replica.storage.telemetry.zookeeper_log import (
    Children,
    Exists,
    Failure,
    Get,
    Message,
    MessageType,
    Multi,
    Outcome,
    Sync,
)

_COLUMNS = Columns.parse("""
    hostname LowCardinality(String)
    type Enum8('Request' = 1, 'Response' = 2, 'Finalize' = 3)
    event_date Date
    event_time DateTime64(6)
    thread_id UInt64
    query_id String
    address IPv6
    port UInt16
    session_id Int64
    duration_microseconds UInt64
    xid Int64
    has_watch UInt8
    op_num Enum16('Watch' = 0, 'Close' = -11, 'Error' = -1, 'Create' = 1, 'Remove' = 2, 'Exists' = 3, 'Get' = 4,
        'Set' = 5, 'Sync' = 9, 'List' = 12, 'Check' = 13, 'Multi' = 14, 'CheckNotExists' = 501)
    path String
    data String
    is_ephemeral UInt8
    is_sequential UInt8
    version Nullable(Int32)
    requests_size UInt32
    request_idx UInt32
    zxid Int64
    error Nullable(Enum8('ZOK' = 0, 'ZSYSTEMERROR' = -1, 'ZRUNTIMEINCONSISTENCY' = -2, 'ZCONNECTIONLOSS' = -4,
        'ZBADARGUMENTS' = -8, 'ZNONODE' = -101, 'ZNOAUTH' = -102, 'ZBADVERSION' = -103,
        'ZNOCHILDRENFOREPHEMERALS' = -108, 'ZNODEEXISTS' = -110, 'ZNOTEMPTY' = -111))
    watch_type Nullable(Enum8('CREATED' = 1, 'DELETED' = 2, 'CHANGED' = 3, 'CHILD' = 4))
    watch_state Nullable(Enum16('CONNECTED' = 3))
    path_created String
    stat_czxid Int64
    stat_mzxid Int64
    stat_pzxid Int64
    stat_version Int32
    stat_cversion Int32
    stat_dataLength Int32
    stat_numChildren Int32
    children Array(String)
""")

_ERRORS: dict[type[CoordinationError], str] = {
    NoNode: "ZNONODE",
    NodeExists: "ZNODEEXISTS",
    BadVersion: "ZBADVERSION",
    NotEmpty: "ZNOTEMPTY",
    NoChildrenForEphemerals: "ZNOCHILDRENFOREPHEMERALS",
    BadArguments: "ZBADARGUMENTS",
    NoAuth: "ZNOAUTH",
    SessionLost: "ZCONNECTIONLOSS",
}


async def _rows(asked: Asked) -> list[Row]:
    return [
        {"hostname": asked.server_name, **_of_the_message(message), **row}
        for message in asked.share.sessions.requests
        for row in message_rows(message)
    ]


def _of_the_message(message: Message) -> dict[str, Any]:
    """What the rows of a multi have in common."""
    return {
        "type": str(message.type),
        "event_date": SERVER_ZONE.date_of(message.time),
        "event_time": int(message.time * 1_000_000),
        "session_id": message.session_id,
        "duration_microseconds": max(0, int(message.duration_seconds * 1_000_000)),
        "xid": message.xid,
    }


def message_rows(message: Message) -> Iterator[dict[str, Any]]:
    """Yield the row of a request or response, and for a multi one more for each operation."""
    request, outcome = message.request, message.outcome
    answered = message.type is not MessageType.REQUEST
    if not isinstance(request, Multi):
        yield _request(request) | (_response(outcome) if answered else {})
        return
    size = len(request.operations)
    yield {"op_num": "Multi", "requests_size": size} | ({"error": _error(outcome)} if answered else {})
    for index, operation in enumerate(request.operations, start=1):
        yield _request(operation) | {"request_idx": index} | (_response(_of(outcome, index - 1)) if answered else {})


def _of(outcome: Outcome, index: int) -> Outcome:
    """What became of one operation of a multi; of a refused one those before the culprit are called fine, those after
    it undone, as ZooKeeper answers (DataTree.java)."""
    if isinstance(outcome, Failure):
        if outcome.index in (index, -1):
            return outcome
        return Failure(_Undone) if index > outcome.index else None
    assert isinstance(outcome, list)
    result: Outcome = outcome[index]
    return result


def _request(request: Operation | Get | Exists | Children | Sync) -> dict[str, Any]:
    row: dict[str, Any] = {"path": request.path}
    match request:
        case Create(data=data, ephemeral=ephemeral, sequential=sequential):
            row |= {"op_num": "Create", "data": data.decode("utf-8", "replace")}
            row |= {"is_ephemeral": int(ephemeral), "is_sequential": int(sequential)}
        case Set(data=data, version=version):
            row |= {"op_num": "Set", "data": data.decode("utf-8", "replace"), "version": version}
        case Delete(version=version):
            row |= {"op_num": "Remove", "version": version}
        case Check(version=version):
            row |= {"op_num": "Check", "version": version}
        case CheckNotExists():
            row |= {"op_num": "CheckNotExists", "version": -1}
        case Sync():
            row["op_num"] = "Sync"
        case Get() | Exists() | Children():
            kind = {Get: "Get", Exists: "Exists", Children: "List"}[type(request)]
            row |= {"op_num": kind, "has_watch": int(request.has_watch)}
    return row


def _response(outcome: Outcome) -> dict[str, Any]:
    row: dict[str, Any] = {"error": _error(outcome)}
    match outcome:
        case str():
            row["path_created"] = outcome
        case Stat():
            row |= {
                "stat_czxid": outcome.czxid,
                "stat_mzxid": outcome.mzxid,
                "stat_pzxid": outcome.pzxid,
                "stat_version": outcome.version,
                "stat_cversion": outcome.cversion,
                "stat_dataLength": outcome.data_length,
                "stat_numChildren": outcome.num_children,
            }
        case list():
            row["children"] = outcome
    return row


class _Undone(CoordinationError):
    """An operation of a multi after the one that failed."""


def _error(outcome: Outcome) -> str:
    if not isinstance(outcome, Failure):
        return "ZOK"
    return _ERRORS.get(outcome.error, "ZRUNTIMEINCONSISTENCY" if outcome.error is _Undone else "ZSYSTEMERROR")


ZOOKEEPER_LOG = SystemTable(_COLUMNS, _rows)
