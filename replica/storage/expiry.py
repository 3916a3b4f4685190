"""Apply TTL rules to the rows of a part (ClickHouse: TTLTransform.cpp). Pure jobs for `Workers`.

The time is always an argument: the SQL engine's own TTL would use the wall clock, and replicas would diverge.
"""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from replica.expression import complete, sort_block
from replica.metadata.table_structure import TableStructure
from replica.metadata.ttl import TtlKind, TtlRule
from replica.protocol.quoting import backquote
from replica.runtime.environment import PartCodec
from replica.schema import TableSchema
from replica.sql_engine.engine import connect
from replica.sql_engine.rows import column_list, create_table, insert_rows, select_rows
from replica.storage.part_files import PartImage, build_part
from replica.storage.ttl_file import TtlRange


def part_with_ttl(rows: pa.Table, structure: TableStructure, codec: PartCodec, time: int | None = None) -> PartImage:
    """Build a part with its `ttl.txt` from sorted rows. With `time`, first remove what has expired by then."""
    for rule in structure.ttl_rules:
        if time is not None:
            rows = _apply(rule, rows, structure, time)
    ranges = []
    for rule in structure.ttl_rules:
        times = rule.times(rows)
        pending = times[times != 0 if time is None else times > time]
        if pending.size:
            ranges.append(TtlRange(rule.kind, rule.name, int(pending.min()), int(pending.max())))
    return build_part(rows, structure.schema, codec, tuple(ranges))


def changes_expiry(structure: TableStructure, before: pa.Table, after: pa.Table) -> bool:
    """Return whether an update of rows changed a time of expiry, or a column that has a TTL."""
    return any(
        not np.array_equal(rule.times(before), rule.times(after))
        or (rule.kind is TtlKind.COLUMN and before[rule.name] != after[rule.name])
        for rule in structure.ttl_rules
    )


def _apply(rule: TtlRule, rows: pa.Table, structure: TableStructure, time: int) -> pa.Table:
    times = rule.times(rows)
    expired = (times != 0) & (times <= time)
    if not expired.any():
        return rows
    if rule.kind is TtlKind.COLUMN:
        cleared = complete(rows.filter(expired).drop_columns([rule.name]), structure.schema)
        positions = np.where(expired, len(rows) + np.cumsum(expired) - 1, np.arange(len(rows)))
        return pa.concat_tables([rows, cleared]).take(positions)
    if rule.kind is TtlKind.GROUP_BY:
        groups = _aggregated(rule, rows.filter(expired), structure.schema.stored)
        return sort_block(pa.concat_tables([groups, rows.filter(~expired)]), structure.sorting_key)
    return rows.filter(~expired)


def _aggregated(rule: TtlRule, rows: pa.Table, schema: TableSchema) -> pa.Table:
    assigned = dict(rule.assignments)
    values = ", ".join(assigned.get(name, f"any({backquote(name)})") for name in schema.names)
    keys = ", ".join(rule.group_by)
    with connect() as connection:
        connection.set({"max_threads": "1"})
        for table in ("expired", "grouped"):
            create_table(connection, table, column_list(schema))
        insert_rows(connection, "expired", rows, schema)
        connection.query(f"INSERT INTO grouped SELECT {values} FROM expired GROUP BY {keys} ORDER BY {keys}")
        return select_rows(connection, "SELECT * FROM grouped", schema)
