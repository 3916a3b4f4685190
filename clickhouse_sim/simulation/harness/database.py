"""Servers that can be replicas of the Replicated database `d`."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from clickhouse_sim.simulation.harness.sharded import ShardedCluster
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.sql.query.view_select import ViewEngine
from clickhouse_sim.sql.session.context import CLICKHOUSE, Context
from clickhouse_sim.sql.statements.create.create import DerivedCreate
from clickhouse_sim.sql.statements.parse import parse_script
from coordinator.api import Session
from replica.api.commands import Command, Definition, ReplicateDdl, to_json
from replica.api.errors import SupportIsDisabled
from replica.cluster.database.znodes import DatabaseZnodes
from replica.cluster.ddl_queue.entry import DdlEntry
from replica.cluster.ddl_queue.statements import Compiled, Prepared
from replica.protocol.topology import Topology
from replica.protocol.znodes import sequence_number
from replica.replication.state.replicated import TableState

DATABASE = "d"
ZNODES = DatabaseZnodes("/databases/d", "")


@lru_cache(maxsize=4096)
def command_of(query: str) -> Command:
    """Parse one statement. All servers share the result, since parsing is slow."""
    [parsed] = parse_script(query, Context(DATABASE, profile=CLICKHOUSE))
    [step] = parsed.steps
    command = step.as_declared() if isinstance(step, DerivedCreate) else step
    assert isinstance(command, Command)
    return command


def replicated(query: str, timeout: float = 30.0) -> ReplicateDdl:
    return ReplicateDdl(DATABASE, (to_json(command_of(query)),), query, timeout=timeout)


class DatabaseCluster(ShardedCluster):
    def __init__(self, tape: Tape, topology: Topology, **options: Any) -> None:
        super().__init__(tape, topology, query_engine=ViewEngine(), **options)

    def start(self, name: str) -> None:
        super().start(name)
        self.server(name).ddl_queue.start(_Statements())

    def definitions(self, name: str) -> dict[str, Definition]:
        """Return the database's tables on a server; none while it is down."""
        worker = self.server(name).replicated_databases.get(DATABASE) if name in self.world.running else None
        return worker.local.tables() if worker else {}

    async def why_not_quiet(self, session: Session) -> str | None:
        if len(self.world.service.session_ids()) > len(self.replicas) + 1:
            return "an earlier session of a server has not expired"
        last = max(map(sequence_number, await session.children(ZNODES.log)), default=0)
        for name in self.world.running:
            worker = self.server(name).replicated_databases.get(DATABASE)
            if worker and (not worker.is_active or worker.position < last):
                return f"{name} is at entry {worker.position} of {last}: {worker.error}"
        return await super().why_not_quiet(session)

    def _replicated_tables(self) -> list[tuple[str, TableState]]:
        """A table that recovery has set aside may have lost the replicas that it would fetch from."""
        return [(name, state) for name, state in super()._replicated_tables() if state.database == DATABASE]


class _Statements:
    """See `Statements` and `DatabaseStatements`."""

    async def compile(self, database: str, task: str, entry: DdlEntry) -> Compiled:
        return Compiled([command_of(entry.query)])

    async def prepare(self, task: str, entry: DdlEntry) -> Prepared:
        raise SupportIsDisabled("This simulation has no ON CLUSTER")

    def shown(self, entry: DdlEntry) -> tuple[str, DdlEntry]:
        return "", entry
