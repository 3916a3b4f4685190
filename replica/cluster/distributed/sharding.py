"""Compute the shard of each row from the sharding key and the weights (createBlockSelector.cpp)."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import lru_cache

import numpy as np
import pyarrow as pa

from replica.api.errors import BadArguments, TypeMismatch
from replica.definition.expression.compile import compile_expression
from replica.definition.expression.compiled import Expression
from replica.definition.sql_engine.syntax import parse_expressions, to_sql, walk
from replica.protocol.topology import Shard
from replica.schema import Column, TableSchema
from replica.schema.types import Kind, parse_type

_Draw = Callable[[np.random.Generator, int], np.ndarray]
_RANDOM: dict[str, tuple[str, _Draw]] = {
    "rand": ("UInt32", lambda random, rows: random.integers(2**32, size=rows, dtype=np.uint32)),
    "rand32": ("UInt32", lambda random, rows: random.integers(2**32, size=rows, dtype=np.uint32)),
    "rand64": ("UInt64", lambda random, rows: random.integers(2**64, size=rows, dtype=np.uint64)),
    "randconstant": ("UInt32", lambda random, rows: np.full(rows, random.integers(2**32), dtype=np.uint32)),
    "randcanonical": ("Float64", lambda random, rows: random.random(rows)),
}


@dataclass(frozen=True, slots=True)
class ShardingKey:
    """A compiled key. Calls of the `rand` family are replaced by the columns in `draws`, which a seed decides."""

    expression: Expression
    schema: TableSchema
    draws: tuple[tuple[str, _Draw], ...]

    def values(self, rows: pa.Table, seed: int) -> np.ndarray:
        """Evaluate the key over all stored columns."""
        random = np.random.default_rng(seed)
        for name, draw in self.draws:
            rows = rows.append_column(name, pa.array(draw(random, rows.num_rows)))
        values: np.ndarray = self.expression.evaluate(rows).to_numpy(zero_copy_only=False)
        return values

    def is_deterministic(self, listed: Collection[str]) -> bool:
        """Return whether a retry that lists these columns gives each row the same key."""
        return not self.draws and _is_deterministic(self.expression, self.schema, listed)


def _is_deterministic(expression: Expression, schema: TableSchema, listed: Collection[str]) -> bool:
    defaults = (schema.column(name).default for name in expression.columns if name not in listed)
    return expression.deterministic and all(
        _is_deterministic(compile_expression(each, schema), schema, listed) for each in defaults if each
    )


@lru_cache(maxsize=256)
def sharding_key(text: str, schema: TableSchema) -> ShardingKey:
    """Compile a key. Raises TypeMismatch unless it is an integer of up to 64 bits, and as `compile_expression`."""
    (tree,) = parse_expressions(text)
    drawn: dict[str, tuple[Column, _Draw]] = {}  # equal calls have one value
    for call in [each for each in walk(tree) if each["type"] == "Function" and each["name"].lower() in _RANDOM]:
        type_text, draw = _RANDOM[call["name"].lower()]
        column, _ = drawn.setdefault(to_sql(call), (Column(f"__random{len(drawn)}", parse_type(type_text)), draw))
        call.clear()
        call.update(parse_expressions(column.name)[0])
    inputs = TableSchema((*schema.columns, *(column for column, _ in drawn.values())))
    expression = compile_expression(to_sql(tree), inputs)
    kind = expression.type
    if kind.nullable or not (kind.kind is Kind.BOOL or (kind.is_integer and pa.types.is_integer(kind.arrow))):
        raise TypeMismatch(f"Sharding key {text} has type {kind}, but must be an integer: use a hash of it")
    return ShardingKey(expression, inputs, tuple((column.name, draw) for column, draw in drawn.values()))


def shard_numbers(values: np.ndarray, layout: Sequence[Shard]) -> np.ndarray:
    """Return the shard, from 1, of each value of a key. Raises BadArguments if no shard has a weight.

    A negative value is first widened to 32 bits, or 64 if it has them, and then taken as unsigned.
    """
    unsigned = values.astype(np.uint32 if values.itemsize <= 4 else np.uint64).astype(np.uint64)
    ends = np.cumsum([each.weight for each in layout], dtype=np.uint64)
    return np.searchsorted(ends, unsigned % np.uint64(total_weight(layout)), side="right") + 1


def total_weight(layout: Sequence[Shard]) -> int:
    """Raises BadArguments if it is 0."""
    if not (total := sum(each.weight for each in layout)):
        raise BadArguments("All shards of the cluster have the weight 0: give one a weight, or set insert_shard_id")
    return total
