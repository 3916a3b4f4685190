"""Read the system tables of a ClickHouse server over HTTP."""

from __future__ import annotations

import base64
import http.client
import json
import os
import re
import ssl
from contextlib import closing
from dataclasses import replace
from urllib.parse import quote, unquote, urlencode, urlsplit

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.inspector.errors import InvalidSource
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport
from clickhouse_sim.inspector.sources.system_tables import (
    CLICKHOUSE_COLUMNS,
    REQUIRED,
    database_names,
    server_report,
)
from replica.protocol.quoting import string_literal

# In system.replicas, this column makes ClickHouse query ZooKeeper, so it is read only for read-only tables.
_EXPENSIVE = "zookeeper_exception"
_MOST_READONLY = 50
_TIMES = ("last_attempt_time", "last_postpone_time", "modification_time")
# A table that fails to attach only logs the reason (ReplicatedMergeTreeAttachThread.cpp), but it is counted here.
_LOAD_ERRORS = (
    "SELECT name, last_error_message FROM system.errors WHERE NOT remote AND name IN "
    "('TOO_MANY_UNEXPECTED_DATA_PARTS', 'INCOMPATIBLE_COLUMNS', 'METADATA_MISMATCH') ORDER BY last_error_time DESC"
)
_TIMEOUT_SECONDS = 20
_MOST_PARTS = 500_000
_UNKNOWN_TABLE = re.compile(r"Code: 60\b")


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
                unread: dict[str, str] = {}
                return replace(server_report(self.name, self._tables(connection, unread)), unread=unread)
        except (OSError, http.client.HTTPException, _QueryFailed) as error:
            return ServerReport(self.name, error=redacted(str(error)))
        except (ValueError, KeyError, TypeError):
            return ServerReport(self.name, error="the response is not from ClickHouse's HTTP interface")

    def _connect(self) -> http.client.HTTPConnection:
        if self._url.scheme == "https":
            return http.client.HTTPSConnection(self._host, self._port, timeout=_TIMEOUT_SECONDS, context=self._tls)
        return http.client.HTTPConnection(self._host, self._port, timeout=_TIMEOUT_SECONDS)

    def _tables(self, connection: http.client.HTTPConnection, unread: dict[str, str]) -> dict[str, list[Row]]:
        """Add to `unread` each optional table that the server has but does not return, with the reason."""
        tables: dict[str, list[Row]] = {}
        for table in CLICKHOUSE_COLUMNS:
            try:
                if (condition := _condition(table, tables)) is not None:
                    tables[table] = self._rows(connection, table, condition)
            except (_QueryFailed, TimeoutError) as error:
                if table in REQUIRED:
                    raise
                connection.close()  # a response may be pending; the next request reconnects
                if not _UNKNOWN_TABLE.search(str(error)):
                    unread[table] = redacted(str(error)) or "timed out"
        # If a table was renamed, exchanged or restarted meanwhile, its name may have no parts or those of another.
        if "parts" in tables and _names(tables["replicas"]) - _names(self._rows(connection, "replicas")):
            del tables["parts"]
        if "detached_parts" in tables:
            databases = database_names(tables.get("database_replicas", ()))
            replicated = {name[:2] for name in _names(tables["replicas"])}
            tables["detached_parts"] = [
                row for row in tables["detached_parts"] if _name(row) in replicated or row["database"] in databases
            ]
        if readonly := {_name(row): row for row in tables["replicas"] if int(row["is_readonly"])}:
            self._add_reasons(connection, readonly)
        return tables

    def _add_reasons(self, connection: http.client.HTTPConnection, readonly: dict[tuple[str, ...], Row]) -> None:
        names = ", ".join(string_literal(table) for _, table in list(readonly)[:_MOST_READONLY])
        columns = f"database, `table`, {_EXPENSIVE}, toUInt32(last_queue_update) AS pulled"
        rows = self._optional(connection, f"SELECT {columns} FROM system.replicas WHERE `table` IN ({names})")
        found = {_name(row): row for row in rows or () if _name(row) in readonly}
        for name, row in found.items():
            readonly[name][_EXPENSIVE] = row[_EXPENSIVE]
        # A table that has ever copied the log did not fail to attach.
        candidates = {name: readonly[name] for name, row in found.items() if not row["pulled"]}
        for error in (candidates and self._optional(connection, _LOAD_ERRORS)) or ():
            text = error["last_error_message"]
            for (database, table), row in candidates.items():
                # Only one of these messages names its table. The others fit only if there is no second candidate.
                if error["name"] == "TOO_MANY_UNEXPECTED_DATA_PARTS":
                    fits = f" table {database}.{table} " in text.replace("`", "")
                else:
                    fits = len(candidates) == 1
                if fits:
                    row.setdefault("load_error", f"{text.partition('Local columns:')[0].strip()} ({error['name']})")

    def _optional(self, connection: http.client.HTTPConnection, query: str) -> list[Row] | None:
        """Return None if the table or column is absent, forbidden or too slow."""
        try:
            return self._query(connection, query)
        except (_QueryFailed, TimeoutError):
            connection.close()  # a response may be pending; the next request reconnects
            return None

    def _rows(self, connection: http.client.HTTPConnection, table: str, condition: str = "") -> list[Row]:
        described = self._query(connection, f"DESCRIBE TABLE system.{table}")
        present = {row["name"] for row in described} - ({_EXPENSIVE} if table == "replicas" else set())
        columns = ", ".join(_selected(name) for name in CLICKHOUSE_COLUMNS[table] if name in present)
        limit = f" LIMIT {_MOST_PARTS + 1}" if table.endswith("parts") else ""
        rows = self._query(connection, f"SELECT {columns} FROM system.{table}{condition}{limit}")
        if limit and len(rows) > _MOST_PARTS:
            raise _QueryFailed(f"it has more than {_MOST_PARTS:,} rows")
        return rows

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


def _condition(table: str, read: dict[str, list[Row]]) -> str | None:
    """Return what follows FROM, given the tables that were `read` before, or None if the table is not needed."""

    def among(column: str, names: set[str]) -> str:
        return f" WHERE {column} IN ({', '.join(map(string_literal, sorted(names)))})"

    match table:
        case "parts":  # the selected columns need no file, and the server filters by engine before it lists parts
            return " WHERE engine LIKE '%MergeTree' AND database != 'system'"
        case "tables":  # listing a database such as MySQL would query another server
            names = database_names(read.get("database_replicas", ()))
            names |= {
                row["database"] for name in ("replicas", "distribution_queue", "parts") for row in read.get(name, ())
            }
            return among("database", names) if names else None
        case "merge_tree_settings" if "replicated_merge_tree_settings" in read:
            return None
        case "parts_columns":
            names = {row["table"] for row in read.get("mutations", ()) if row.get("latest_fail_reason")}
            return (
                among("`table`", names) + " AND active GROUP BY database, `table`, `column`, type" if names else None
            )
    return ""


def _names(replicas: list[Row]) -> set[tuple[str, ...]]:
    return {(*_name(row), row["zookeeper_path"]) for row in replicas}


def _name(row: Row) -> tuple[str, ...]:
    return row["database"], row["table"]


def _selected(column: str) -> str:
    return f"toString({column}, 'UTC') AS {column}" if column in _TIMES else f"`{column}`"
