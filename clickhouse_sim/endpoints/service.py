"""What a server gives to each of its endpoints."""

from __future__ import annotations

from dataclasses import dataclass

from clickhouse_sim.access.credentials import Credentials
from clickhouse_sim.endpoints.running_queries import RunningQueries
from clickhouse_sim.endpoints.servers import OnLoop
from clickhouse_sim.sql.servers import Servers


@dataclass(frozen=True, slots=True)
class Service:
    servers: Servers
    credentials: Credentials
    queries: RunningQueries
    on_loop: OnLoop
