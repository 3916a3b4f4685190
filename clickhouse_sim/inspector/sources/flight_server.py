"""Read the system tables of a running replica of the local cluster, through its Flight endpoint."""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Any

import pyarrow as pa

from clickhouse_sim.client.flight import EndpointClient
from replica.api.errors import NetworkError
from replica.api.rows import Scan

PATIENCE_SECONDS = 30.0
_SECONDS_PER_TABLE = 0.05  # a row of system.replicas takes five requests to the coordinator


class SlowReport(NetworkError):
    """The server responds, but did not return a system table in time."""


def system_rows(address: str, table: str, seconds: float = PATIENCE_SECONDS, name: str = "") -> list[dict[str, Any]]:
    """Return the rows of `system.<table>`, as `system_tables` does."""
    return system_tables(address, [table], seconds, name)[table]


def system_tables(
    address: str, tables: Iterable[str], seconds: float = PATIENCE_SECONDS, name: str = ""
) -> dict[str, list[dict[str, Any]]]:
    """Return the rows of these system tables on the server at `address`. Times are in UTC and have no zone.

    Raises NetworkError if the server does not respond in `seconds`. Each read itself gets more time for each
    replicated table, and then raises SlowReport.
    """
    with EndpointClient(address, seconds, name=name) as client:
        engines = [row["engine"] for row in client.list_tables()]
    seconds += _SECONDS_PER_TABLE * sum(engine.startswith("Replicated") for engine in engines)
    rows = {}
    with EndpointClient(address, seconds, name=name) as client:
        for table in tables:
            deadline = time.monotonic() + seconds
            try:
                rows[table] = _rows(client.scan(Scan("system", table)))
            except NetworkError:
                if time.monotonic() < deadline - _SECONDS_PER_TABLE:  # gRPC has its own clock
                    raise
                raise SlowReport(
                    f"{address} responds, but did not return system.{table} in {seconds:.0f} s"
                ) from None
    return rows


def local_system_tables(address: str, tables: Iterable[str], name: str) -> dict[str, list[dict[str, Any]]]:
    """Read several system tables over one connection. They must not need the coordinator. Raises NetworkError."""
    with EndpointClient(address, PATIENCE_SECONDS, name=name) as client:
        return {table: _rows(client.scan(Scan("system", table))) for table in tables}


def _rows(block: pa.Table) -> list[dict[str, Any]]:
    rows: list[dict[str, Any]] = pa.table(list(map(_without_zone, block.columns)), block.column_names).to_pylist()
    return rows


def _without_zone(column: pa.ChunkedArray) -> pa.ChunkedArray:
    if not pa.types.is_timestamp(column.type):
        return column
    naive = pa.timestamp(column.type.unit)
    # A cast would import pyarrow.compute, which takes a tenth of a command's time.
    return pa.chunked_array([chunk.view(naive) for chunk in column.chunks], naive)
