"""Send statements to the HTTP interface of a ClickHouse server."""

from __future__ import annotations

import base64
import http.client
import socket
import ssl
from collections.abc import Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field
from typing import ClassVar, NamedTuple
from urllib.parse import SplitResult, quote, urlencode, urlsplit

_LONGEST_GET = 4000  # proxies refuse longer request lines


class Response(NamedTuple):
    status: int
    headers: http.client.HTTPMessage
    body: bytes


def split_url(url: str) -> tuple[SplitResult, str, int | None]:
    """Return the parts, host and port of an HTTP URL. Raises ValueError, which may quote a part of the password."""
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise ValueError("not an HTTP URL")
    if "@" in parts.path + parts.fragment:  # the start of a password would be taken for the port
        raise ValueError("a password is not percent-encoded")
    return parts, parts.hostname.encode("idna").decode(), parts.port


@dataclass(eq=False, kw_only=True)
class HttpClient:
    """The address of a server and an account. Threads can send statements at once.

    Redirects are not followed and no proxy is used, so the credentials go to no other address. `tls` defaults to the
    system's authorities. `path` and `url_query` are part of every request. Sending raises OSError or HTTPException.
    """

    connect_seconds: ClassVar[float] = 10.0
    user_agent: ClassVar[str] = "chsim"

    host: str
    port: int
    is_secure: bool
    user: str
    password: str = field(repr=False)
    tls: ssl.SSLContext | None = None
    path: str = "/"
    url_query: str = field(default="", repr=False)
    _idle: list[http.client.HTTPConnection] = field(default_factory=list, init=False, repr=False)

    @property
    def basic_account(self) -> str:
        account = f"{self.user or 'default'}:{self.password}"
        return base64.b64encode(account.encode(errors="surrogateescape")).decode()

    def connect(self, port: int) -> socket.socket:
        """Return a blocking socket to a port of the server, with TLS if it is secure."""
        connection = socket.create_connection((self.host, port), self.connect_seconds)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.is_secure:
            self.tls = self.tls or ssl.create_default_context()
            connection = self.tls.wrap_socket(connection, server_hostname=self.host)
        connection.settimeout(None)
        return connection

    def execute(self, statement: str, parameters: Mapping[str, object], seconds: float) -> Response:
        """Send any statement, once and on a connection of its own. `seconds` limits each wait for the server."""
        with closing(_Connection(self, seconds)) as connection:
            return self._request(connection, parameters, statement)

    def read(self, statement: str, parameters: Mapping[str, object], seconds: float) -> Response:
        """Send a statement that changes nothing, and may therefore be repeated. The connection is kept for reuse."""
        # There may be no idle connection, or the server may have closed it.
        with suppress(IndexError, ConnectionError, ssl.SSLEOFError):
            return self._read(self._idle.pop(), statement, parameters)
        return self._read(_Connection(self, seconds), statement, parameters)

    def close(self) -> None:
        """Close the idle connections. The next statement opens another."""
        while self._idle:
            self._idle.pop().close()

    def _read(
        self, connection: http.client.HTTPConnection, statement: str, parameters: Mapping[str, object]
    ) -> Response:
        with ExitStack() as on_failure:
            on_failure.callback(connection.close)
            if len(urlencode({"query": statement})) <= _LONGEST_GET:  # the server makes a GET read-only
                response = self._request(connection, {**parameters, "query": statement})
            else:
                response = self._request(connection, parameters, statement)
            on_failure.pop_all()
        self._idle.append(connection)
        return response

    def _request(
        self, connection: http.client.HTTPConnection, parameters: Mapping[str, object], body: str | None = None
    ) -> Response:
        given = quote(self.url_query, safe="=&%+", errors="surrogateescape")  # http.client's refusal would show it
        target = f"{self.path}?" + "&".join(filter(None, (given, urlencode(parameters))))
        headers = {"User-Agent": self.user_agent}
        if self.user or self.password:
            headers["Authorization"] = f"Basic {self.basic_account}"
        if body is None:
            connection.request("GET", target, headers=headers)
        else:
            connection.request("POST", target, body.encode(errors="surrogateescape"), headers)
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())


class _Connection(http.client.HTTPConnection):
    """Gets every socket from the client, so that it also has TLS when http.client reconnects."""

    def __init__(self, client: HttpClient, seconds: float) -> None:
        super().__init__(client.host, client.port, seconds)
        self._client = client
        if client.is_secure:
            self.default_port = http.client.HTTPS_PORT  # which the Host header omits

    def connect(self) -> None:
        self.sock = self._client.connect(self.port)
        self.sock.settimeout(self.timeout)
