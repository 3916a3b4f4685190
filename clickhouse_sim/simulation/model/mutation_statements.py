"""The table and mutations of the mutating plans, each as SQL and as a Python function of one row."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import NamedTuple

import pyarrow as pa

from clickhouse_sim.simulation.model.standard_table import DEFINITION
from replica.api.commands import ColumnDefinition
from replica.storage.runtime.environment import Chance

MUTATED_TABLE = replace(
    DEFINITION, columns=(*DEFINITION.columns, ColumnDefinition("m", "Nullable(Int64)", "x + 1", "MATERIALIZED"))
)
PARTITIONS = ("0", "1")
APPLY_MASK = "(APPLY DELETED MASK"


class Row(NamedTuple):
    k: int
    x: int | None
    m: int | None

    def with_x(self, x: int | None) -> Row:
        return Row(self.k, x, None if x is None else x + 1)


def model_rows(table: pa.Table) -> list[Row]:
    """A part lacks a column after CLEAR COLUMN."""
    return [Row(*map(row.get, Row._fields)) for row in table.to_pylist()]


@dataclass(frozen=True, slots=True)
class MutationStatement:
    """`sql` is the text of the entry. `apply` returns None for a deleted row. One that `fails` must be killed.

    One that `keeps_count` leaves as many rows in the part as it had, because it at most masks them.
    """

    sql: str
    apply: Callable[[Row], Row | None]
    partitions: tuple[str, ...] = PARTITIONS
    fails: bool = False
    keeps_count: bool = False


def draw_mutation(chance: Chance, number: int) -> MutationStatement:
    """The updates neither commute nor are idempotent, so a missed, repeated or reordered one changes the result."""
    partitions = chance.choose("partitions to mutate", (PARTITIONS, PARTITIONS, PARTITIONS[:1], PARTITIONS[1:]))
    scope = "" if partitions == PARTITIONS else f" IN PARTITION {partitions[0]}"
    rest = chance.choose("rows to mutate", range(5))
    update_sql = f"(UPDATE x = (x * 3) + {number + 1}{scope} WHERE (k % 5) != {rest})"
    if scope and rest % 2:  # the replica must find the partition from the condition
        update_sql = f"(UPDATE x = (x * 3) + {number + 1} WHERE ((k % 5) != {rest}) AND ((k % 2) = {partitions[0]}))"
    delete_sql = f"{scope} WHERE (x % 5) = {rest})"

    def update(row: Row) -> Row:
        return row if row.x is None or row.k % 5 == rest else row.with_x(row.x * 3 + number + 1)

    def delete(row: Row) -> Row | None:
        return None if row.x is not None and row.x % 5 == rest else row

    statements = (
        *[MutationStatement(update_sql, update, keeps_count=True)] * 4,
        MutationStatement(f"(DELETE{delete_sql}", delete),
        MutationStatement(f"(UPDATE _row_exists = 0{delete_sql}", delete, keeps_count=True),
        MutationStatement(f"{update_sql}, (DELETE{delete_sql}", lambda row: delete(update(row))),
        MutationStatement(f"(CLEAR COLUMN x{scope})", lambda row: row.with_x(None), keeps_count=True),
        MutationStatement(f"{APPLY_MASK}{scope})", lambda row: row)
        if rest % 2
        else MutationStatement(f"(MATERIALIZE COLUMN m{scope})", lambda row: row, keeps_count=True),
        MutationStatement(f"(UPDATE x = k % (k - k){scope} WHERE 1)", lambda row: row, fails=True),
    )
    return replace(statements[chance.choose("mutation", range(len(statements)))], partitions=partitions)
