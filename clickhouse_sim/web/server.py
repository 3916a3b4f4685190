"""Serves a page on loopback.

Every path begins with a random token, so that neither another site nor another local user can read the page or act
through it.
"""

from __future__ import annotations

import secrets
import tempfile
import threading
import webbrowser
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from clickhouse_sim.access.http_guard import HttpGuard
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.settings import LOOPBACK


class LoopbackServer(ThreadingHTTPServer):
    """Listens from its construction on. Raises ClusterError if the port is in use."""

    def __init__(self, handler: type[PageHandler], port: int) -> None:
        self._redirect: Path | None = None
        try:
            super().__init__((LOOPBACK, port), handler)
        except OSError as error:
            raise ClusterError(f"cannot listen on port {port}: {error.strerror}. Choose another --port.") from None
        self.guard = HttpGuard(LOOPBACK, content_type="application/json", environment={})
        self.prefix = f"/{secrets.token_hex(12)}"
        self.url = f"http://{LOOPBACK}:{self.server_port}{self.prefix}/"

    def open_browser(self) -> None:
        """Open the page through a private file that redirects to it, because any user can read a command line.

        The file is in the home folder: a browser in a snap can read neither /tmp nor hidden folders. Raises OSError,
        or RuntimeError if there is no home folder.
        """
        descriptor, name = tempfile.mkstemp(prefix="chsim-open-", suffix=".html", dir=Path.home())
        self._redirect = Path(name)
        with open(descriptor, "w", encoding="utf-8") as file:
            file.write(f'<!doctype html><meta http-equiv="refresh" content="0; url={self.url}">\n')
        threading.Thread(target=webbrowser.open, args=(self._redirect.as_uri(),), daemon=True).start()

    def remove_redirect(self) -> None:
        if self._redirect is not None:
            self._redirect.unlink(missing_ok=True)

    def server_close(self) -> None:
        self.remove_redirect()
        super().server_close()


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
        has_token = secrets.compare_digest(prefix.encode(), self.server.prefix.encode())
        headers = self.headers.items()
        if has_token and not name and self.command == "GET" and self.headers["Sec-Fetch-Dest"] == "document":
            # A tab opens the page. To a browser, the file that redirects to it is another site.
            headers = [(field, value) for field, value in headers if field.lower() != "sec-fetch-site"]
            self.server.remove_redirect()
        if refusal := self.server.guard.check(self.command, headers):
            self.send_text(refusal.status, refusal.message)
        elif not has_token:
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
