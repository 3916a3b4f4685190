"""The number in a block's id, where it is not the block's position in its INSERT.

ClickHouse numbers the chunks that it parses and then joins small ones. The joined block keeps the last number,
which travels with it as Arrow metadata.
"""

from __future__ import annotations

import pyarrow as pa

from replica.api.errors import BadArguments

_KEY = b"clickhouse_sim.chunk_number"


def with_chunk_number(block: pa.Table, digits: bytes) -> pa.Table:
    """Return the block marked with a decimal number."""
    return block.replace_schema_metadata({_KEY: digits})


def chunk_number(block: pa.Table | pa.RecordBatch) -> int | None:
    """Return the block's number, or None if it has none. Raises BadArguments."""
    digits = (block.schema.metadata or {}).get(_KEY)
    if digits is not None and not (digits.isdigit() and len(digits) < 20):
        raise BadArguments(f"The number of a block must be a decimal integer, not {digits[:40]!r}")
    return None if digits is None else int(digits)
