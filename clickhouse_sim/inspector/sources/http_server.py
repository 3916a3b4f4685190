"""Read the system tables of a ClickHouse server over HTTP."""

from __future__ import annotations

import base64
import http.client
import json
import os
import ssl
from contextlib import closing
from urllib.parse import quote, unquote, urlencode, urlsplit

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.inspector.errors import InvalidSource
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport
from clickhouse_sim.inspector.sources.system_tables import COLUMNS, REQUIRED, server_report

# Of `COLUMNS`, only this one makes ClickHouse send requests to ZooKeeper, for each of its tables.
_NOT_OVER_HTTP = {"zookeeper_exception"}
_TIMEOUT_SECONDS = 20
# The selected columns need no access to the parts' files, and the server filters by engine before it lists parts.
_CONDITIONS = {"parts": " WHERE engine LIKE 'Replicated%'"}
_MOST_PARTS = 500_000


class _QueryFailed(Exception):
    pass


class HttpServer:
    """A ClickHouse server, queried with GET requests, which it runs in read-only mode. Raises InvalidSource."""

    def __init__(self, url: str, tls: ssl.SSLContext | None = None) -> None:
        try:
            self._url = urlsplit(url if "://" in url else f"http://{url}")
            self._port = self._url.port or {"http": 8123, "https": 8443}.get(self._url.scheme)
            if self._url.scheme not in ("http", "https") or not self._url.hostname:
                raise ValueError(url)
            if "@" in self._url.path + self._url.fragment:  # the start of a password would be taken for the port
                raise ValueError(url)
        except ValueError:
            raise InvalidSource(
                "--clickhouse needs a URL such as http://host:8123 or https://host:8443, with any password "
                "percent-encoded"
            ) from None
        self._host = self._url.hostname
        self._tls = tls
        self.name = f"{self._url.scheme}://{self._url.netloc.rpartition('@')[2]}"

    def report(self) -> ServerReport:
        """A server that cannot be queried gives a report with an error."""
        try:
            with closing(self._connect()) as connection:
                return server_report(self.name, self._tables(connection))
        except (OSError, http.client.HTTPException, _QueryFailed) as error:
            return ServerReport(self.name, error=redacted(str(error)))
        except (ValueError, KeyError, TypeError):
            return ServerReport(self.name, error="the response is not from ClickHouse's HTTP interface")

    def _connect(self) -> http.client.HTTPConnection:
        if self._url.scheme == "https":
            return http.client.HTTPSConnection(self._host, self._port, timeout=_TIMEOUT_SECONDS, context=self._tls)
        return http.client.HTTPConnection(self._host, self._port, timeout=_TIMEOUT_SECONDS)

    def _tables(self, connection: http.client.HTTPConnection) -> dict[str, list[Row]]:
        tables = {table: rows for table in COLUMNS if (rows := self._rows(connection, table)) is not None}
        # If a table was renamed, exchanged or restarted meanwhile, its name may have no parts or those of another.
        if "parts" in tables and _names(tables["replicas"]) - _names(self._rows(connection, "replicas") or []):
            del tables["parts"]
        return tables

    def _rows(self, connection: http.client.HTTPConnection, table: str) -> list[Row] | None:
        """Return None for an optional table that is absent, forbidden, too slow or too large."""
        limit = f" LIMIT {_MOST_PARTS + 1}" if table.endswith("parts") else ""
        try:
            present = {row["name"] for row in self._query(connection, f"DESCRIBE TABLE system.{table}")}
            columns = ", ".join(f"`{name}`" for name in COLUMNS[table] if name in present - _NOT_OVER_HTTP)
            rows = self._query(connection, f"SELECT {columns} FROM system.{table}{_CONDITIONS.get(table, '')}{limit}")
        except (_QueryFailed, TimeoutError):
            if table in REQUIRED:
                raise
            connection.close()  # a response may be pending; the next request reconnects
            return None
        return None if limit and len(rows) > _MOST_PARTS else rows

    def _query(self, connection: http.client.HTTPConnection, query: str) -> list[Row]:
        given = quote(self._url.query, safe="=&%+", errors="surrogateescape")  # http.client's refusal would show it
        parameters = "&".join(filter(None, [given, urlencode({"query": f"{query} FORMAT JSON"})]))
        connection.request("GET", f"{self._url.path or '/'}?{parameters}", headers=self._authorization())
        response = connection.getresponse()
        body = response.read().decode(errors="replace")
        if response.status != 200:
            raise _QueryFailed(f"HTTP {response.status}: {' '.join(body.split())[:300]}")
        document = json.loads(body)
        if "exception" in document:
            raise _QueryFailed(document["exception"])
        return list(document["data"])

    def _authorization(self) -> dict[str, str]:
        user = unquote(self._url.username or "") or os.environ.get("CHSIM_CLICKHOUSE_USER", "")
        password = unquote(self._url.password or "") or os.environ.get("CHSIM_CLICKHOUSE_PASSWORD", "")
        token = base64.b64encode(f"{user or 'default'}:{password}".encode()).decode()
        return {"Authorization": f"Basic {token}"} if user or password else {}


def _names(replicas: list[Row]) -> set[tuple[str, ...]]:
    return {(row["database"], row["table"], row["zookeeper_path"]) for row in replicas}
