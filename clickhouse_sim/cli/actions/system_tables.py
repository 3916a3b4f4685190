"""Read the system tables of a running replica."""

from __future__ import annotations

from typing import Any

import pyarrow as pa

from clickhouse_sim.client.flight import EndpointClient

PATIENCE_SECONDS = 30.0


def system_rows(address: str, table: str, seconds: float = PATIENCE_SECONDS) -> list[dict[str, Any]]:
    """Return the rows of `system.<table>` on the server at `address`. Times are in UTC and have no zone.

    Raises NetworkError if the server does not respond in time.
    """
    with EndpointClient(address, seconds) as client:
        block = client.scan("system", table)
    rows: list[dict[str, Any]] = pa.table(list(map(_without_zone, block.columns)), block.column_names).to_pylist()
    return rows


def _without_zone(column: pa.ChunkedArray) -> pa.ChunkedArray:
    if not pa.types.is_timestamp(column.type):
        return column
    naive = pa.timestamp(column.type.unit)
    # A cast would import pyarrow.compute, which takes a tenth of a command's time.
    return pa.chunked_array([chunk.view(naive) for chunk in column.chunks], naive)
