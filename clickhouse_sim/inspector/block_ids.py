"""Compute a block's deduplication ids without inserting it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import pyarrow as pa

from replica.dedup.block_id import block_id, insert_extension
from replica.dedup.tokens import ViewStep
from replica.definition.expression.defaults import complete
from replica.definition.metadata.table_structure import TableStructure
from replica.schema import Kind, TableSchema, conform
from replica.schema.types.opaque import Opaque


@dataclass(frozen=True, slots=True)
class BlockId:
    """The id of the rows of one block in one partition. `identity` is the text whose hash it has."""

    partition_id: str
    block_id: str
    rows: int
    identity: str

    def renumbered(self, source_number: int) -> str:
        """The id of the same rows at another place of their INSERT; not of a block behind a view."""
        return block_id(self.partition_id, f"{self.identity.rpartition('-')[0]}-{source_number}")


def ids_of_block(
    structure: TableStructure,
    block: pa.Table,
    source_number: int,
    token: str = "",
    source_id: str = "empty",
    views: Sequence[ViewStep] = (),
) -> list[BlockId]:
    """One id for each partition that the block touches, in the order in which they first appear.

    The block has the columns that the INSERT lists; it is the `source_number`-th, from 0, of that INSERT. Raises
    what `conform`, DEFAULT and PARTITION BY raise.
    """
    listed = conform(block, structure.schema)
    text = insert_extension(listed, structure.schema, source_number, token, source_id, views)
    pieces = structure.partition_key.split(complete(listed, structure.schema))
    return [BlockId(partition, block_id(partition, text), rows.num_rows, text) for partition, rows in pieces]


def differences_from_clickhouse(
    block: pa.Table, schema: TableSchema, *, is_columnar: bool
) -> Iterator[tuple[str, str]]:
    """Yield each column that ClickHouse may hash differently, with the reason."""
    for name in block.column_names:
        data_type = schema.column(name).type
        for each in data_type.walk():
            if isinstance(each, Opaque) and not each.hashes_like_clickhouse:
                yield name, f"it hashes its own memory layout of {each.family} values"
        if is_columnar and data_type.kind is Kind.FIXED_STRING and block[name].null_count:
            yield name, "it hashes leftover bytes under the NULLs of a FixedString"
