"""Send read-only queries to a ClickHouse server over HTTP."""

from __future__ import annotations

import http.client
import json
import os
import re
import ssl
import weakref
from urllib.parse import unquote

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.client.http import HttpClient, split_url
from clickhouse_sim.inspector.errors import InvalidSource
from clickhouse_sim.inspector.sources.snapshot import Row, ServerReport
from clickhouse_sim.inspector.sources.sql.queries import (
    READONLY,
    SETTING_CONSTRAINT_VIOLATION,
    NoResponse,
    QueryFailed,
    Settings,
)
from clickhouse_sim.inspector.sources.sql.reports import Request, read_reports
from clickhouse_sim.inspector.sources.sql.routes import SingleRoute

_TIMEOUT_SECONDS = 20
_LIMITS = {"readonly": 2, "max_execution_time": _TIMEOUT_SECONDS}
_MARKED_ERROR = re.compile(r"^__exception__\s+\w+\s+(?=Code: )", re.MULTILINE)  # with a tag
_TRAILER = re.compile(r"\d+ \w+\s+__exception__\s*$")  # the length and tag of an error within a body


class HttpServer(HttpClient):
    """A ClickHouse server, or a load balancer in front of several. Raises InvalidSource.

    Its connections stay open between reads, until the server closes them or this object is deleted.
    """

    connect_seconds = _TIMEOUT_SECONDS

    def __init__(self, url: str, tls: ssl.SSLContext | None = None) -> None:
        try:
            parts, host, port = split_url(url if "://" in url else f"http://{url}")
        except ValueError:
            raise InvalidSource(
                "--clickhouse needs a URL such as http://host:8123 or https://host:8443, with any password "
                "percent-encoded"
            ) from None
        is_secure = parts.scheme == "https"
        super().__init__(
            host=host,
            port=port or (8443 if is_secure else 8123),
            is_secure=is_secure,
            user=unquote(parts.username or "") or os.environ.get("CHSIM_CLICKHOUSE_USER", ""),
            password=unquote(parts.password or "") or os.environ.get("CHSIM_CLICKHOUSE_PASSWORD", ""),
            tls=tls,
            path=parts.path or "/",
            url_query=parts.query,
        )
        self._limits = _LIMITS
        self.responders: set[str] = set()
        self.name = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
        weakref.finalize(self, _close_all, self._idle)

    def report(self) -> ServerReport:
        """Read this server's system tables. If it cannot be queried, the report has an error."""
        self.responders.clear()
        return read_reports(SingleRoute(self, self.name), Request())[0]

    def query(self, select: str, settings: Settings | None = None) -> list[Row]:
        """Run a statement in read-only mode and with a time limit. Raises QueryFailed."""
        try:
            return self._query(select, {**self._limits, **(settings or {})})
        except QueryFailed as error:
            if not self._limits or error.code not in (READONLY, SETTING_CONSTRAINT_VIOLATION):
                raise
        self._limits = {}  # the user's profile sets its own
        return self._query(select, settings or {})

    def _query(self, select: str, settings: Settings) -> list[Row]:
        try:
            status, body = self._exchange(f"{select} FORMAT JSON", settings)
        except (OSError, http.client.HTTPException) as error:
            if isinstance(error, TimeoutError):
                raise QueryFailed("timed out") from None
            raise NoResponse(redacted(str(error))) from None
        try:
            document = json.loads(body)
        except ValueError:
            document = None
        if isinstance(document, dict) and "exception" in document:
            raise QueryFailed(_shortened(str(document["exception"])))
        if status != 200:
            raise QueryFailed(f"HTTP {status}: {_shortened(body)}")
        if not (isinstance(document, dict) and isinstance(document.get("data"), list)):
            if marked := _MARKED_ERROR.search(body):  # it failed after the status was sent
                raise QueryFailed(_shortened(body[marked.end() :]))
            if (start := body.rfind("Code: ")) >= 0:  # the same, in a release that does not mark the error
                raise QueryFailed(_shortened(body[start:]))
            raise NoResponse("the response is not from ClickHouse's HTTP interface")
        return list(document["data"])

    def _exchange(self, statement: str, settings: Settings) -> tuple[int, str]:
        try:
            response = self.read(statement, settings, _TIMEOUT_SECONDS)
        except http.client.IncompleteRead as error:
            if b"Code: " not in error.partial:
                raise
            return 200, error.partial.decode(errors="replace")  # an error after that status omits the last chunk
        if responder := response.headers.get("X-ClickHouse-Server-Display-Name"):
            self.responders.add(responder)
        return response.status, response.body.decode(errors="replace")


def _close_all(connections: list[http.client.HTTPConnection]) -> None:
    for connection in connections:
        connection.close()


def _shortened(text: str) -> str:
    return redacted(" ".join(_TRAILER.sub("", text).split())[:300])
