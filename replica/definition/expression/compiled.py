"""A compiled expression, whichever evaluator computes it."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum

import pyarrow as pa

from replica.definition.expression.vector import Vector
from replica.schema.types import DataType
from replica.schema.types.wrappers import LowCardinality


class Modulo(Enum):
    """Which function `%` is: a partition key keeps the one that it had before the result type was widened."""

    MODERN = "modulo"
    LEGACY = "moduloLegacy"


@dataclass(frozen=True, slots=True)
class Expression:
    """A typed expression over a table.

    `text` is what ClickHouse stores, `columns` are the names it reads, and it is `constant` if it reads none.
    `of_dictionary`: in ClickHouse its type is LowCardinality of `type`.
    """

    text: str
    type: DataType
    columns: frozenset[str]
    compute: Callable[[pa.Table], Vector]
    of_dictionary: bool = False
    deterministic: bool = True
    uses_engine: bool = False

    @property
    def full_type(self) -> DataType:
        """The type as ClickHouse has it."""
        return LowCardinality(self.type) if self.of_dictionary else self.type

    @property
    def constant(self) -> bool:
        return not self.columns

    def evaluate(self, table: pa.Table) -> pa.Array:
        """Its values, one a row, for a table that has (conformed) the columns it reads.

        Raises IllegalDivision, CannotParseDate: where ClickHouse refuses the values too.
        """
        return self.compute(table).to_arrow(table.num_rows)
