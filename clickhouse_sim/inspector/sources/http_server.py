"""Send read-only queries to a ClickHouse server over HTTP."""

from __future__ import annotations

import base64
import http.client
import json
import os
import re
import ssl
from contextlib import ExitStack, closing, suppress
from urllib.parse import quote, unquote, urlencode, urlsplit

from clickhouse_sim.access.redaction import redacted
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
_TRAILER = re.compile(r"\d+ \w+\s+__exception__\s*$")  # the length and tag of an error within a body
_LONGEST_GET = 4000  # proxies refuse longer request lines


class HttpServer:
    """A ClickHouse server, or a load balancer in front of several. Raises InvalidSource.

    Redirects are not followed, so the credentials go to no other address. Threads can query it at once.
    """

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
        self._idle: list[http.client.HTTPConnection] = []
        self._limits = _LIMITS
        self.responders: set[str] = set()
        self.name = f"{self._url.scheme}://{self._url.netloc.rpartition('@')[2]}"

    def report(self) -> ServerReport:
        """Read this server's system tables. If it cannot be queried, the report has an error."""
        with closing(self):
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

    def close(self) -> None:
        self.responders.clear()
        while self._idle:
            self._idle.pop().close()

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
            if (start := body.rfind("Code: ")) >= 0:  # it failed after the status was sent
                raise QueryFailed(_shortened(body[start:]))
            raise NoResponse("the response is not from ClickHouse's HTTP interface")
        return list(document["data"])

    def _exchange(self, statement: str, settings: Settings) -> tuple[int, str]:
        # There may be no idle connection, or the server may have closed it.
        with suppress(IndexError, ConnectionError, ssl.SSLEOFError):
            return self._request(self._idle.pop(), statement, settings)
        return self._request(self._connect(), statement, settings)

    def _connect(self) -> http.client.HTTPConnection:
        if self._url.scheme == "https":
            return http.client.HTTPSConnection(self._host, self._port, timeout=_TIMEOUT_SECONDS, context=self._tls)
        return http.client.HTTPConnection(self._host, self._port, timeout=_TIMEOUT_SECONDS)

    def _request(self, connection: http.client.HTTPConnection, statement: str, settings: Settings) -> tuple[int, str]:
        given = quote(self._url.query, safe="=&%+", errors="surrogateescape")  # http.client's refusal would show it
        target = f"{self._url.path or '/'}?" + "".join(f"{part}&" for part in (given, urlencode(settings)) if part)
        with ExitStack() as on_failure:
            on_failure.callback(connection.close)
            if len(in_url := urlencode({"query": statement})) <= _LONGEST_GET:
                connection.request("GET", target + in_url, headers=self._authorization())
            else:
                connection.request("POST", target.rstrip("&"), statement.encode(), self._authorization())
            response = connection.getresponse()
            try:
                body = response.read()
            except http.client.IncompleteRead as error:
                if b"Code: " not in error.partial:
                    raise
                return response.status, error.partial.decode(errors="replace")  # an error omits the last chunk
            on_failure.pop_all()
        self._idle.append(connection)
        if responder := response.getheader("X-ClickHouse-Server-Display-Name"):
            self.responders.add(responder)
        return response.status, body.decode(errors="replace")

    def _authorization(self) -> dict[str, str]:
        user = unquote(self._url.username or "") or os.environ.get("CHSIM_CLICKHOUSE_USER", "")
        password = unquote(self._url.password or "") or os.environ.get("CHSIM_CLICKHOUSE_PASSWORD", "")
        token = base64.b64encode(f"{user or 'default'}:{password}".encode()).decode()
        return {"Authorization": f"Basic {token}"} if user or password else {}


def _shortened(text: str) -> str:
    return redacted(" ".join(_TRAILER.sub("", text).split())[:300])
