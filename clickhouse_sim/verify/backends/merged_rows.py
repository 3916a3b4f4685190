"""Find different rows of which a ReplacingMergeTree keeps only one, even without a fault.

Every run loses them alike, so no comparison shows that. An upsert replaces rows on purpose: by a later insert, or by
a higher version. Among the rows of one insert with equal versions, only their order decides, which suggests a key
that lacks a column (ClickHouse: ReplacingSortedAlgorithm.cpp).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

import pyarrow as pa

from clickhouse_sim.sql.view_select import ViewEngine
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.tables import Definition
from clickhouse_sim.verify.oracle.live_tables import upstream, views_in
from clickhouse_sim.verify.report import Cause
from replica.api.commands import CreateTable, MergingMode
from replica.api.errors import ClickHouseError
from replica.definition.expression.defaults import complete, with_columns
from replica.definition.expression.key import compile_key, compile_partition_key
from replica.definition.metadata.table_syntax import columns_of, table_definition
from replica.definition.sql_engine.syntax import parse, to_sql, walk
from replica.schema import TableSchema
from replica.schema.conform import conform

_GAP = "merged-rows"
_REMEDY = "Let its ORDER BY identify each row. If they are meant to merge, state the rest with --expect."
_REMEDY_OF_INSERT = (
    "Let its ORDER BY identify each row, or give each update a higher version. If they are meant to merge, state the "
    "rest with --expect."
)


def merged_rows(clean: Observation) -> list[Cause]:
    """Return at most one gap for each table. The user has vouched for one that `--expect` or `--assert` describes."""
    gaps = dict(_merged_by_migration(clean))
    for table, gap in _merged_in_inserts(clean):
        gaps.setdefault(table, gap)
    return list(gaps.values())


def _merged_by_migration(clean: Observation) -> Iterator[tuple[str, Cause]]:
    """Yield a gap for each table that becomes a ReplacingMergeTree, and thereby loses rows in every run."""
    for table, old in clean.history.initial.items():
        was_replacing, is_replacing = (
            any("Replacing" in definition.engine for definition in each)
            for each in (old, clean.tables.definitions.get(table, ()))
        )
        if was_replacing or not is_replacing or table in clean.stated.tables or table not in clean.tables.contents:
            continue
        kept = clean.tables.contents[table].rows.total()
        for copy in clean.history.statements:
            rows = {row for attempt in copy.attempts for row in attempt.rows} if copy.is_copy else set()
            origins = clean.history.origins(copy.number - 1) if rows else {}
            if len(rows) > kept and table in map(origins.get, copy.reads):
                why = f"{table} keeps {kept:,} of the {len(rows):,} different rows that {copy.label} copied."
                yield table, Cause(_GAP, why, _REMEDY)
                break


def _merged_in_inserts(clean: Observation) -> Iterator[tuple[str, Cause]]:
    """Yield a gap for each table that gets different rows with one key and version from a single insert."""
    definitions = clean.tables.definitions
    for table in sorted(clean.tables.contents.keys() & definitions.keys() - clean.stated.tables):
        definition = next(iter(definitions[table]))
        if MergingMode.REPLACING not in definition.engine:
            continue
        for attempt in clean.attempts:
            if tied := _tied_rows(clean, attempt, definition):
                why = (
                    f"Insert {attempt.number} gives {table} {tied:,} different rows with the same key, and no "
                    "version tells them apart. It keeps only one of them, even without a fault."
                )
                yield table, Cause(_GAP, why, _REMEDY_OF_INSERT)
                break


def _tied_rows(clean: Observation, attempt: Attempt, table: Definition) -> int:
    """Return the most different rows that the insert gives the table for one key and version, or 0 if it is one."""
    if attempt.is_opaque or not attempt.block.num_rows:
        return 0
    most = 0
    with suppress(ClickHouseError):  # such as a view with a JOIN, whose other table is gone by now
        for block in _blocks_for(clean, table.name, _final_name(clean, attempt), attempt.block):
            versions: dict[tuple[str, ...], set[tuple[str, ...]]] = {}
            keys = _rows(attempt, _keys_and_versions(block, table))
            for key, row in zip(keys, _rows(attempt, block), strict=True):
                versions.setdefault(key, set()).add(row)
            most = max(most, *map(len, versions.values()), 0)
    return most if most > 1 else 0


def _final_name(clean: Observation, attempt: Attempt) -> str:
    """Return the name that the table of an insert has at the end, as after a swap."""
    name = attempt.table
    for statement in clean.history.statements[attempt.statement :]:
        for old, new, is_exchange in statement.renames():
            if name == old:
                name = new
            elif name == new and is_exchange:
                name = old
    return clean.tables.shown(name)


def _blocks_for(clean: Observation, table: str, source: str, block: pa.Table) -> Iterator[pa.Table]:
    """Take a block for `source`, and yield what reaches `table`: that block itself, or the results of views."""
    definitions = clean.tables.definitions
    feeding = upstream(table, definitions)
    if source not in feeding or source not in definitions:
        return
    schema = _schema(next(iter(definitions[source])))
    block = conform(block.select([name for name in block.column_names if name in schema]), schema)
    if clean.is_proxied:
        block = _without_omitted(block, schema)
    if source == table:
        yield block
        return
    database, _, name = source.partition(".")
    for view in views_in(definitions):
        if view.source == source and view.target in feeding and view.target in definitions:
            select, target = to_sql(parse(view.sql)["select"]), _schema(next(iter(definitions[view.target])))
            result = ViewEngine().select(select, (database, name), complete(block, schema), schema.stored, target)
            yield from _blocks_for(clean, table, view.target, result)


def _without_omitted(block: pa.Table, schema: TableSchema) -> pa.Table:
    """A proxy decodes an omitted field as its type's default, where the server computes the column's."""
    omitted = []
    for column in map(schema.column, block.column_names):
        if column.default and all(value.equals(column.type.default) for value in block[column.name]):
            omitted.append(column.name)
    return block.drop_columns(omitted)


def _schema(table: Definition) -> TableSchema:
    return TableSchema.from_definitions(columns_of(parse(table.sql)))


def _keys_and_versions(block: pa.Table, table: Definition) -> pa.Table:
    """Compute the partition, sorting key and version of each row. A default such as now() is equal for all."""
    tree, schema = parse(table.sql), _schema(table)
    storage = next(node for node in walk(tree) if node["type"] == "Storage")  # a view has that of its inner table
    declared = table_definition({**tree, "storage": storage}, "", "")
    assert isinstance(declared, CreateTable)
    expressions = (
        *compile_partition_key(declared.partition_by, schema, True, True).expressions,
        *compile_key(declared.order_by, schema, allow_nullable_key=True).expressions,
    )
    version = declared.merging_columns[:1]
    needed = {*version, *(name for expression in expressions for name in expression.columns)}
    block = with_columns(block, schema, tuple(sorted(needed)))
    values = [*(expression.evaluate(block) for expression in expressions), *map(block.column, version)]
    values.append(pa.nulls(block.num_rows))  # ORDER BY tuple() has no column
    return pa.table(values, names=list(map(str, range(len(values)))))


def _rows(attempt: Attempt, block: pa.Table) -> Iterator[tuple[str, ...]]:
    """Yield the rows of a block in order, in the form in which those of inserts are compared."""
    return zip(*replace(attempt, block=block).values.values(), strict=True)
