"""ZooKeeper's error codes and create flags, which clients need without the request types."""

from __future__ import annotations

from enum import IntEnum

from coordinator import api


class ErrorCode(IntEnum):
    OK = 0
    SYSTEM_ERROR = -1
    RUNTIME_INCONSISTENCY = -2
    DATA_INCONSISTENCY = -3
    CONNECTION_LOSS = -4
    MARSHALLING = -5
    UNIMPLEMENTED = -6
    OPERATION_TIMEOUT = -7
    BAD_ARGUMENTS = -8
    INVALID_STATE = -9
    OUT_OF_MEMORY = -10  # only Keeper
    NO_NODE = -101
    NO_AUTH = -102
    BAD_VERSION = -103
    NO_CHILDREN_FOR_EPHEMERALS = -108
    NODE_EXISTS = -110
    NOT_EMPTY = -111
    SESSION_EXPIRED = -112
    INVALID_ACL = -114
    AUTH_FAILED = -115
    SESSION_MOVED = -118
    NOT_READ_ONLY = -119
    NO_WATCHER = -121
    QUOTA_EXCEEDED = -125


_HARDWARE_ERRORS = {
    ErrorCode.CONNECTION_LOSS,
    ErrorCode.MARSHALLING,
    ErrorCode.OPERATION_TIMEOUT,
    ErrorCode.INVALID_STATE,
    ErrorCode.SESSION_EXPIRED,
    ErrorCode.SESSION_MOVED,
    ErrorCode.NOT_READ_ONLY,
}
_DEFINITE_CODES = frozenset(ErrorCode) - _HARDWARE_ERRORS


def ends_session(code: int) -> bool:
    """Return True if a response with this code leaves the outcome unknown, so that the client ends its session.

    ClickHouse: IKeeper.cpp, `isHardwareError`. An unknown code counts too, because it may follow an applied write.
    """
    return code not in _DEFINITE_CODES


_CLIENT_ERRORS: dict[int, type[api.RequestRefused]] = {
    ErrorCode.BAD_ARGUMENTS: api.BadArguments,
    ErrorCode.NO_NODE: api.NoNode,
    ErrorCode.NO_AUTH: api.NoAuth,
    ErrorCode.BAD_VERSION: api.BadVersion,
    ErrorCode.NO_CHILDREN_FOR_EPHEMERALS: api.NoChildrenForEphemerals,
    ErrorCode.NODE_EXISTS: api.NodeExists,
    ErrorCode.NOT_EMPTY: api.NotEmpty,
}


def client_error(code: int, path: str) -> api.RequestRefused:
    """The port's exception for an error number that does not end the session."""
    return _CLIENT_ERRORS.get(code, api.RequestRefused)(path)


class CreateFlag(IntEnum):
    """The flag bits of a create that this service knows; only `Create.container` creates a container."""

    EPHEMERAL = 1
    SEQUENTIAL = 2
    CONTAINER = 4

    @classmethod
    def of(cls, ephemeral: bool, sequential: bool) -> int:
        flags = 0
        if ephemeral:
            flags |= cls.EPHEMERAL
        if sequential:
            flags |= cls.SEQUENTIAL
        return flags
