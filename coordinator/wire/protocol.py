"""The server side of ZooKeeper's client protocol, without I/O.

A connection starts with a four-letter command or a ConnectRequest, followed by request frames. Invalid input raises
only `ProtocolViolation`, after which the connection must be closed.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Generator
from dataclasses import replace
from typing import TypeVar

from coordinator.api import Stat
from coordinator.core import requests as ask
from coordinator.core.codes import CreateFlag, ErrorCode
from coordinator.core.requests import Event, Reply
from coordinator.primitives.records import record
from coordinator.wire.jute import MULTI_HEADER, STAT, Reader, Truncated, Writer

MAX_FRAME_LENGTH = 0xFFFFF
_LONGEST_HANDSHAKE = 1 << 24  # anything above is four letters
_HEADER_LENGTH = 8

PING_XID = -2
EVENT_XID = -1
_CONNECTED = 3  # the state that every event carries

_LENGTH = struct.Struct(">i")
_REQUEST_HEADER = struct.Struct(">ii")
_REPLY_HEADER = struct.Struct(">iqi")
_FRAME_START = struct.Struct(">iiqii")  # frame length, reply header, and the length of a buffer that follows
_FRAME_START_BYTES = _FRAME_START.size - _LENGTH.size

T = TypeVar("T")


class ProtocolViolation(Exception):
    """The peer does not speak the protocol; the connection must be closed."""


@record
class FourLetterWord:
    word: str


@record
class ConnectRequest:
    last_zxid_seen: int
    timeout_ms: int
    session_id: int
    password: bytes
    knows_read_only: bool


@record
class NumberedRequest:
    xid: int
    request: ask.Request


Arrival = FourLetterWord | ConnectRequest | NumberedRequest


class Inbound:
    """The incremental parser of one connection."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._opened = False

    def feed(self, data: bytes) -> None:
        """Append received bytes."""
        self._buffer += data

    def arrivals(self) -> Generator[Arrival, None, None]:
        """Yield and consume complete messages. Raises ProtocolViolation on reaching an invalid one."""
        buffer, offset = self._buffer, 0
        try:
            while (start := offset + _LENGTH.size) <= len(buffer):
                (length,) = _LENGTH.unpack_from(buffer, offset)
                if not self._opened and length >= _LONGEST_HANDSHAKE:
                    yield FourLetterWord(buffer[:4].decode("ascii", "replace"))
                    return
                if not 0 < length <= MAX_FRAME_LENGTH:
                    raise ProtocolViolation(f"a frame of {length} bytes")
                if start + length > len(buffer):
                    return
                offset = start + length
                frame = bytes(buffer[start:offset])
                if not self._opened:
                    self._opened = True
                    yield decode_connect(frame)
                elif length < _HEADER_LENGTH:
                    raise ProtocolViolation(f"a request of {length} bytes")
                else:
                    xid, operation = _REQUEST_HEADER.unpack_from(frame)
                    yield NumberedRequest(xid, decode_request(operation, Reader(frame, _HEADER_LENGTH)))
        finally:
            del buffer[:offset]


def decode_connect(frame: bytes) -> ConnectRequest:
    """Raises ProtocolViolation."""
    reader = Reader(frame)
    try:
        reader.int32()  # the protocol version: always 0, never looked at
        last_zxid_seen, timeout_ms, session_id = reader.int64(), reader.int32(), reader.int64()
        password = reader.buffer() or b""
    except Truncated as error:
        raise ProtocolViolation("a malformed handshake") from error
    return ConnectRequest(last_zxid_seen, timeout_ms, session_id, password, knows_read_only=not reader.at_end)


# --- requests --------------------------------------------------------------------------------------------------


def _create(reader: Reader) -> ask.Create:
    path, data, acl, flags = reader.path(), reader.buffer(), reader.acl(), reader.int32()
    return ask.Create(path, data, flags, acl)


def _create_in_multi(reader: Reader) -> ask.Create:
    """Inside a multi, ZooKeeper 3.8 takes the kind of create from the flags and ignores the operation number."""
    create = _create(reader)
    return replace(create, with_stat=True, container=True) if create.flags == CreateFlag.CONTAINER else create


