"""Read the system tables of a running replica."""

from __future__ import annotations

from typing import Any

from clickhouse_sim.client.flight import EndpointClient
from replica.schema import readable

PATIENCE_SECONDS = 30.0


def system_rows(address: str, table: str, seconds: float = PATIENCE_SECONDS) -> list[dict[str, Any]]:
    """The rows of `system.<table>` of the server at `address`, one dictionary each.

    Raises NetworkError when it does not answer in time.
    """
    with EndpointClient(address, seconds) as client:
        rows: list[dict[str, Any]] = readable(client.scan("system", table)).to_pylist()
    return rows
