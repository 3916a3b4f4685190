"""Apply TTL rules to a part: delete expired rows, reset expired columns, or aggregate for TTL GROUP BY.

The functions are pure jobs for `Workers`, and the time is always an argument. The SQL engine's own TTL would use the
wall clock, so replicas that merge at different times would diverge.

ClickHouse: TTLTransform.cpp.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

import numpy as np
import pyarrow as pa

from replica.definition.expression.defaults import complete, with_inputs
from replica.definition.expression.key import sort_block
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.metadata.ttl import TtlKind, TtlRule
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import column_list, create_table, insert_rows, select_rows
from replica.protocol.quoting import backquote
from replica.schema import Column, TableSchema, parse_type
from replica.storage.parts.current_rows import stored_without
from replica.storage.parts.part_files import PartImage, build_part
from replica.storage.parts.row_mask import existing, schema_of
from replica.storage.parts.ttl_file import TtlRange, stored_ttl
from replica.storage.runtime.environment import PartCodec, PartFiles

_POSITION, _RUN = "__position", "__run"


def part_with_ttl(
    rows: pa.Table,
    structure: TableStructure,
    codec: PartCodec,
    time: int | None = None,
    ended: Collection[TtlRule] = (),
    absent: Collection[str] = (),
) -> PartImage:
    """Build a part with its `ttl.txt` from sorted rows, without the columns `absent`.

    With `time`, first remove what has expired by then. The rules `ended` apply to every row; see `ended_rules`.
    """
    for rule in structure.ttl_rules:
        if time is not None:
            rows = _apply(rule, rows, structure, time, is_ended=rule in ended)
    schema = stored_without(schema_of(rows, structure.schema), absent)
    return build_part(rows.select(schema.names), schema, codec, ttl_ranges(rows, structure, time), structure.settings)


def ttl_inputs(structure: TableStructure) -> set[str]:
    """Return the columns that `ttl_ranges`, `has_expired` and `changes_expiry` need."""
    rules = structure.ttl_rules
    expiring = (rule.name for rule in rules if rule.kind is TtlKind.COLUMN)
    return with_inputs(structure.schema, [*expiring, *(name for rule in rules for name in rule.columns)])


def ttl_ranges(rows: pa.Table, structure: TableStructure, time: int | None) -> tuple[TtlRange, ...]:
    """Return the content of `ttl.txt`: the times after `time`, or all of them."""
    ranges = []
    for rule in structure.ttl_rules:
        times = rule.times(rows)
        pending = times[times != 0 if time is None else times > time]
        if pending.size:
            ranges.append(TtlRange(rule.kind, rule.name, int(pending.min()), int(pending.max())))
    return tuple(ranges)


def has_expired(rows: pa.Table, structure: TableStructure, time: int | None) -> bool:
    return time is not None and any(_expired(rule, rows, time).any() for rule in structure.ttl_rules)


def ended_rules(
    structure: TableStructure, sources: Sequence[PartFiles], time: int | None, *, is_wide: bool
) -> list[TtlRule]:
    """Return the rules whose latest recorded time has passed in every source (`isMaxTTLExpired`).

    ClickHouse then drops all rows, or the column of a Wide part, without reading the times. That includes a time
    of 0, which otherwise means never, and one that MODIFY TTL or an UPDATE has just moved into the future.
    """
    if time is None:
        return []

    def has_ended(rule: TtlRule, source: PartFiles) -> bool:
        own = (each for each in stored_ttl(source) if each.kind is rule.kind)
        return any(each.max <= time for each in own if rule.kind is TtlKind.ROWS or each.name == rule.name)

    kinds = (TtlKind.ROWS, TtlKind.COLUMN) if is_wide else (TtlKind.ROWS,)
    rules = (rule for rule in structure.ttl_rules if rule.kind in kinds)
    return [rule for rule in rules if all(has_ended(rule, source) for source in sources)]


def changes_expiry(structure: TableStructure, before: pa.Table, after: pa.Table) -> bool:
    """Return whether an update of rows changed a time of expiry, or a column that has a TTL."""
    return any(
        not np.array_equal(rule.times(before), rule.times(after))
        or (rule.kind is TtlKind.COLUMN and before[rule.name] != after[rule.name])
        for rule in structure.ttl_rules
    )


def _expired(rule: TtlRule, rows: pa.Table, time: int) -> np.ndarray:
    times = rule.times(rows)
    expired: np.ndarray = (times != 0) & (times <= time)
    return expired


def _apply(
    rule: TtlRule, rows: pa.Table, structure: TableStructure, time: int, *, is_ended: bool = False
) -> pa.Table:
    expired = is_ended | _expired(rule, rows, time)
    if not expired.any():
        return rows
    if rule.kind is TtlKind.COLUMN:
        cleared = complete(rows.filter(expired).drop_columns([rule.name]), schema_of(rows, structure.schema))
        positions = np.where(expired, len(rows) + np.cumsum(expired) - 1, np.arange(len(rows)))
        return pa.concat_tables([rows, cleared]).take(positions)
    if rule.kind is TtlKind.GROUP_BY:
        if (kept := existing(rows, structure.schema)) is not rows:  # a deleted row must not enter an aggregate
            return _apply(rule, kept, structure, time)
        return sort_block(_aggregated(rule, rows, expired, structure.schema.stored), structure.sorting_key)
    return rows.filter(~expired)


def _aggregated(rule: TtlRule, rows: pa.Table, expired: np.ndarray, schema: TableSchema) -> pa.Table:
    """Replace each run of adjacent expired rows with equal keys by one row (TTLAggregationAlgorithm.cpp)."""
    assigned = dict(rule.assignments)
    values = ", ".join(assigned.get(name, f"any({backquote(name)})") for name in schema.names)
    positions = np.arange(len(rows))
    placed = TableSchema((*schema.columns, Column(_POSITION, parse_type("Int64"))))
    in_runs = TableSchema((*placed.columns, Column(_RUN, parse_type("Int64"))))
    columns = [*rows.columns, pa.array(positions), pa.array(np.cumsum(~expired))]
    with connect() as connection:
        connection.set({"max_threads": "1"})
        create_table(connection, "expired", column_list(in_runs))
        create_table(connection, "grouped", column_list(placed))
        insert_rows(connection, "expired", pa.table(columns, schema=in_runs.arrow_schema).filter(expired), in_runs)
        keys = ", ".join((*rule.group_by, _RUN))
        connection.query(f"INSERT INTO grouped SELECT {values}, min({_POSITION}) FROM expired GROUP BY {keys}")
        groups = select_rows(connection, "SELECT * FROM grouped", placed)
    order = np.argsort(np.concatenate([groups[_POSITION].to_numpy(), positions[~expired]]))
    return pa.concat_tables([groups.drop_columns([_POSITION]), rows.filter(~expired)]).take(order)
