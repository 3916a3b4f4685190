"""Give a repeated INSERT … SELECT another block id wherever ClickHouse may. Runs on the cluster's event loop.

The id has the number of the SELECT's last chunk. The model reads a few parts with one thread, so it counts the same
chunks every time, unless `_merge_parts` has changed them. The rules are measured on ClickHouse 26.11, and listed in
docs/concepts/inserts.md.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto

import pyarrow as pa

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.backends.model.trial import Trial
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.statements import History, Statement
from clickhouse_sim.verify.statements.description import tables_in
from replica.api.commands import Action, OptimizeTable, RowSource
from replica.api.errors import ClickHouseError
from replica.dedup.chunk_number import chunk_number, with_chunk_number
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.sql_engine.functions import built_in_functions
from replica.definition.sql_engine.syntax import Node, children, name_parts, parse, walk
from replica.protocol.quoting import backquote_if_needed


class _Cause(Enum):
    """What can change the number of chunks while the rows stay the same."""

    NOTHING = auto()
    PARTS = auto()
    THREADS = auto()


def renumbered(trial: Trial, attempt: Attempt) -> pa.Table:
    """Return the attempt's block, with an unused chunk number if ClickHouse may not recognize it as a retry."""
    history, block = trial.history, attempt.block
    if not (history.hits and attempt.statement) or attempt.options.distributed_depth:
        return block
    if attempt.options.row_source is RowSource.DATA:
        return block
    statement = history.statement_of(attempt)
    earlier = [each for each in history.attempts if _is_repeated_by(history, each, attempt)]
    used = {chunk_number(each.block) or 0 for each in earlier}
    if (chunk_number(block) or 0) not in used:
        return block
    tables = (table for host in trial.replicas.running.values() for table in host.server.stored_tables())
    sources = [table for table in tables if table.full_name in statement.reads]
    cause = _cause_of_other_chunks(statement, [table.structure for table in sources], block.num_rows)
    may_differ = cause is _Cause.THREADS
    if cause is _Cause.PARTS and any(hit.injection.fault.effect is Effect.MERGE_SOURCE for hit in history.hits):
        # The merge has not changed the count, but a table that the test supplied has more parts in production.
        merging = {table.full_name for table in sources if not table.blockers.is_stopped(Action.MERGES)}
        may_differ = bool(merging - _arranged_tables(history.statements[: earlier[0].statement - 1]))
    return with_chunk_number(block, b"%d" % (max(used) + 1)) if may_differ else block


def _is_repeated_by(history: History, first: Attempt, retry: Attempt) -> bool:
    if first.statement >= retry.statement or (first.table, first.token) != (retry.table, retry.token):
        return False
    return history.statement_of(first).sql == history.statement_of(retry).sql or first.block.equals(retry.block)


def _arranged_tables(statements: Sequence[Statement]) -> set[str]:
    """Return the tables whose parts these statements have written or merged."""
    written = {table for sent in statements for attempt in sent.attempts for table, _ in attempt.parts()}
    commands = (command for sent in statements for command in sent.commands)
    return written | {f"{each.database}.{each.table}" for each in commands if isinstance(each, OptimizeTable)}


def _cause_of_other_chunks(copy: Statement, sources: Sequence[TableStructure], rows: int) -> _Cause:
    """Return what can give this INSERT … SELECT another number of chunks, and so another block id, in a retry."""
    if not sources:
        return _Cause.NOTHING
    has_one_thread = copy.facts.settings.get("max_threads") == "1"
    try:
        selects = children(parse(copy.sql).get("select", {}), "list_of_selects")
    except ClickHouseError:  # data follows it
        selects = []
    if len(selects) != 1:
        return _Cause.PARTS
    [select] = selects
    if not tables_in(select.get("tables", {}), ""):  # it reads tables only in expressions
        return _Cause.NOTHING
    if "group_by" in select or select.get("group_by_all"):
        is_one_stream = has_one_thread or not any(table.partition_key.key for table in sources)
        return _Cause.NOTHING if is_one_stream else _Cause.THREADS
    if rows == 1 and _aggregates(select):
        return _Cause.NOTHING
    if "order_by" not in select:
        return _Cause.PARTS
    column = _first_sorted_column(select, sources[0])
    keys = [table.sorting_key.expressions for table in sources]
    if all(key and key[0].text == backquote_if_needed(column) for key in keys):
        return _Cause.PARTS  # it reads them in order, and passes their chunks on
    if not has_one_thread:
        return _Cause.THREADS
    columns = {each.name for table in sources for each in table.schema.columns}
    is_sorted_again = column in columns.difference(*(each.columns for key in keys for each in key))
    return _Cause.NOTHING if is_sorted_again else _Cause.PARTS


def _aggregates(select: Node) -> bool:
    """Return True if the SELECT calls an aggregate function.

    Any function that is not a scalar one counts, because one with a combinator, such as sumState, is not listed.
    """
    nodes = list(walk(select["select"]))
    if any(node["type"] == "Subquery" or node.get("is_window_function") for node in nodes):
        return False
    scalar = {function.name.lower() for function in built_in_functions() if not function.is_aggregate}
    return any(node["type"] == "Function" and node["name"].lower() not in scalar for node in nodes)


def _first_sorted_column(select: Node, source: TableStructure) -> str:
    """Return an empty string if the ORDER BY begins with anything but a column."""
    if select.get("order_by_all"):
        first = children(select, "select")[0]
    else:
        first = children(select, "order_by")[0]["expression"]
    if first["type"] == "Asterisk":
        return source.schema.columns[0].name
    return name_parts(first)[-1] if first["type"] == "Identifier" else ""