def _add_watch(reader: Reader) -> ask.Request:
    path, mode = reader.string(), reader.int32()
    return ask.AddWatch(path, recursive=mode == 1) if mode in (0, 1) else ask.Malformed()


def _auth(reader: Reader) -> ask.Auth:
    reader.int32()  # the type of authentication: always 0
    return ask.Auth(reader.string(), reader.buffer() or b"")


_MULTI_OPERATIONS: dict[int, Callable[[Reader], ask.MultiOperation]] = {
    1: _create_in_multi,
    2: lambda reader: ask.Delete(reader.path(), reader.int32()),
    5: lambda reader: ask.SetData(reader.path(), reader.buffer(), reader.int32()),
    13: lambda reader: ask.Check(reader.path(), reader.int32()),
    15: _create_in_multi,
    19: _create_in_multi,
    501: lambda reader: ask.CheckNotExists(reader.path(), reader.int32()),
}


_READ_OPERATIONS: dict[int, Callable[[Reader], ask.GetData | ask.GetChildren]] = {
    4: lambda reader: ask.GetData(reader.path(), reader.boolean()),
    8: lambda reader: ask.GetChildren(reader.path(), reader.boolean()),
}


def _operations(reader: Reader, allowed: dict[int, Callable[[Reader], T]]) -> tuple[T, ...]:
    operations: list[T] = []
    while True:
        kind, done, _ = reader.unpack(MULTI_HEADER)
        if done:
            return tuple(operations)
        if kind not in allowed:
            raise Truncated(f"operation {kind} is not allowed in this multi")
        operations.append(allowed[kind](reader))


_REQUESTS: dict[int, Callable[[Reader], ask.Request]] = {
    **_MULTI_OPERATIONS,
    **_READ_OPERATIONS,
    1: _create,
    3: lambda reader: ask.Exists(reader.path(), reader.boolean()),
    5: lambda reader: ask.SetData(reader.string(), reader.buffer(), reader.int32()),  # a null path is BAD_ARGUMENTS
    6: lambda reader: ask.GetAcl(reader.path()),
    7: lambda reader: ask.SetAcl(reader.string(), reader.acl(), reader.int32()),
    9: lambda reader: ask.Sync(reader.string()),
    11: lambda reader: ask.Ping(),
    12: lambda reader: ask.GetChildren(reader.path(), reader.boolean(), with_stat=True),
    14: lambda reader: ask.Multi(_operations(reader, _MULTI_OPERATIONS)),
    15: lambda reader: replace(_create(reader), with_stat=True),
    17: lambda reader: ask.RemoveWatches(reader.path(), reader.int32(), only_check=True),
    18: lambda reader: ask.RemoveWatches(reader.string(), reader.int32()),
    19: lambda reader: replace(_create(reader), with_stat=True, container=True),
    22: lambda reader: ask.MultiRead(_operations(reader, _READ_OPERATIONS)),
    100: _auth,
    101: lambda reader: ask.SetWatches(reader.int64(), reader.strings(), reader.strings(), reader.strings()),
    103: lambda reader: ask.GetEphemerals(reader.string()),
    104: lambda reader: ask.GetAllChildrenNumber(reader.path()),
    105: lambda reader: ask.SetWatches(reader.int64(), *(reader.strings() for _ in range(5))),
    106: _add_watch,
    107: lambda reader: ask.WhoAmI(),
    -11: lambda reader: ask.CloseSession(),
}

# Unsupported ZooKeeper operations: reconfig, TTL nodes and SASL. They fail without closing the connection.
_KNOWN_BUT_LEFT_OUT = (16, 21, 102)


def decode_request(operation: int, body: Reader) -> ask.Request:
    """The request behind an operation number and its body; bytes after it are ignored."""
    decode = _REQUESTS.get(operation)
    if decode is None:
        return ask.Unimplemented(operation in _KNOWN_BUT_LEFT_OUT)
    try:
        return decode(body)
    except Truncated:
        return ask.Malformed()


# --- answers ---------------------------------------------------------------------------------------------------


