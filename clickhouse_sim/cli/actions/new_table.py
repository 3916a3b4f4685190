"""Find the table of `chsim insert --create` on the replicas, or send its CREATE statement."""

from __future__ import annotations

import re
from collections.abc import Callable

from clickhouse_sim.cli.actions.sql import Script
from clickhouse_sim.cli.actions.writable import explaining_coordinator_outage
from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.cli.output.output_formats import JSONL
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.client.script import ScriptRequest
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.sql.servers import has_table
from clickhouse_sim.sql.session.context import Context, Profile
from clickhouse_sim.sql.statements.create.inferred_table import InferredTable, unused_path, usual_path
from replica.api.commands import CreateTable, DescribeDatabase, ShowCreateTable
from replica.api.errors import UnknownTable
from replica.definition.metadata.clauses import qualified

Connect = Callable[[str, str], EndpointClient]
"""Returns an open connection, given the name and address of a replica."""


class _NoListings(Renderer):
    """Discards the result of CREATE TABLE, so that stdout has only the insert's records."""

    def listing(self, listing: Listing) -> None:
        pass


def create_table(
    table: InferredTable, cluster: Cluster, replica: str | None, profile: Profile, connect: Connect
) -> None:
    """Print the CREATE statement, and have a replica run it on all. Raises ClusterError and ClickHouseError."""
    name, address = cluster.chosen_replica(replica)
    server, path = connect(name, address), None
    with explaining_coordinator_outage(cluster):
        server.execute(ShowCreateTable(table.database, ""))  # raises UnknownDatabase
        # A Replicated database and ClickHouse Cloud choose the path themselves.
        if not (server.execute(DescribeDatabase(table.database)) or profile.configured.is_cloud):
            stopped = set(cluster.folder.settings().replica_names) - cluster.living_replicas().keys()
            usual = usual_path(table.database, table.name, _shards(cluster))
            path = unused_path(usual, server, _shards(cluster), stopped)
            if path != usual:
                narrate(f"Another table uses {usual}, so this one gets {path}.")
    statement = table.statement(profile.of_user.database, path)
    narrate(statement)
    Script(cluster, (name, address), _NoListings(JSONL), ScriptRequest()).run(statement)


def use_existing_table(database: str, name: str, cluster: Cluster, replica: str | None, connect: Connect) -> bool:
    """Return whether the table exists, and report it if so. Complete a creation that reached only some replicas.

    Raises UnknownTable if only other replicas have the table, and it is not one of --create.
    """
    chosen, _ = cluster.chosen_replica(replica)
    running = cluster.living_replicas()
    present = [each for each, address in running.items() if has_table(connect(each, address), database, name)]
    if not present:
        return False
    table, first = qualified(database, name), present[0]
    missing = [each for each in running if each not in present]
    if missing:
        if statement := _own_statement(connect(first, running[first]), database, name, cluster):
            narrate(f"Table {table} exists on {first}; creating it on {', '.join(missing)}.")
            for each in missing:
                Script(cluster, (each, running[each]), _NoListings(JSONL), ScriptRequest(pinned=True)).run(statement)
            return True
        problem = (
            f"Table {table} exists on {first}, but not on {', '.join(missing)}. To add it, run its CREATE "
            f"statement with `chsim sql --replica {missing[0]}`; SHOW CREATE TABLE on {first} prints it."
        )
        if chosen in missing:
            raise UnknownTable(f"{problem} Or insert with `--replica {first}`.")
        narrate(problem)
    narrate(f"Table {table} already exists; inserting into it.")
    return True


def _own_statement(server: EndpointClient, database: str, name: str, cluster: Cluster) -> str:
    """Return the table's CREATE statement if it has the path that --create gives, which any replica can join."""
    from clickhouse_sim.sql.statements.parse import parse_script  # slow to import

    if server.execute(DescribeDatabase(database)):  # a Replicated database spreads its tables itself
        return ""
    statement: str = server.execute(ShowCreateTable(database, name))[0]["statement"]
    [definition] = parse_script(statement, Context())[0].steps
    if not isinstance(definition, CreateTable) or definition.replica_name != "{replica}":
        return ""
    own_path = re.escape(usual_path(database, name, _shards(cluster))) + r"(_\d+)?"
    return statement if re.fullmatch(own_path, definition.zookeeper_path) else ""


def _shards(cluster: Cluster) -> set[str]:
    topology = cluster.folder.settings().topology
    return set(map(topology.shard_of, topology.servers))
