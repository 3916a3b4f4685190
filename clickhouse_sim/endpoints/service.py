"""What a server gives to each of its endpoints."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass

from clickhouse_sim.access.credentials import Credentials
from clickhouse_sim.endpoints.running_queries import RunningQueries
from clickhouse_sim.endpoints.servers import OnLoop
from clickhouse_sim.sql.execute.request import StatementObserver
from clickhouse_sim.sql.servers import Servers
from clickhouse_sim.sql.session.context import CLICKHOUSE, Profile
from replica.api.errors import ClickHouseError


@dataclass(frozen=True, eq=False)
class Service:
    servers: Servers
    credentials: Credentials
    queries: RunningQueries
    on_loop: OnLoop
    profile: Profile = CLICKHOUSE
    on_failed_insert: Callable[[ClickHouseError], None] = lambda error: None
    on_abandoned_insert: Callable[[], None] = lambda: None
    observer: Callable[[], AbstractContextManager[StatementObserver]] = lambda: nullcontext(StatementObserver())
    """Entered for each statement, until its last row has been produced."""
