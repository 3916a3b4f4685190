"""Serve the page on loopback. A random path prefix keeps other local users from reading the cluster through it."""

from __future__ import annotations

import json
import re
import secrets
from collections import defaultdict
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.resources import files
from urllib.parse import parse_qsl

from clickhouse_sim.access.http_guard import HttpGuard
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.settings import LOOPBACK
from clickhouse_sim.inspector.sources.snapshot import Row
from clickhouse_sim.inspector.ui.documents import Documents
from coordinator.api import CoordinationError
from replica.api.errors import ClickHouseError

_FILES = {
    "": ("page.html", "text/html"),
    "page.css": ("page.css", "text/css"),
    **{name: (name, "text/javascript") for name in ("page.js", "dom.js", "cluster.js", "table.js")},
}
_HEADERS = {
    "Content-Security-Policy": "default-src 'self'; img-src data:; frame-ancestors 'none'",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}


class PageServer(ThreadingHTTPServer):
    """Listens from its construction on. Raises ClusterError if the port is in use."""

    def __init__(self, documents: Documents, port: int = 0) -> None:
        try:
            super().__init__((LOOPBACK, port), _Handler)
        except OSError as error:
            raise ClusterError(f"cannot listen on port {port}: {error.strerror}. Choose another --port.") from None
        self.documents = documents
        self.guard = HttpGuard(LOOPBACK, environment={})
        self.prefix = f"/{secrets.token_hex(12)}"
        self.url = f"http://{LOOPBACK}:{self.server_port}{self.prefix}/"


class _Handler(BaseHTTPRequestHandler):
    server: PageServer
    timeout = 60

    def handle(self) -> None:
        with suppress(ConnectionError):  # the tab was closed
            super().handle()

    def do_GET(self) -> None:
        path, _, query = self.path.partition("?")
        prefix, _, name = path.rpartition("/")
        if refusal := self.server.guard.check("GET", self.headers.items()):
            self._send(refusal.status, refusal.message)
        elif not secrets.compare_digest(prefix.encode(), self.server.prefix.encode()):
            self._send(404, "Open the full URL that `chsim ui` printed.")
        elif name in _FILES:
            self._send(200, files(__package__).joinpath(_FILES[name][0]).read_text("utf-8"), _FILES[name][1])
        else:
            try:
                document = self._document(name, dict(parse_qsl(query)))
            except (ClusterError, CoordinationError, ClickHouseError) as error:
                self._send(503, str(error))
            else:
                self._send(200 if document else 404, json.dumps(document), "application/json")

    def _document(self, name: str, parameters: dict[str, str]) -> Row | None:
        documents, given = self.server.documents, defaultdict(str, parameters)
        page = int(given["page"]) if re.fullmatch(r"[0-9]{1,9}", given["page"]) else 1
        match name, parameters:
            case "overview", _:
                return documents.overview()
            case "cause", {"cause": kind}:
                return documents.cause(kind, given["path"], page)
            case "search", {"q": query}:
                return documents.search(query, given["section"], page)
            case "ddl", {"path": path}:
                return documents.ddl(path, given["filter"], given["state"], page)
            case "table", {"path": path}:
                return documents.table(path)
            case "entries", {"path": path}:
                return documents.entries(path, given["replica"], given["cause"], given["filter"], page)
            case "znode", {"table": table, "path": path}:
                return documents.znode(table, path)
        return None

    def _send(self, status: int, text: str, media_type: str = "text/plain") -> None:
        body = text.encode(errors="backslashreplace")
        self.send_response(status)
        for header in {
            **_HEADERS,
            "Content-Type": f"{media_type}; charset=utf-8",
            "Content-Length": str(len(body)),
        }.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *arguments: object) -> None:
        """The page polls, so an access log would flood the terminal."""
