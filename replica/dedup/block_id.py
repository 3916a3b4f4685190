"""Block ids: a block's names in `deduplication_hashes`, one for each partition that it touches.

All partitions share one hash, computed over the INSERT's columns in their given order, so call this before filling
in DEFAULTs. The table and the column names and types are not hashed.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence

import pyarrow as pa

from replica.dedup.column_stream import column_stream
from replica.dedup.tokens import ViewStep, base_of_data, base_of_token, extension
from replica.hashing.siphash import SipHash128, siphash128
from replica.schema.table import TableSchema
from replica.schema.types import DataType


def data_hash(block: pa.Table, schema: TableSchema) -> tuple[int, int]:
    """Return the hash of a block's column streams, in column order. Raises NoSuchColumnInTable.

    Each column's temporary buffers are released before the next column is read.
    """
    state = SipHash128()
    for name, values in zip(block.column_names, block.columns, strict=True):
        _append(state, values, schema.column(name).type)
    return state.digest()


def _append(state: SipHash128, values: pa.ChunkedArray, data_type: DataType) -> None:
    for buffer in column_stream(values, data_type):
        state.update(buffer)


def insert_extension(
    block: pa.Table,
    schema: TableSchema,
    source_number: int,
    token: str = "",
    source_id: str = "empty",
    views: Sequence[ViewStep] = (),
) -> str:
    """Return the text that `block_id` hashes for an inserted block. With a token, the data is not read."""
    base = base_of_token(token) if token else base_of_data(data_hash(block, schema))
    return extension(base, source_number, source_id, views)


def block_id(partition_id: str, block_extension: str) -> str:
    """Return the id of a block's rows in one partition: `<partition id>_<A>_<B>`."""
    return _id(partition_id, siphash128(block_extension.encode()))


def attached_part_id(partition_id: str, content_hash: bytes) -> str:
    """Return the id of an attached part, from the 16 bytes of its total checksum (`writeExistingPart`)."""
    return _id(partition_id, struct.unpack("<QQ", content_hash))


def _id(partition_id: str, hash_halves: tuple[int, ...]) -> str:
    first, second = hash_halves
    return f"{partition_id}_{first}_{second}"
