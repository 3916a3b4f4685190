"""How an error crosses a Flight call: as its JSON, in the details that Flight carries beside the message.

gRPC decorates messages with text of its own, so nothing is ever read back from them.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pyarrow as pa
import pyarrow.flight as flight

from replica.api.errors import AuthenticationFailed, ClickHouseError, NetworkError, error_from_json

# gRPC refuses to carry more than 16 KiB of details and decorations.
_LARGEST_JSON = 4096


@contextmanager
def sent_as_flight_errors() -> Iterator[None]:
    """Around a server's handler: ClickHouseErrors leave as Flight errors."""
    try:
        yield
    except ClickHouseError as error:
        raise flight.FlightServerError(error.name, extra_info=_fitting_json(error).encode()) from None


@contextmanager
def received_as_clickhouse_errors(address: str, name: str = "") -> Iterator[None]:
    """Around a client's call: the server's ClickHouseErrors come out as themselves.

    Any other failure of a call (no response, a broken stream, a timeout) becomes a NetworkError. `name` is the
    server's name in a local cluster, for the next step.
    """
    try:
        yield
    except (pa.ArrowException, OSError) as problem:  # pyarrow raises some failures of the transport as OSError
        raise _received(problem, address, name) from None


def no_response(address: str, name: str = "") -> NetworkError:
    """Return the error of a call that has timed out."""
    return NetworkError(f"{_server(address, name)} did not respond in time. It is paused or busy: see `chsim status`")


def _lost_connection(address: str, name: str) -> NetworkError:
    if not name:
        return NetworkError(f"The server at {address} has stopped or cannot be reached: see `chsim status`")
    return NetworkError(
        f"{_server(address, name)} has stopped or crashed: see `chsim logs {name}`, and start it with "
        f"`chsim start {name}`"
    )


def _server(address: str, name: str) -> str:
    return f"Replica {name} at {address}" if name else f"The server at {address}"


def _fitting_json(error: ClickHouseError) -> str:
    text = error.to_json()
    kept = len(error.message)
    while len(text) > _LARGEST_JSON:
        kept //= 2
        text = type(error)(f"{error.message[:kept]} …").to_json()
    return text


def _received(problem: Exception, address: str, name: str) -> ClickHouseError:
    if isinstance(problem, flight.FlightUnauthenticatedError):
        return AuthenticationFailed(
            f"The server at {address} refused a missing or wrong secret. "
            "Set CHSIM_SECRET to the value that it was started with"
        )
    details = problem.extra_info if isinstance(problem, flight.FlightError) else b""
    if details:
        return error_from_json(details.decode(errors="replace"))
    if isinstance(problem, flight.FlightUnavailableError):
        return _lost_connection(address, name)
    if isinstance(problem, flight.FlightTimedOutError):
        return no_response(address, name)
    reason = str(problem).split(". gRPC client debug context")[0]
    if isinstance(problem, flight.FlightServerError):
        return ClickHouseError(f"The server at {address} failed to respond: {reason}")
    return NetworkError(f"The call to {address} failed: {reason}. See `chsim status`")
