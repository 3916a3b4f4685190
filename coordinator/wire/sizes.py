"""Sizes of encoded write requests, computed without encoding them."""

from __future__ import annotations

from coordinator import api

EMPTY_MULTI_BYTES = 17  # xid, opcode and the closing header
_OPERATION_BYTES = 17  # header, path length, and version or flags
_LENGTH_BYTES = 4
_OPEN_ACL_BYTES = 27


def operation_size(operation: api.Operation) -> int:
    """Return the number of bytes that the operation adds to a multi."""
    match operation:
        case api.Create():
            return create_size(operation.path, operation.data)
        case api.Set():
            return set_size(operation.path, operation.data)
    return path_size(operation.path)


def create_size(path: str, data: bytes | None) -> int:
    """A create is taken to have the open ACL."""
    return set_size(path, data) + _OPEN_ACL_BYTES


def set_size(path: str, data: bytes | None) -> int:
    return path_size(path) + _LENGTH_BYTES + len(data or b"")


def path_size(path: str) -> int:
    """Return the size of an operation that carries no data."""
    return _OPERATION_BYTES + len(path.encode("utf-8", "replace"))
