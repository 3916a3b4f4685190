"""Find the servers of a cluster, and query them through the one whose address is known.

Only that server gets the user's credentials. It connects to the others as its `remote_servers` says, as for any
Distributed table. ClickHouse: TableFunctionRemote.cpp and Cluster.cpp (`ReplicasAsShardsTag`).
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from clickhouse_sim.inspector.errors import InvalidSource
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport
from clickhouse_sim.inspector.sources.sql.queries import (
    ACCESS_DENIED,
    READONLY,
    UNKNOWN_FUNCTION,
    Connection,
    NoResponse,
    QueryFailed,
    Settings,
)
from coordinator.primitives.addresses import join_address
from replica.protocol.quoting import string_literal

# The config.xml of releases before 23 has these examples, with members that do not exist.
_EXAMPLE_CLUSTERS = (
    "test_unavailable_shard",
    "test_shard_localhost_secure",
    "test_cluster_two_shards",
    "test_cluster_two_shards_internal_replication",
    "test_cluster_one_shard_three_replicas_localhost",
    "parallel_replicas",
)
_SKIP_UNAVAILABLE = {"skip_unavailable_shards": 1, "connections_with_failover_max_tries": 1}
_HINTS = {
    ACCESS_DENIED: "Grant the user REMOTE ON *.*, or give --clickhouse for each server.",
    READONLY: "Give the user readonly = 2 instead of 1, or give --clickhouse for each server.",
}
# These system tables wait for each table that a query selects by this column, and fail if one did not load.
_WAITING_FOR_TABLES = {
    **dict.fromkeys(("replicas", "replication_queue", "mutations", "distribution_queue"), "`table`"),
    **dict.fromkeys(("parts", "parts_columns", "detached_parts"), "`table`"),
    "tables": "name",
}


class _Member(NamedTuple):
    """An entry of system.clusters."""

    host: str
    port: int

    @property
    def is_loopback(self) -> bool:
        return self.host in ("localhost", "::1") or self.host.startswith("127.")

    @property
    def address(self) -> str:
        return join_address(self.host, self.port)


@dataclass(frozen=True, slots=True)
class SingleRoute:
    """One server. Without an `address` for remote(), it is that of the connection."""

    connection: Connection
    name: str
    address: str = ""

    @property
    def names(self) -> list[str]:
        return [self.name]

    def select(self, columns: str, table: str, clauses: str = "") -> dict[str, list[Row]]:
        """Return the rows of a system table by server. Raises QueryFailed."""
        source = f"remote({string_literal(self.address)}, system.{table})" if self.address else f"system.{table}"
        rows = self.connection.query(f"SELECT {columns} FROM {source}{clauses}")
        if not self.address and len(self.connection.responders) > 1:
            raise NoResponse(
                "several servers answer at this address, and their rows cannot be distinguished. Give it as the only "
                "--clickhouse, with a cluster that has them all and the grant REMOTE, or give the URL of each"
            )
        return {self.name: rows}

    def interrupted(self) -> list[str]:
        return []

    def without(self, names: Collection[str]) -> SingleRoute | None:
        """Return None, because its only server is the one that has failed."""
        return None


@dataclass(frozen=True, slots=True)
class ClusterRoute:
    """The servers of one cluster. Each is known by its position there, and has a row of `_roll_call` in `present`.

    `servers` has the names of those whose rows are wanted. Another route may read the rest. With `spares_others`,
    the rest select none of their tables, so that one which failed to load does not fail the query.
    """

    connection: Connection
    cluster: str
    present: dict[int, Row]
    settings: Settings
    servers: dict[int, str] = field(default_factory=dict)
    spares_others: bool = False

    @property
    def names(self) -> list[str]:
        return list(self.servers.values())

    def select(self, columns: str, table: str, clauses: str = "") -> dict[str, list[Row]]:
        """Return the rows of a system table by server. Raises QueryFailed."""
        found: dict[str, list[Row]] = {name: [] for name in self.names}
        settings = dict(self.settings)
        if self.spares_others and table in _WAITING_FOR_TABLES:
            # A server still opens all its tables for a condition that is constantly false.
            wanted = " OR ".join(f"_shard_num = {position}" for position in self.servers)
            rest = clauses.replace(" WHERE ", " AND ", 1)
            clauses = f" WHERE ({_WAITING_FOR_TABLES[table]} IN ('') OR {wanted}){rest}"
            settings["prefer_localhost_replica"] = 0  # a local query does not take _shard_num for a constant
        for row in self.connection.query(_on_all(self.cluster, columns, table) + clauses, settings):
            position = int(row["server_position"])
            if position in self.servers:
                if row["server_host"] != self.present[position]["server_host"]:
                    raise NoResponse(f"the servers at this address define the cluster {self.cluster} differently")
                found[self.servers[position]].append(row)
        return found

    def interrupted(self) -> list[str]:
        """Return the servers that may have been skipped since the roll call, so that their tables seemed empty."""
        if not self.settings:
            return []
        now = _roll_call(self.connection, self.cluster, self.settings)
        return [
            name
            for position, name in self.servers.items()
            if position not in now or int(now[position]["seconds_up"]) < int(self.present[position]["seconds_up"])
        ]

    def without(self, names: Collection[str]) -> ClusterRoute | None:
        """Return a route to the other servers, if there are any, after a table has failed to load."""
        servers = {position: name for position, name in self.servers.items() if name not in names}
        if not servers or self.spares_others:
            return None
        return replace(self, servers=servers, spares_others=True)


Route = SingleRoute | ClusterRoute


def find_routes(connection: Connection, wanted: Sequence[str] = ()) -> tuple[list[Route], list[ServerReport]]:
    """Return one route to each server that responds, and a report with an error for each other one.

    `wanted` names clusters. Raises InvalidSource if one does not exist, and QueryFailed if the connection's own
    server cannot be queried.
    """
    try:
        columns = "cluster, host_name, port, is_local"
        rows = connection.query(f"SELECT {columns} FROM system.clusters ORDER BY cluster, shard_num, replica_num")
    except QueryFailed as error:
        if error.code != ACCESS_DENIED:
            raise
        return [SingleRoute(connection, connection.name)], []
    clusters = _chosen_clusters(rows, wanted)
    search = _Search(connection, clusters, {_member(row) for row in rows if int(row["is_local"])})
    for cluster, members in sorted(clusters.items(), key=lambda item: -len(item[1])):
        search.add_cluster(cluster, members)
    return search.result()


def _chosen_clusters(rows: list[Row], wanted: Sequence[str]) -> dict[str, list[_Member]]:
    """Return the members of the wanted clusters, or else of those that have this server and another one.

    If there is no such cluster, the server may fail to recognize its own name, so all are returned.
    """
    clusters: dict[str, list[_Member]] = defaultdict(list)
    for row in rows:
        if _member(row) not in clusters[row["cluster"]]:
            clusters[row["cluster"]].append(_member(row))
    for name in wanted:
        if name not in clusters:
            known = ", ".join(clusters) or "none"
            raise InvalidSource(f"--cluster: system.clusters has no {name!r}. It has: {known}.")
    if wanted:
        return {name: clusters[name] for name in wanted}
    own = {row["cluster"] for row in rows if int(row["is_local"])}
    useful = {}
    for name, members in clusters.items():
        is_example = name in _EXAMPLE_CLUSTERS and all(member.is_loopback for member in members)
        is_only_itself = name in own and len(members) == 1
        if not (is_example or is_only_itself):
            useful[name] = members
    return {name: members for name, members in useful.items() if name in own} or useful


class _Search:
    """`local` are the members that the connection's server takes for itself."""

    def __init__(self, connection: Connection, clusters: dict[str, list[_Member]], local: set[_Member]) -> None:
        self._connection = connection
        self._local = local
        self._names = _names({member for members in clusters.values() for member in members})
        self._routes: list[Route] = []
        self._reached: set[_Member] = set()
        self._identities: set[tuple[str, int]] = set()  # hostName() and tcpPort() of the servers that have a route
        self._errors: dict[_Member, str] = {}
        self._is_old_release = False

    def add_cluster(self, cluster: str, members: list[_Member]) -> None:
        if all(member in self._reached or member in self._errors for member in members):
            return
        try:
            self._add_route(self._open(cluster), members)
        except NoResponse:
            raise
        except QueryFailed as error:
            if error.code == UNKNOWN_FUNCTION:
                self._is_old_release = True
                self._add_one_by_one(members)
            else:
                own = self._local.intersection(members)  # old ClickHouse takes all ports of its machine for local
                for member in set(members) - own if len(own) == 1 else members:
                    self._fail(member, error)

    def _open(self, cluster: str) -> ClusterRoute:
        """Skip unavailable servers only if there are any, because a skipped server looks like an empty one."""
        try:
            return ClusterRoute(self._connection, cluster, _roll_call(self._connection, cluster, {}), {})
        except QueryFailed as error:
            if isinstance(error, NoResponse) or error.code in (UNKNOWN_FUNCTION, ACCESS_DENIED):
                raise
        present = _roll_call(self._connection, cluster, _SKIP_UNAVAILABLE)
        return ClusterRoute(self._connection, cluster, present, _SKIP_UNAVAILABLE)

    def _add_route(self, route: ClusterRoute, members: list[_Member]) -> None:
        earlier = set(self._identities)  # another cluster can have the same server under another name
        for position, member in enumerate(members, 1):
            if row := route.present.get(position):
                identity = row["server_host"], int(row["server_port"])
                if member not in self._reached and identity not in earlier:
                    route.servers[position] = self._names[member]
                self._reached.add(member)
                self._identities.add(identity)
            else:
                self._errors[member] = (
                    f"it is {member.address} in the cluster {route.cluster}, and {self._connection.name} cannot "
                    "connect to it."
                )
        if route.servers:
            self._routes.append(route)

    def _add_one_by_one(self, members: list[_Member]) -> None:
        """Old ClickHouse releases have only remote(), which connects as the user `default` without a password."""
        for member in members:
            if member in self._reached or member in self._errors:
                continue
            route = SingleRoute(self._connection, self._names[member], member.address)
            try:
                host = route.select("hostName() AS host", "one")[route.name][0]["host"]
            except QueryFailed as error:
                self._fail(member, error)
                continue
            self._reached.add(member)
            if (host, member.port) not in self._identities:
                self._identities.add((host, member.port))
                self._routes.append(route)

    def _fail(self, member: _Member, error: QueryFailed) -> None:
        hint = _HINTS.get(error.code or 0, "If it runs, give --clickhouse for each server.")
        self._errors[member] = f"{self._connection.name} reports: {str(error).rstrip('.')}. {hint}"

    def result(self) -> tuple[list[Route], list[ServerReport]]:
        if not self._has_own_server():
            self._routes.append(SingleRoute(self._connection, self._connection.name))
        unreached = [member for member in sorted(self._errors) if member not in self._reached]
        return self._routes, [ServerReport(self._names[member], error=self._errors[member]) for member in unreached]

    def _has_own_server(self) -> bool:
        """Whether a route leads to the connection's server, which need not be in any cluster."""
        if not self._reached or self._reached & self._local:
            return bool(self._reached)
        if self._is_old_release:  # it has no tcpPort()
            host = self._connection.query("SELECT hostName() AS host")[0]["host"]
            return any(host == known for known, _ in self._identities)
        row = self._connection.query("SELECT hostName() AS host, tcpPort() AS port")[0]
        return (row["host"], int(row["port"])) in self._identities


def _roll_call(connection: Connection, cluster: str, settings: Settings) -> dict[int, Row]:
    select = _on_all(cluster, "tcpPort() AS server_port, uptime() AS seconds_up", "one")
    return {int(row["server_position"]): row for row in connection.query(select, settings)}


def _on_all(cluster: str, columns: str, table: str) -> str:
    """clusterAllReplicas makes each distinct member a shard, and numbers them in the order of system.clusters."""
    server = "_shard_num AS server_position, hostName() AS server_host"
    return f"SELECT {columns}, {server} FROM clusterAllReplicas({string_literal(cluster)}, system.{table})"


def _member(row: Row) -> _Member:
    return _Member(row["host_name"], int(row["port"]))


def _names(members: set[_Member]) -> dict[_Member, str]:
    """Call a server by its host name, unless that is ambiguous."""
    counts = Counter(member.host for member in members)
    return {
        member: member.host if counts[member.host] == 1 and not member.is_loopback else f"tcp://{member.address}"
        for member in members
    }
