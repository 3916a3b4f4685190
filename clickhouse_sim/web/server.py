"""Serves a page on loopback.

Every path begins with a random token, so that neither another site nor another local user can read the page or act
through it.
"""

from __future__ import annotations

import secrets
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from clickhouse_sim.access.http_guard import HttpGuard
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.settings import LOOPBACK


class LoopbackServer(ThreadingHTTPServer):
    """Listens from its construction on. Raises ClusterError if the port is in use."""

    def __init__(self, handler: type[PageHandler], port: int) -> None:
        try:
            super().__init__((LOOPBACK, port), handler)
        except OSError as error:
            raise ClusterError(f"cannot listen on port {port}: {error.strerror}. Choose another --port.") from None
        self.guard = HttpGuard(LOOPBACK, content_type="application/json", environment={})
        self.prefix = f"/{secrets.token_hex(12)}"
        self.url = f"http://{LOOPBACK}:{self.server_port}{self.prefix}/"


class PageHandler(BaseHTTPRequestHandler):
    """A subclass names the command that prints the URL, and the page's content security policy."""

    server: LoopbackServer
    timeout = 60
    chsim_command: str
    policy: str

    def handle(self) -> None:
        with suppress(ConnectionError):  # the tab was closed
            super().handle()

    def requested_name(self) -> str | None:
        """Return the path after the token, or refuse the request and return None."""
        prefix, _, name = self.path.partition("?")[0].rpartition("/")
        if refusal := self.server.guard.check(self.command, self.headers.items()):
            self.send_text(refusal.status, refusal.message)
        elif not secrets.compare_digest(prefix.encode(), self.server.prefix.encode()):
            self.send_text(404, f"Open the full URL that `{self.chsim_command}` printed.")
        else:
            return name
        return None

    def send_text(self, status: int, text: str, media_type: str = "text/plain") -> None:
        body = text.encode(errors="backslashreplace")
        self.send_response(status)
        self.send_header("Content-Security-Policy", self.policy)
        self.send_header("X-Content-Type-Options", "nosniff")
        self.send_header("Cache-Control", "no-store")
        self.send_header("Content-Type", f"{media_type}; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *arguments: object) -> None:
        """A page may poll, so an access log would flood the terminal."""
