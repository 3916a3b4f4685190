"""Partitions: the key of a table, and a block cut into its partitions."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from replica.api.errors import (
    BadArguments,
    CannotInsertNullInOrdinaryColumn,
    CannotParseText,
    TooManyParts,
    TypeMismatch,
    UnknownElementOfEnum,
    UnknownIdentifier,
    ValueIsOutOfRangeOfDataType,
)
from replica.definition.expression.compile import compile_list
from replica.definition.expression.compiled import Expression
from replica.definition.expression.key import Key, compile_partition_key
from replica.definition.metadata.partition_id import UNPARTITIONED, partition_id
from replica.protocol.plurals import counted
from replica.schema.conform import conform
from replica.schema.memory import is_numeric, null_map, stored_values
from replica.schema.table import Column, TableSchema
from replica.schema.types import DataType, Kind, parse_type, plain

_NUMBER = re.compile(r"-?[0-9]{1,20}", re.ASCII)
_DAY = re.compile(r"[0-9]{8}", re.ASCII)
_NO_COLUMNS = TableSchema((Column(" ", parse_type("UInt8")),))  # a schema cannot be empty
_NO_VALUE = (
    CannotInsertNullInOrdinaryColumn,
    CannotParseText,
    TypeMismatch,
    UnknownElementOfEnum,
    UnknownIdentifier,
    ValueIsOutOfRangeOfDataType,
)
"""How a constant fails that is not of its column's type."""


@dataclass(frozen=True)
class PartitionKey:
    """The PARTITION BY of a table. `key` comes from `compile_partition_key`."""

    key: Key
    known_values: dict[str, str] = field(default_factory=dict, compare=False, repr=False)  # a cache, by id

    @classmethod
    def compile(
        cls, text: str, schema: TableSchema, allow_nullable: bool = False, allow_floats: bool = False
    ) -> PartitionKey:
        """The partition key of a ClickHouse text; raises what `compile_partition_key` raises."""
        return cls(compile_partition_key(text, schema, allow_nullable, allow_floats))

    @property
    def text(self) -> str:
        """The key as the `metadata` znode has it."""
        return self.key.text

    @property
    def columns(self) -> list[str]:
        """The names of the columns that the key reads."""
        return sorted({name for expression in self.key.expressions for name in expression.columns})

    def split(self, block: pa.Table) -> list[tuple[str, pa.Table]]:
        """The block's rows by partition id, in order of first appearance; inside, rows keep their order.

        The block must have the columns that the key reads.
        """
        return [(partition, rows) for partition, _, rows in self.split_with_numbers(block)]

    def split_with_numbers(self, block: pa.Table, max_partitions: int = 0) -> list[tuple[str, np.ndarray, pa.Table]]:
        """As `split`, with the numbers that the rows have in the block between each id and its rows."""
        numbers = self.row_numbers(block, max_partitions)
        pieces = _pieces(block, [rows for _, rows in numbers]) if numbers else ()
        return [(partition, of_rows, rows) for (partition, of_rows), rows in zip(numbers, pieces, strict=True)]

    def row_numbers(self, block: pa.Table, max_partitions: int = 0) -> list[tuple[str, np.ndarray]]:
        """Return the row numbers of each partition. Raises TooManyParts above a non-zero `max_partitions`."""
        if block.num_rows == 0:
            return []
        if not self.key:
            return [(UNPARTITIONED, np.arange(block.num_rows))]
        columns = [_KeyColumn(expression, block) for expression in self.key.expressions]
        if all(column.is_constant() for column in columns):
            groups = [np.arange(block.num_rows)]
        else:
            groups = _groups([column.codes() for column in columns], max_partitions)
        return [(partition_id([column.element(int(rows[0])) for column in columns]), rows) for rows in groups]

    def value_of(self, partition_id: str) -> str:
        """Return the value as text. Only an integer or a Date follows from its id; others are "" until known."""
        kinds = [expression.type.kind for expression in self.key.expressions]
        if not kinds:
            return "tuple()"
        if kinds == [Kind.DATE] and _DAY.fullmatch(partition_id):
            return f"{partition_id[:4]}-{partition_id[4:6]}-{partition_id[6:]}"
        is_number = kinds in ([Kind.UNSIGNED], [Kind.SIGNED]) and _NUMBER.fullmatch(partition_id)
        return partition_id if is_number else self.known_values.get(partition_id, "")

    def id_of(self, text: str) -> str:
        """The id of the partition that a PARTITION clause names by value: `202401`, `(202401, 'a')`, `tuple()`.

        Raises BadArguments unless there is one constant expression per element of the key, and what `conform`
        raises, but with a message about the key, for a value that is not of its type.
        """
        types = [expression.full_type for expression in self.key.expressions]
        try:
            constants = compile_list(text, _NO_COLUMNS)
            if len(constants) != len(types):
                raise BadArguments(
                    f"PARTITION {text} has {counted(len(constants), 'value')}, but the key ({self.text}) has "
                    f"{len(types)}."
                )
            return partition_id([(each, _value(value, each)) for value, each in zip(constants, types, strict=True)])
        except _NO_VALUE as problem:
            shown = ", ".join(map(str, types))
            raise type(problem)(f"PARTITION {text} does not match the key ({self.text}) of type {shown}.") from None


