"""A shared secret on Flight calls, sent as `authorization: Bearer SECRET`."""

from __future__ import annotations

import hmac
from collections.abc import Mapping, Sequence

import pyarrow.flight as flight


def call_options(secret: str | None, timeout_seconds: float | None = None) -> flight.FlightCallOptions:
    headers = [] if secret is None else [(b"authorization", _bearer(secret))]
    return flight.FlightCallOptions(timeout=timeout_seconds, headers=headers)


class RequireSecret(flight.ServerMiddlewareFactory):  # type: ignore[misc]  # pyarrow has no types
    """Refuses every call that lacks the secret, before its handler runs."""

    def __init__(self, secret: str) -> None:
        self._expected = _bearer(secret)

    def start_call(self, info: flight.CallInfo, headers: Mapping[str, Sequence[str]]) -> None:
        if not any(hmac.compare_digest(value.encode(), self._expected) for value in headers.get("authorization", ())):
            raise flight.FlightUnauthenticatedError("the secret is missing or wrong")


def _bearer(secret: str) -> bytes:
    return f"Bearer {secret}".encode()
