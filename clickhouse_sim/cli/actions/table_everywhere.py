"""Give every running replica the table of `chsim insert --create`."""

from __future__ import annotations

import io
import re
import uuid
from dataclasses import replace

from clickhouse_sim.cli.actions.servers import adopt_configuration
from clickhouse_sim.cli.actions.writable import explaining_coordinator_outage
from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.sql.servers import Member, Servers
from clickhouse_sim.sql.session.context import Context, cli_profile
from clickhouse_sim.sql.statements.create.inferred_table import InferredTable, unused_path, usual_path
from replica.api.commands import CreateTable, DescribeDatabase, ListTables, ShowCreateTable
from replica.api.errors import ClickHouseError, UnknownTable
from replica.definition.metadata.clauses import qualified


class _NoListings(Renderer):
    """Discards the result of CREATE TABLE, so that stdout has only the insert's records."""

    def listing(self, listing: Listing) -> None:
        pass


def create_everywhere(table: InferredTable, cluster: Cluster, servers: Servers) -> None:
    """Print the CREATE statement and run it. Raises ClusterError and ClickHouseError."""
    profile = cli_profile(adopt_configuration(cluster.folder))
    with servers.connect(servers.local()) as server:
        server.execute(ShowCreateTable(table.database, ""))  # raises UnknownDatabase
        is_replicated_database = bool(server.execute(DescribeDatabase(table.database)))
    path = None
    if not (is_replicated_database or profile.configured.is_cloud):  # these choose the path themselves
        usual = usual_path(table.database, table.name, servers)
        with explaining_coordinator_outage(cluster):
            path = unused_path(usual, servers)
        if path != usual:
            narrate(f"Another table uses {usual}, so this one gets {path}.")
    statement = table.statement(profile.of_user.database, path)
    narrate(statement)
    if path is None or profile.of_user.settings:  # the settings may forbid or change the statement
        from clickhouse_sim.cli.actions.sql import SqlClient  # slow to import

        SqlClient(cluster.folder.root, None, _NoListings("jsonl"), io.BytesIO).run(statement)
        return
    members = servers.members()
    running = [each for each in members if each.address]
    _create_on(running, replace(table.definition(path), uuid=str(uuid.uuid4())), cluster, servers)
    for member in members:
        if not member.address:
            narrate(
                f"{table.name} was not created on {member.name}, which is not running. Start or resume it, then "
                "repeat this command."
            )


def use_existing_table(database: str, name: str, cluster: Cluster, servers: Servers) -> bool:
    """Return whether the table exists, and report it if so. Complete a creation that reached only some replicas.

    Raises UnknownTable if only other replicas have the table, and it is not one of --create.
    """
    running = [each for each in servers.members() if each.address]
    present = [each for each in running if _has_table(each, database, name, servers)]
    if not present:
        return False
    table, first = qualified(database, name), present[0].name
    missing = [each for each in running if each not in present]
    names = ", ".join(each.name for each in missing)
    if missing and (definition := _own_definition(present[0], database, name, servers)):
        narrate(f"Table {table} exists on {first}; creating it on {names}.")
        _create_on(missing, replace(definition, if_not_exists=True), cluster, servers)
        return True
    if missing:
        problem = (
            f"Table {table} exists on {first}, but not on {names}. To add it, run its CREATE "
            f"statement with `chsim sql --replica {missing[0].name}`; SHOW CREATE TABLE on {first} prints it."
        )
        if servers.local() in missing:
            raise UnknownTable(f"{problem} Or insert with `--replica {first}`.")
        narrate(problem)
    narrate(f"Table {table} already exists; inserting into it.")
    return True


def _has_table(member: Member, database: str, name: str, servers: Servers) -> bool:
    with servers.connect(member) as server:
        return any((row["database"], row["name"]) == (database, name) for row in server.execute(ListTables()))


def _own_definition(member: Member, database: str, name: str, servers: Servers) -> CreateTable | None:
    """Return the table's definition if it has the path that --create gives, which any replica can join."""
    from clickhouse_sim.sql.statements.parse import parse_script  # slow to import

    with servers.connect(member) as server:
        if server.execute(DescribeDatabase(database)):  # a Replicated database spreads its tables itself
            return None
        [row] = server.execute(ShowCreateTable(database, name))
    [definition] = parse_script(row["statement"], Context())[0].steps
    if not isinstance(definition, CreateTable) or definition.replica_name != "{replica}":
        return None
    own_path = re.escape(usual_path(database, name, servers)) + r"(_\d+)?"
    return definition if re.fullmatch(own_path, definition.zookeeper_path) else None


def _create_on(members: list[Member], definition: CreateTable, cluster: Cluster, servers: Servers) -> None:
    for member in members:
        try:
            with explaining_coordinator_outage(cluster), servers.connect(member) as server:
                server.execute(definition)
        except ClickHouseError as error:
            if member is members[0]:
                raise
            raise ClusterError(
                f"{definition.table} was not created on {member.name}: {error.message}\n"
                "Repeat this command to create it on the remaining replicas."
            ) from None
