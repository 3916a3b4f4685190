"""Run a script straight through the dispatcher, as the setup of a cluster. No query log or fault point sees it."""

from __future__ import annotations

import io
from collections.abc import Callable, Container, Sequence
from contextlib import closing
from dataclasses import replace
from typing import Any

from clickhouse_sim.sql.execute.dispatch import Dispatcher
from clickhouse_sim.sql.execute.progress import Summary
from clickhouse_sim.sql.execute.request import run_insert
from clickhouse_sim.sql.execute.results import ExecutedOnCluster, PendingInsert
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.servers import Servers
from clickhouse_sim.sql.session.context import Profile
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.statements.create.functions import stored_functions
from clickhouse_sim.sql.statements.parse import Parsed, parse_script


def run_script(
    text: str, servers: Callable[[], Servers], profile: Profile, *, pinned: bool = False, omitted: Container[int] = ()
) -> list[tuple[Any, ...]]:
    """Run statements in one session, and return the rows of the last query. `servers` routes each statement."""
    session = Session(profile)
    return run_parsed(parsed_script(text, session, servers, omitted), session, servers, pinned=pinned)


def parsed_script(
    text: str, session: Session, servers: Callable[[], Servers], omitted: Container[int] = ()
) -> list[Parsed]:
    """As `parse_script`, with the SQL functions that the servers have."""
    return parse_script(text, replace(session.context, functions=lambda: stored_functions(servers())), omitted)


def run_parsed(
    script: Sequence[Parsed], session: Session, servers: Callable[[], Servers], *, pinned: bool = False
) -> list[tuple[Any, ...]]:
    rows = []
    for statement in script:
        dispatcher = Dispatcher(servers(), session, io.BytesIO(), pinned=pinned)
        with closing(dispatcher.execute(statement)) as results:
            for result in results:
                if isinstance(result, QueryResult):
                    rows = list(result.answer().rows)
                elif isinstance(result, PendingInsert):
                    run_insert(result, Summary(), dispatcher.cancellation)
                elif isinstance(result, ExecutedOnCluster):
                    result.check()
    return rows
