"""Have the mirror hold what a query reads, for as long as the query runs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial

from clickhouse_sim.sql.query.mirror.cache import MIRRORS
from clickhouse_sim.sql.query.mirror.part_folders import DefinitionRefused
from clickhouse_sim.sql.query.mirror.usage import rows_for_limit
from clickhouse_sim.sql.query.planning.placement import Use
from clickhouse_sim.sql.query.planning.plan import Plan
from clickhouse_sim.sql.query.sources.sources import ClusterSource, Source
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import select_settings
from clickhouse_sim.sql.text.references import TableName, references
from replica.api.errors import ClickHouseError, NoSuchDataPart
from replica.definition.sql_engine.configuration import WITH_TABLES
from replica.definition.sql_engine.port import Connection
from replica.definition.sql_engine.rows import assignments
from replica.definition.sql_engine.syntax import (
    Node,
    copied,
    to_sql,
)
from replica.protocol.quoting import backquote

TOTALS_MARK = " /* totals */"
"""Ends the SQL if the result may have totals, which can come from a view."""


@contextmanager
def staged(
    tree: Node,
    context: Context,
    source: Source,
    cancellation: Cancellation,
    looked_up: Sequence[tuple[str, str]] = (),
    *,
    keeps_blocks: bool = False,
    output: Mapping[str, str] | None = None,
) -> Iterator[tuple[Connection, str]]:
    """Yield a session that holds the query's tables, and the SQL to run on it. Raises ClickHouseError.

    With `keeps_blocks`, parts are cut into the same blocks whatever other queries have loaded. The session also has
    the `output` settings.
    """
    settings = select_settings(context.effective_settings)
    if isinstance(source, ClusterSource) and (rows := rows_for_limit(tree, settings)):
        source = replace(source, enough_rows={each.name: rows for each in references(tree, context.database)})
    with ExitStack() as stack:
        lane = stack.enter_context(MIRRORS.lane())
        failed: list[str] | None = None
        refused: set[str] = set()
        while True:
            plan = Plan(context, source, lane, refused, partial(staged, cancellation=cancellation))
            try:
                sql = to_sql(plan.query(copied(tree)))
                if plan.has_totals:
                    sql += TOTALS_MARK
                for name in looked_up:
                    plan.placement.place_looked_up("dictGet", TableName(*name), Use({}))
                plan.placement.add_demands(is_transparent=plan.is_transparent, keeps_blocks=keeps_blocks)
                engine = stack.enter_context(MIRRORS.holding(plan.objects, cancellation.check))
                break
            except DefinitionRefused as refusal:
                refused.add(refusal.definition)
            except ClickHouseError as error:
                # Since they were listed, parts may have been merged or dropped, and columns altered.
                keys = [each.key for each in plan.objects.values() if each.parts]
                if not (isinstance(error, NoSuchDataPart) and keys != failed) and not plan.placement.is_outdated():
                    raise
                failed = keys
                cancellation.check()
        # One thread keeps the rows of a table in the order of their parts.
        settings = {"max_threads": "1", **settings} if plan.reads_tables else settings
        preamble = []
        if plan.objects:
            preamble.append(WITH_TABLES)
        if context.database != "default":
            preamble.append(f"USE {backquote(context.database)}")
        if settings := {**settings, **(output or {})}:
            preamble.append(f"SET {assignments(settings)}")
        yield stack.enter_context(cancellation.connect(engine, "; ".join(preamble))), sql
