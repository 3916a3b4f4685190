"""The address of a server, and the queries that verify itself sends to it."""

from __future__ import annotations

import http.client
import os
import re
import socket
import ssl
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import cache
from typing import TypeVar
from urllib.parse import parse_qsl, unquote

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.client.http import HttpClient, split_url
from clickhouse_sim.verify.options.errors import BadOptions
from coordinator.primitives.addresses import join_address
from replica.api.errors import ClickHouseError, NetworkError, error_class
from replica.definition.sql_engine.engine import connect
from replica.protocol.quoting import abbreviated, string_literal, unescape

T = TypeVar("T")

QUERY_SECONDS = 60.0
CATALOGS = ("system", "information_schema", "INFORMATION_SCHEMA")

_ERROR = re.compile(r"Code: (\d{1,9})[.,] (?:e\.[^\n]*?Text\(\) = )?(.*)", re.DOTALL)
_DECORATION = re.compile(r"^DB::Exception: |, e\.what\(\) = .*|\.? \([A-Z_\d]+\)( \(version .*)?$", re.DOTALL)
_FORM = "--against takes the HTTP interface of a server, such as http://user@localhost:8123?native_port=9000"
# With these in the user's profile, verify would not see all stored rows at once.
_SWITCHED_OFF = (
    *("async_insert", "extremes", "final", "limit", "offset", "max_result_bytes", "max_result_rows"),
    *("max_bytes_to_read", "max_rows_to_read", "select_sequential_consistency", "use_query_cache"),
)


@dataclass(eq=False)
class Server(HttpClient):
    """`version`, `database` and `settings` are set by `log_in`. `native_port` is 0 unless the URL gives it."""

    user_agent = "chsim verify"

    name: str
    native_port: int = 0
    version: tuple[int, ...] = ()
    database: str = ""
    settings: dict[str, str] = field(default_factory=dict, repr=False)

    @classmethod
    def at(cls, url: str, name: str) -> Server:
        """Raises BadOptions. Its message never has the URL, whose password may be the malformed part."""
        try:
            parts, host, port = split_url(url.strip())
            given = dict(parse_qsl(parts.query, keep_blank_values=True))
            native_port = int(given.pop("native_port", 0))
        except ValueError:
            raise BadOptions(f"{_FORM}. Check the ports, and percent-encode special characters") from None
        user = given.pop("user", "") or unquote(parts.username or "") or os.environ.get("CLICKHOUSE_USER")
        password = given.pop("password", parts.password and unquote(parts.password))
        if password is None:
            password = os.environ.get("CLICKHOUSE_PASSWORD", "")
        if not 0 <= native_port < 2**16:
            raise BadOptions(_FORM)
        if parts.path.strip("/") or given or parts.fragment:
            raise BadOptions(f"{_FORM}, without a path or other parameters. Name a new database with --database")
        is_secure = parts.scheme == "https"
        return cls(
            name,
            native_port,
            host=host,
            port=port or (443 if is_secure else 80),
            is_secure=is_secure,
            user=user or "default",
            password=password,
        )

    @property
    def authority(self) -> str:
        return join_address(self.host, self.port)

    @property
    def url(self) -> str:
        return f"{'https' if self.is_secure else 'http'}://{self.authority}"

    @property
    def is_legacy(self) -> bool:
        """True before the Atomic database engine and DROP … SYNC."""
        return self.version < (20, 11)

    def log_in(self) -> None:
        """Raises ClickHouseError."""
        match self.rows("SELECT version(), currentDatabase()"):
            case [[version, database]] if re.match(r"\d+\.\d+", version):
                self.version, self.database = tuple(map(int, re.findall(r"\d+", version)[:3])), database
            case _:
                raise NetworkError("The response is not from ClickHouse")
        self.settings = self.mapping("SELECT name, value FROM system.settings")

    def connect(self, port: int) -> socket.socket:
        """Return a blocking socket. Raises NetworkError."""
        try:
            return super().connect(port)
        except OSError as problem:
            is_untrusted = isinstance(problem, ssl.SSLCertVerificationError)
            advice = ". For a private authority, set SSL_CERT_FILE" if is_untrusted else ""
            raise NetworkError(
                f"Cannot connect to {self.host}:{port}: {problem.strerror or problem}{advice}"
            ) from None

    def query(self, sql: str, **parameters: str) -> bytes:
        """Return the output. Raises ClickHouseError."""
        own = {name: "0" for name in _SWITCHED_OFF if self.settings.get(name, "0") != "0"}
        try:
            status, headers, body = self.execute(sql, {"wait_end_of_query": "1", **own, **parameters}, QUERY_SECONDS)
        except (OSError, http.client.HTTPException) as problem:
            reason = abbreviated(str(problem), 80)
            raise NetworkError(f"No response from {self.url} to {abbreviated(redacted(sql), 80)}: {reason}") from None
        if status != http.HTTPStatus.OK or headers.get("X-ClickHouse-Exception-Code"):
            raise error_in(body) or NetworkError(f"HTTP status {status}, without an error of ClickHouse")
        return body

    def rows(self, sql: str, **parameters: str) -> list[list[str]]:
        text = self.query(sql, **parameters).decode(errors="surrogateescape")
        return [list(map(unescape, line.split("\t"))) for line in text.split("\n")[:-1]]

    def column(self, sql: str) -> list[str]:
        return [row[0] for row in self.rows(sql)]

    def mapping(self, sql: str) -> dict[str, str]:
        return {row[0]: row[1] for row in self.rows(sql)}

    def children(self, path: str) -> list[str]:
        """List a znode that exists. Old ClickHouse releases fail for a missing one."""
        return self.column(f"SELECT name FROM system.zookeeper WHERE path = {string_literal(path)}")


def in_thread(query: Callable[[], T]) -> Future[T]:
    """Unlike a pool's thread, this one cannot delay the exit after Ctrl-C."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(query())
        except Exception as error:  # the caller would otherwise wait forever
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


def literals(texts: Iterable[str]) -> str:
    """Return the right side of IN."""
    return f"({', '.join(map(string_literal, sorted(set(texts)) or ['']))})"


def error_in(body: bytes) -> ClickHouseError | None:
    found = _ERROR.search(body.decode(errors="replace"))
    return server_error(int(found[1]), found[2]) if found else None


def server_error(code: int, text: str) -> ClickHouseError:
    message = " ".join(_DECORATION.sub("", text.strip()[:4000]).split()).removesuffix(".")
    return error_class(code, _error_name(code))(abbreviated(redacted(message), 600))


@cache
def _error_name(code: int) -> str:
    with connect() as connection:
        return connection.query(f"SELECT errorCodeToName({code})").text.strip() or f"ERROR_{code}"
