"""The journal's encoding of transactions and snapshots.

A record is a length, a CRC-32 and a payload. Payloads are never empty, so a run of zeros is not a valid record.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator
from enum import IntEnum

from coordinator.core.processor import SessionClosed, SessionOpened, State, Transaction
from coordinator.core.tree import AclSet, Change, DataSet, Node, NodeCreated, NodeDeleted
from coordinator.wire.jute import Reader, Truncated, Writer

RECORD_HEADER = struct.Struct(">II")
_TRANSACTION_HEADER = struct.Struct(">qqi")
_NODE_NUMBERS = struct.Struct(">qqqqqqiii")  # the fields of a Node from `owner` to `creates`
_PAYLOAD_BYTES = 1 << 20


class _Kind(IntEnum):
    CREATED = 1
    DELETED = 2
    DATA_SET = 3
    ACL_SET = 4
    SESSION_OPENED = 5
    SESSION_CLOSED = 6


class Unreadable(ValueError):
    """A record has a valid checksum but invalid contents."""


# --- whole records ---------------------------------------------------------------------------------------------


def record(payload: bytes) -> bytes:
    return RECORD_HEADER.pack(len(payload), zlib.crc32(payload)) + payload


def whole_records(data: bytes, offset: int) -> tuple[list[bytes], int]:
    """Return the payloads from `offset` up to the first invalid record, and that record's offset."""
    payloads: list[bytes] = []
    while offset + RECORD_HEADER.size <= len(data):
        length, checksum = RECORD_HEADER.unpack_from(data, offset)
        payload = data[offset + RECORD_HEADER.size : offset + RECORD_HEADER.size + length]
        if not length or len(payload) < length or zlib.crc32(payload) != checksum:
            break
        payloads.append(payload)
        offset += RECORD_HEADER.size + length
    return payloads, offset


# --- transactions ----------------------------------------------------------------------------------------------


def encode_transaction(transaction: Transaction) -> bytes:
    writer = Writer(_TRANSACTION_HEADER.pack(transaction.zxid, transaction.time_ms, len(transaction.changes)))
    for change in transaction.changes:
        _write_change(writer, change)
    return writer.finish()


def decode_transaction(payload: bytes) -> Transaction:
    """Raises Unreadable."""
    reader = Reader(payload)
    try:
        return Transaction(reader.int64(), reader.int64(), reader.items(lambda: _read_change(reader)))
    except Truncated as error:
        raise Unreadable("a transaction record is malformed") from error


def _write_change(writer: Writer, change: Change | SessionOpened | SessionClosed) -> None:
    match change:
        case NodeCreated():
            writer.int32(_Kind.CREATED).string(change.path).buffer(change.data).acl(change.acl).int64(change.owner)
        case NodeDeleted(path):
            writer.int32(_Kind.DELETED).string(path)
        case DataSet(path, data):
            writer.int32(_Kind.DATA_SET).string(path).buffer(data)
        case AclSet(path, acl):
            writer.int32(_Kind.ACL_SET).string(path).acl(acl)
        case SessionOpened():
            writer.int32(_Kind.SESSION_OPENED)
            _write_session(writer, change)
        case SessionClosed(session_id):
            writer.int32(_Kind.SESSION_CLOSED).int64(session_id)


def _read_change(reader: Reader) -> Change | SessionOpened | SessionClosed:
    match reader.int32():
        case _Kind.CREATED:
            return NodeCreated(reader.string(), reader.buffer(), reader.acl(), reader.int64())
        case _Kind.DELETED:
            return NodeDeleted(reader.string())
        case _Kind.DATA_SET:
            return DataSet(reader.string(), reader.buffer())
        case _Kind.ACL_SET:
            return AclSet(reader.string(), reader.acl())
        case _Kind.SESSION_OPENED:
            return _read_session(reader)
        case _Kind.SESSION_CLOSED:
            return SessionClosed(reader.int64())
    raise Unreadable("a transaction record holds an unknown kind of change")


# --- states ----------------------------------------------------------------------------------------------------


def encode_state(state: State, nodes_per_payload: int = 500) -> Iterator[bytes]:
    """The payloads of a snapshot, made one at a time: a head, then the nodes in portions."""
    head = Writer().int64(state.zxid).int64(len(state.nodes)).int32(len(state.sessions))
    for session in state.sessions:
        _write_session(head, session)
    yield head.finish()
    writer, count = Writer(), 0
    for number, (path, node) in enumerate(state.nodes.items(), 1):
        _write_node(writer, path, node)
        count += 1
        if count == nodes_per_payload or writer.size >= _PAYLOAD_BYTES or number == len(state.nodes):
            yield Writer().int32(count).finish() + writer.finish()
            writer, count = Writer(), 0


def decode_state(payloads: list[bytes]) -> State:
    """Raises Unreadable, also when portions are missing."""
    if not payloads:
        raise Unreadable("the first record is missing")
    try:
        head = Reader(payloads[0])
        zxid, expected = head.int64(), head.int64()
        sessions = head.items(lambda: _read_session(head))
        nodes: dict[str, Node] = {}
        for payload in payloads[1:]:
            reader = Reader(payload)
            nodes.update(reader.items(lambda reader=reader: _read_node(reader)))  # type: ignore[misc]
    except Truncated as error:
        raise Unreadable("a snapshot record is malformed") from error
    if len(nodes) != expected:
        raise Unreadable(f"a snapshot holds {len(nodes)} znodes instead of {expected}")
    return State(zxid, sessions, nodes)


def _write_session(writer: Writer, session: SessionOpened) -> None:
    writer.int64(session.session_id).buffer(session.password).int32(session.timeout_ms)


def _read_session(reader: Reader) -> SessionOpened:
    return SessionOpened(reader.int64(), reader.buffer() or b"", reader.int32())


def _write_node(writer: Writer, path: str, node: Node) -> None:
    writer.string(path).buffer(node.data).acl(node.acl).raw(_NODE_NUMBERS.pack(*node[2:-1]))


def _read_node(reader: Reader) -> tuple[str, Node]:
    return reader.string(), Node(reader.buffer(), reader.acl(), *reader.unpack(_NODE_NUMBERS))