def _value(constant: Expression, data_type: DataType) -> pa.Array:
    given = pa.table({"value": constant.evaluate(pa.table({"": [None]}))})
    return plain(conform(given, TableSchema((Column("value", data_type),))).column(0).combine_chunks())


def _pieces(block: pa.Table, groups: list[np.ndarray]) -> Iterator[pa.Table]:
    """The rows of each group, as slices of one reordered block: far faster than as many small ones."""
    reordered = block if len(groups) == 1 else block.take(pa.array(np.concatenate(groups)))
    begin = 0
    for rows in groups:
        yield reordered.slice(begin, len(rows))
        begin += len(rows)


def _groups(codes: Sequence[np.ndarray], max_partitions: int) -> list[np.ndarray]:
    """The row numbers of each group of rows with equal codes, groups in order of first appearance."""
    combined = codes[0]
    for more in codes[1:]:
        combined = _numbered(combined * (int(more.max()) + 1) + more)
    combined = _numbered(combined)
    if 0 < max_partitions < (count := int(combined.max()) + 1):
        raise TooManyParts(
            f"Too many partitions for single INSERT block (more than {max_partitions}): it has {count:,}. "
            "Use a coarser PARTITION BY, or raise max_partitions_per_insert_block (0 means no limit)"
        )
    by_group = np.argsort(combined, kind="stable")
    groups = np.split(by_group, np.cumsum(np.bincount(combined))[:-1])
    return sorted(groups, key=lambda rows: int(rows[0]))


def _numbered(values: np.ndarray) -> np.ndarray:
    """Equal values as equal numbers, from 0 without gaps."""
    return np.asarray(np.unique(values, return_inverse=True)[1])


class _KeyColumn:
    """One element of the key over all rows of a block."""

    def __init__(self, expression: Expression, block: pa.Table) -> None:
        self._type = expression.type
        self._full_type = expression.full_type
        self._values = expression.evaluate(block)

    def is_constant(self) -> bool:
        """Return True if it is cheap to see that all rows are equal in every bit."""
        if len(self._values) == 1:
            return True
        if not is_numeric(self._type) or self._values.null_count:
            return False
        bits = stored_values(self._values, self._type).view(f"u{self._type.width}")
        return bool((bits == bits[0]).all())

    def codes(self) -> np.ndarray:
        """A number for each row, equal for values that are equal in every bit."""
        if is_numeric(self._type):
            numbers = stored_values(self._values, self._type)
            codes = _numbered(numbers.view(f"u{self._type.width}"))
            return np.where(null_map(self._values), 0, codes + 1) if self._values.null_count else codes
        rows = self._values if self._type.kind is Kind.STRING else self._type.rows(self._values)
        encoded = pc.dictionary_encode(rows, null_encoding="encode").indices
        return np.asarray(encoded.to_numpy(zero_copy_only=True).astype(np.int64))

    def element(self, row: int) -> tuple[DataType, pa.Array]:
        """Type and value of one row."""
        return self._full_type, self._values.slice(row, 1)
