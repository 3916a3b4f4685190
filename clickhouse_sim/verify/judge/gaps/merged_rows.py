"""Find different rows of which a ReplacingMergeTree keeps only one, even without a fault.

Every run loses them alike, so no comparison shows that. An upsert replaces rows on purpose: by a later insert, or by
a higher version. Among the rows of one insert with equal versions, only their order decides, which suggests a key
that lacks a column (ClickHouse: ReplacingSortedAlgorithm.cpp).
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from dataclasses import replace

import pyarrow as pa

from clickhouse_sim.sql.query.view_select import ViewEngine
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.tables import Definition
from clickhouse_sim.verify.judge.tables.live_tables import upstream, views_in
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
_REMEDY = (
    "Let its ORDER BY identify each row, or give each update a higher version. If they are meant to merge, state the "
    "rest with --expect."
)


class _Unseen(Exception):
    """A proxy has not decoded the rows, as those of an INSERT SELECT."""


def merged_rows(clean: Observation, judged: Set[str]) -> list[Cause]:
    """Return at most one gap for each table that is not yet `judged`, nor described by `--expect` or `--assert`."""
    return [gap for table, gap in _merged_in_inserts(clean) if table not in judged]


def _merged_in_inserts(clean: Observation) -> Iterator[tuple[str, Cause]]:
    """Yield a gap for each table that gets different rows with one key and version from a single insert."""
    definitions = clean.tables.definitions
    for table in sorted(clean.tables.contents.keys() & definitions.keys() - clean.stated.tables):
        definition = next(iter(definitions[table]))
        if MergingMode.REPLACING not in definition.engine:
            continue
        unseen = None
        for attempt in clean.attempts:
            try:
                blocks = _blocks_for(clean, attempt, table)
                tied = max((_tied_rows(attempt, block, definition) for block in blocks), default=0)
            except (_Unseen, ClickHouseError):
                unseen = unseen or attempt
                continue
            if tied > 1:
                why = (
                    f"Insert {attempt.number} gives {table} {tied:,} different rows with the same key, and no "
                    "version tells them apart. It keeps only one of them, even without a fault."
                )
                yield table, Cause(_GAP, why, _REMEDY)
                break
        else:
            if unseen:
                yield table, _unchecked(clean, unseen, table)


def _unchecked(clean: Observation, attempt: Attempt, table: str) -> Cause:
    why = (
        f"verify cannot compute the keys of the rows that insert {attempt.number} gives {table}. Whether that "
        "ReplacingMergeTree merges different rows was not checked."
    )
    if clean.is_proxied:
        return Cause("needs-model", why, "Verify it without --against too. If that passes, accept this gap.")
    return Cause(_GAP, why, "State its rows with --expect.")


def _tied_rows(attempt: Attempt, block: pa.Table, table: Definition) -> int:
    """Return the most different rows that the block has for one key and version. Raises ClickHouseError."""
    versions: dict[tuple[str, ...], set[tuple[str, ...]]] = {}
    keys = _rows(attempt, _keys_and_versions(block, table))
    for key, row in zip(keys, _rows(attempt, block), strict=True):
        versions.setdefault(key, set()).add(row)
    return max(map(len, versions.values()), default=0)


def _blocks_for(clean: Observation, attempt: Attempt, table: str) -> Iterator[pa.Table]:
    """Yield the blocks that an insert gives the table. Raises _Unseen and ClickHouseError.

    The model records them. A proxy sees only the insert, so its views are run again here.
    """
    entrance = _final_name(clean, attempt, attempt.table)
    if entrance == table or clean.is_proxied:
        yield from _computed_blocks(clean, table, entrance, None if attempt.is_opaque else attempt.block)
        return
    for name, block in attempt.passed_on:
        if _final_name(clean, attempt, name) == table:
            yield from _computed_blocks(clean, table, table, block)


def _final_name(clean: Observation, attempt: Attempt, name: str) -> str:
    """Return the name that a table of an insert has at the end, as after a swap."""
    for statement in clean.history.statements[attempt.statement :]:
        for old, new, is_exchange in statement.renames():
            if name == old:
                name = new
            elif name == new and is_exchange:
                name = old
    return clean.tables.shown(name)


def _computed_blocks(clean: Observation, table: str, source: str, block: pa.Table | None) -> Iterator[pa.Table]:
    """Take a block for `source`, and yield what reaches `table`: that block itself, or the results of views.

    Raises _Unseen if an undecoded block would reach it, and ClickHouseError for a view that reads another table.
    """
    definitions, shown = clean.tables.definitions, clean.tables.shown
    feeding = upstream(table, definitions, shown)
    if source not in feeding or source not in definitions:
        return
    if block is None:
        raise _Unseen
    if not block.num_rows:
        return
    schema = _schema(next(iter(definitions[source])))
    block = conform(block.select([name for name in block.column_names if name in schema]), schema)
    if clean.is_proxied:
        block = _without_omitted(block, schema)
    if source == table:
        yield block
        return
    for view in views_in(definitions):
        target = shown(view.target)
        if shown(view.source) == source and target in feeding and target in definitions:
            database, _, name = view.source.partition(".")
            select, columns = to_sql(parse(view.sql)["select"]), _schema(next(iter(definitions[target])))
            result = ViewEngine().select(select, (database, name), complete(block, schema), schema.stored, columns)
            yield from _computed_blocks(clean, table, target, result)


def _without_omitted(block: pa.Table, schema: TableSchema) -> pa.Table:
    """Remove the columns that the insert seems to have omitted, so that their defaults are computed.

    A proxy decodes an omitted field as its type's default, where the server computes the column's.
    """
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
    engine = {**storage["engine"], "name": storage["engine"]["name"].replace("Shared", "Replicated")}  # in Cloud
    declared = table_definition({**tree, "storage": {**storage, "engine": engine}}, "", "")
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
