"""Apply faults in a proxy: change what the program receives, and whether and when the server gets a request."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from clickhouse_sim.faults.catalog import Effect, Fault
from clickhouse_sim.verify.backends.proxy.ownership.ledger import Ledger
from clickhouse_sim.verify.backends.proxy.protocols.request import Request
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.injection.firing import Firing
from replica.api.errors import QueryWithSameIdIsAlreadyRunning, SessionIsLocked, UnknownStatusOfInsert
from replica.protocol.topology import Topology


@dataclass(slots=True)
class Replicas:
    """See `Balancer`."""

    running: Mapping[str, Ledger]
    primary: str
    topology: Topology


class ProxyFaults(Firing):
    _balancer: Replicas

    async def meet_late_requests(self, statement: Statement, request: Request) -> None:
        """Let a new statement meet the late requests as if its server were running them.

        The server does not have them yet, so the proxy refuses their query ids and sessions itself. It executes one
        before a statement that would find it.
        """
        facts = statement.facts
        if facts.lists_queries or (facts.kills and not facts.kills_without_waiting):
            await self.requests.complete_running(statement)
        await self.requests.execute_released()
        for held in map(self.clients.__getitem__, self.requests.on_server(statement.replica)):
            assert isinstance(held, Request)
            if held.session is request.session:
                raise SessionIsLocked("Session is locked by a concurrent client")
            if request.query_id and held.query_id == request.query_id:
                if not request.context.is_on("replace_running_query"):
                    raise QueryWithSameIdIsAlreadyRunning(f"Query with id = {request.query_id} is already running")
                held.is_replaced = True
                await self.requests.complete_running(statement)
                break

    async def _fire(self, fault: Fault, server: str, table: str) -> None:
        if fault.effect is Effect.LOSE_SESSION:
            raise UnknownStatusOfInsert(f"Unknown status, client must retry (injected fault {fault.name})")
        raise fault.raised(table)

    async def _tables(self, server: str) -> Sequence[Mapping[str, str]]:
        tables = self._balancer.running[server].tables.values()
        return [{"database": t.name.database, "name": t.name.table, "engine": t.engine} for t in tables]
