"""The tables of the `engines` plan, with the effect of each engine and of their TTL as Python functions."""

from __future__ import annotations

from dataclasses import replace
from itertools import chain

from clickhouse_sim.simulation.model.mutation_statements import MUTATED_TABLE, Row
from clickhouse_sim.simulation.world.clock import EPOCH
from replica.api.commands import ColumnDefinition, CreateTable, MergingMode

MATERIALIZE_TTL = "(MATERIALIZE TTL)"

_ARGUMENTS = {MergingMode.SUMMING: ("x",), MergingMode.COLLAPSING: ("sign",)}


def merging_table(mode: MergingMode) -> CreateTable:
    """Most rows expire during the first minute."""
    sign = ColumnDefinition("sign", "Int8", "1 - intDiv(k % 12, 8) * 2", "MATERIALIZED")
    return replace(
        MUTATED_TABLE,
        columns=(*MUTATED_TABLE.columns, sign),
        order_by="intDiv(k % 17, 3)",
        merging_mode=mode,
        merging_columns=_ARGUMENTS.get(mode, ()),
        ttl=f"toDateTime({int(EPOCH)} + (k * 7) % 60) WHERE k % 7 < 5",
    )


def unexpired(rows: list[Row], time: int) -> list[Row]:
    return [row for row in rows if row.k % 7 >= 5 or EPOCH + row.k * 7 % 60 > time]


def combined(mode: MergingMode, parts: list[list[Row]]) -> list[Row]:
    """Merge parts that are each already merged."""
    result: list[Row] = []
    for key in sorted({_key(row) for part in parts for row in part}):
        first, *later = filter(None, ([row for row in part if _key(row) == key] for part in parts))
        # ClickHouse's `rowsHaveDifferentSortColumns` takes two rows of one merged part to differ, so the first
        # of a (-1, 1) pair that Collapsing has kept stays by itself.
        result += [*first[:-1], *_combine(mode, [first[-1], *chain(*later)])]
    return result


def _key(row: Row) -> int:
    return row.k % 17 // 3


def _combine(mode: MergingMode, rows: list[Row]) -> list[Row]:
    match mode:
        case MergingMode.REPLACING:
            return rows[-1:]
        case MergingMode.SUMMING:
            values = [row.x for row in rows if row.x is not None]
            return [rows[0].with_x(sum(values))] if values else []
        case MergingMode.COLLAPSING:
            states = [row for row in rows if row.k % 12 < 8]
            cancels = [row for row in rows if row not in states]
            if len(states) == len(cancels):
                return [cancels[0], states[-1]] if rows[-1] in states else []
            return states[-1:] if len(states) > len(cancels) else cancels[:1]
    return rows
