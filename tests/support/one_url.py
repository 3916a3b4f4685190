"""Read a simulated cluster as `chsim check --clickhouse URL` does: with SQL, through one server."""

from __future__ import annotations

import io
import json
import re
from collections.abc import Callable
from contextlib import closing

from clickhouse_sim.inspector.sources.sql.queries import NoResponse, QueryFailed
from clickhouse_sim.inspector.sources.sql.source import SqlSource
from clickhouse_sim.simulation.scenarios.sql import wait
from clickhouse_sim.sql.execute.dispatch import Dispatcher
from clickhouse_sim.sql.servers import Servers
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.statements.parse import parse_script
from replica.api.commands import ListClusters
from replica.api.errors import ClickHouseError, NetworkError
from replica.api.rows import Scan
from replica.protocol.quoting import unescape
from replica.server.system_tables import SYSTEM_TABLES

_STRING = re.compile(r"'((?:[^'\\]|\\.)*)'")
_COLUMN = re.compile(r"`(\w+)`|toString\((\w+)")
_ON_ALL = "FROM clusterAllReplicas('default', "


class SimulatedConnection:
    """Runs each query on the model's SQL engine. `queries` has all that were sent."""

    name = "http://balancer:8123"

    def __init__(self, entry: Callable[[], Servers]) -> None:
        self.responders: set[str] = set()
        self.queries: list[str] = []
        self._entry = entry

    def query(self, select, settings=None):
        self.queries.append(select)
        if settings:
            select += f" SETTINGS {', '.join(f'{name} = {value}' for name, value in settings.items())}"
        session = Session()
        try:
            (parsed,) = parse_script(select, session.context)
            with closing(Dispatcher(self._entry(), session, io.BytesIO(), pinned=True).execute(parsed)) as results:
                text = "".join(output.text for output in next(results).formatted("JSONEachRow"))
        except NetworkError as error:
            raise NoResponse(error.message) from None
        except ClickHouseError as error:
            raise QueryFailed(f"Code: {error.code}. {error.message}") from None
        return [json.loads(line) for line in text.split("\n") if line]


class QuickConnection(SimulatedConnection):
    """Answers the frequent queries from the servers' system tables, without the SQL engine, which takes 20 ms each.

    It ignores conditions other than the paths of system.zookeeper, so it cannot narrow a read to one table.
    """

    def __init__(self, entry: Callable[[], Servers]) -> None:
        super().__init__(entry)
        self._clusters = {}

    def query(self, select, settings=None):
        servers, table = self._entry(), re.search(r"system\.(\w+)", select)
        if table and table[1] == "clusters":
            key = select, bool(settings), str(_cluster_state(servers))
            if key not in self._clusters:
                self._clusters[key] = super().query(select, settings)
            return [dict(row) for row in self._clusters[key]]
        if select.startswith("DESCRIBE"):
            if table[1] not in SYSTEM_TABLES:
                raise QueryFailed(f"Code: 60. There is no system.{table[1]}")
            return [{"name": column.name} for column in SYSTEM_TABLES[table[1]].columns.columns]
        if "FROM system.zookeeper" in select:
            return self._znodes(servers, [unescape(path) for path in _STRING.findall(select)])
        if _ON_ALL in select and table[1] in ("one", *SYSTEM_TABLES) and " AS pulled" not in select:
            columns = [quoted or time for quoted, time in _COLUMN.findall(select.partition(" FROM ")[0])]
            return list(self._on_all(servers, table[1], columns, skips=bool(settings)))
        return super().query(select, settings)

    def _znodes(self, servers, paths):
        try:
            rows = _scan(servers, servers.local(), "zookeeper", None, paths)
        except ClickHouseError as error:
            raise QueryFailed(f"Code: {error.code}. {error.message}") from None
        for row in rows:
            row |= {"data": row["value"].hex(), "created": row["ctime"].timestamp()}
            row["modified"] = row["mtime"].timestamp()
        return rows

    def _on_all(self, servers, table, columns, skips):
        for position, member in enumerate(servers.members(), 1):
            server = {"server_position": position, "server_host": member.name}
            try:
                if not member.address:
                    raise NetworkError(f"{member.name} is down")
                rows = (
                    [{"server_port": 9000, "seconds_up": 0}]
                    if table == "one"
                    else _scan(servers, member, table, columns)
                )
            except NetworkError as error:
                if skips:
                    continue
                raise QueryFailed(f"Code: 279. {error.message}") from None
            yield from (row | server for row in rows)


def _cluster_state(servers):
    """Return what system.clusters is computed from."""
    with servers.connect(servers.local()) as replica:
        return servers.local(), servers.members(), replica.execute(ListClusters())


def _scan(servers, member, table, columns, paths=()):
    with servers.connect(member) as replica:
        return replica.scan(Scan("system", table, columns, paths)).to_pylist()


def one_url_source(entry: Callable[[], Servers], *, is_quick: bool = True) -> SqlSource:
    """Return a source whose `snapshot` must be called in `in_greenlet`.

    `entry` returns the server that gets a query, such as a `Link` to the first running one. Reports are named r1, r2
    and so on; a server that is down has an error. If the entry has no Keeper session, `snapshot` raises
    `OnlyServersRespond`, whose `snapshot` is what `check` prints before it exits with 69.
    """
    return SqlSource([(QuickConnection if is_quick else SimulatedConnection)(entry)], rate=5000, run=wait)
