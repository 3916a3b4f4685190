"""Open a Flight client, for the command line and for part transfer."""

from __future__ import annotations

import pyarrow.flight as flight

from replica.storage.transfer.flight_errors import received_as_clickhouse_errors

_OPTIONS = [
    # Messages of any size: a block crosses whole.
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_send_message_length", -1),
    # A server that comes back is found at once, whatever other clients of this process saw of it.
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 500),
]
_DIRECTLY = ("grpc.enable_http_proxy", 0)  # a proxy in the environment is meant for the web


def connect(address: str, proxy: str = "") -> flight.FlightClient:
    """Return an unconnected client for `host:port`, optionally through an HTTP proxy at another `host:port`."""
    way = ("grpc.http_proxy", f"http://{proxy}") if proxy else _DIRECTLY
    with received_as_clickhouse_errors(address):
        return flight.FlightClient(f"grpc://{address}", generic_options=[*_OPTIONS, way])
