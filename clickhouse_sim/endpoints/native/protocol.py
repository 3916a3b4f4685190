"""The packet types of the protocol (`Protocol.h`)."""

from __future__ import annotations

from enum import IntEnum

from replica.api.errors import ClickHouseError, error_class


class ClientPacket(IntEnum):
    HELLO = 0
    QUERY = 1
    DATA = 2
    CANCEL = 3
    PING = 4
    TABLES_STATUS_REQUEST = 5
    SCALAR = 7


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
    TABLES_STATUS_RESPONSE = 9
    TABLE_COLUMNS = 11
    PROFILE_EVENTS = 14


def unexpected_packet(kind: int, expected: str) -> ClickHouseError:
    if kind not in tuple(ClientPacket):
        return error_class(99, "UNKNOWN_PACKET_FROM_CLIENT")(
            f"Unknown packet {kind} from client: expected {expected}"
        )
    message = f"Unexpected packet {ClientPacket(kind).name.title().replace('_', '')} from client: expected {expected}"
    return error_class(101, "UNEXPECTED_PACKET_FROM_CLIENT")(message)
