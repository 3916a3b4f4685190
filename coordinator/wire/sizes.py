"""Sizes of encoded write requests, computed without encoding them."""

from __future__ import annotations

from coordinator import api
from coordinator.core import requests

EMPTY_MULTI_BYTES = 17  # xid, opcode and the closing header
_OPERATION_BYTES = 17  # header, path length, and version or flags
_LENGTH_BYTES = 4
_OPEN_ACL_BYTES = 27


def operation_size(operation: api.Operation | requests.MultiOperation) -> int:
    """Return the number of bytes that the operation adds to a multi. A create is taken to have the open ACL."""
    size = _OPERATION_BYTES + len(operation.path.encode("utf-8", "replace"))
    match operation:
        case api.Create() | requests.Create():
            return size + _LENGTH_BYTES + len(operation.data or b"") + _OPEN_ACL_BYTES
        case api.Set() | requests.SetData():
            return size + _LENGTH_BYTES + len(operation.data or b"")
    return size


def write_size(request: requests.Request) -> int:
    """Return the size of a multi, create or set, and 0 for the requests that carry no data."""
    match request:
        case requests.Multi(operations):
            return EMPTY_MULTI_BYTES + sum(map(operation_size, operations))
        case requests.Create() | requests.SetData():
            return operation_size(request) - 1  # the request header is one byte shorter than that of an operation
    return 0
