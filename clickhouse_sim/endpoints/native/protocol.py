"""The packet types and revisions of the protocol (`Protocol.h`, `ProtocolDefines.h`)."""

from __future__ import annotations

from enum import IntEnum

from replica.api.errors import ClickHouseError, error_class


class ClientPacket(IntEnum):
    HELLO = 0
    QUERY = 1
    DATA = 2
    CANCEL = 3
    PING = 4


class ServerPacket(IntEnum):
    HELLO = 0
    DATA = 1
    EXCEPTION = 2
    PROGRESS = 3
    PONG = 4
    END_OF_STREAM = 5
    PROFILE_INFO = 6
    TOTALS = 7
    EXTREMES = 8
    TABLE_COLUMNS = 11
    PROFILE_EVENTS = 14


class Since(IntEnum):
    """The revision that introduced each feature. A connection uses the lower revision of its two sides."""

    LOW_CARDINALITY = 54405
    WRITE_PROGRESS = 54420
    TEXT_SETTINGS = 54429
    INTERSERVER_SECRET = 54441
    OPENTELEMETRY = 54442
    DISTRIBUTED_DEPTH = 54448
    QUERY_START_TIME = 54449
    PARALLEL_REPLICAS = 54453
    PROFILE_EVENTS_IN_INSERT = 54456
    ADDENDUM = 54458
    PARAMETERS = 54459
    ELAPSED_TIME = 54460


OLDEST_REVISION, REVISION = int(Since.LOW_CARDINALITY), int(max(Since))


def unexpected_packet(kind: int, expected: str) -> ClickHouseError:
    if kind > max(ClientPacket):
        return error_class(99, "UNKNOWN_PACKET_FROM_CLIENT")(
            f"Unknown packet {kind} from client: expected {expected}"
        )
    message = f"Unexpected packet {ClientPacket(kind).name.title()} from client: expected {expected}"
    return error_class(101, "UNEXPECTED_PACKET_FROM_CLIENT")(message)