def encode_connect_response(timeout_ms: int, session_id: int, password: bytes, *, with_read_only: bool) -> bytes:
    """The answer to a handshake that succeeded."""
    writer = Writer().int32(0).int32(timeout_ms).int64(session_id).buffer(password)
    if with_read_only:
        writer.boolean(False)
    return writer.frame()


def encode_refusal(*, with_read_only: bool) -> bytes:
    """The answer to a re-attach to a session that is over, or not the client's."""
    return encode_connect_response(0, 0, bytes(16), with_read_only=with_read_only)


def encode_event(event: Event) -> bytes:
    writer = Writer().int32(EVENT_XID).int64(-1).int32(ErrorCode.OK)
    return writer.int32(event.kind).int32(_CONNECTED).string(event.path).frame()


def encode_reply(xid: int, request: ask.Request, reply: Reply) -> bytes:
    """The answer to a request; a ping is answered as one whatever number it had."""
    zxid, error, body = reply
    # The two most frequent replies are packed in one step.
    if isinstance(body, ask.Data) and body.data is not None:
        size = len(body.data)
        start = _FRAME_START.pack(_FRAME_START_BYTES + size + STAT.size, xid, zxid, error, size)
        return start + body.data + STAT.pack(*body.stat)
    if isinstance(body, ask.Created) and not body.with_stat:
        path = body.path.encode("utf-8", "replace")
        return _FRAME_START.pack(_FRAME_START_BYTES + len(path), xid, zxid, error, len(path)) + path
    writer = Writer(_REPLY_HEADER.pack(PING_XID if isinstance(request, ask.Ping) else xid, zxid, error))
    if body is not None:
        _write_body(writer, body)
    return writer.frame()


def _write_body(writer: Writer, body: ask.Body) -> None:
    match body:
        case Stat():
            writer.stat(body)
        case ask.Created(path, stat, with_stat):
            writer.string(path)
            if with_stat:
                writer.stat(stat)
        case ask.Data(data, stat):
            writer.buffer(data).stat(stat)
        case ask.Children(names, stat, with_stat):
            writer.strings(names)
            if with_stat:
                writer.stat(stat)
        case ask.AclList(acl, stat):
            writer.acl(acl).stat(stat)
        case ask.Paths(paths):
            writer.strings(paths)
        case ask.Path(path):
            writer.string(path)
        case ask.Number(number):
            writer.int32(number)
        case ask.Identities(identities):
            writer.int32(len(identities))
            for identity in identities:
                writer.string(identity.scheme).string(identity.id)
        case ask.MultiResults() | ask.ReadResults():
            for result in body.results:
                _write_multi_result(writer, result)
            _write_multi_header(writer, -1, -1, done=True)
        case ask.MultiRefused(count, index, code):
            for position in range(count):
                _write_multi_result(writer, _error_at(position, index, code))
            _write_multi_header(writer, -1, -1, done=True)


def _write_multi_result(writer: Writer, result: ask.WriteResult | ask.Data | ask.Children | ErrorCode) -> None:
    match result:
        case ask.Created():
            _write_multi_header(writer, 15 if result.with_stat else 1, 0)
            _write_body(writer, result)
        case ask.Data() | ask.Children():
            _write_multi_header(writer, 4 if isinstance(result, ask.Data) else 8, 0)
            _write_body(writer, result)
        case ErrorCode():
            _write_multi_header(writer, -1, result)
            writer.int32(result)
        case Stat():
            _write_multi_header(writer, 5, 0)
            writer.stat(result)
        case ask.Done(ask.Delete()):
            _write_multi_header(writer, 2, 0)
        case ask.Done(ask.Check()):
            _write_multi_header(writer, 13, 0)
        case ask.Done(ask.CheckNotExists()):
            _write_multi_header(writer, 501, 0)


def _write_multi_header(writer: Writer, kind: int, error: int, *, done: bool = False) -> None:
    writer.raw(MULTI_HEADER.pack(kind, done, error))


def _error_at(position: int, failed: int, code: ErrorCode) -> ErrorCode:
    """What a refused multi says of each operation: 0 before the one that failed, inconsistency after it."""
    if position == failed:
        return code
    return ErrorCode.OK if position < failed else ErrorCode.RUNTIME_INCONSISTENCY
