"""A mock of a JSON API with pages and an inbox, over plain HTTP/1.1 with persistent connections.

GET  /RUN/events?page=N   page N of the ids, from 0; a page after the last is empty
GET  /RUN/inbox           the first ids that are not acknowledged
POST /RUN/inbox           acknowledge the ids in the body

RUN is the value of CHSIM_RUN_ID. Each run finds all ids in its inbox, so there is nothing to set up.
"""

from __future__ import annotations

import json
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

from benchmarks.processes import LOOPBACK

IDS = (1, 2, 3, 4, 5)
_PAGE_SIZE = 3


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True  # the body would wait for the client's delayed ACK of the headers
    server: Api

    def do_GET(self) -> None:
        self.serve([])

    def do_POST(self) -> None:
        self.serve(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))

    def serve(self, acknowledged: list[int]) -> None:
        self.respond(200, {"ids": self.execute(acknowledged)})

    def execute(self, acknowledged: list[int]) -> list[int]:
        url = urlsplit(self.path)
        _, run, resource = url.path.split("/")
        if resource == "events":
            start = int(parse_qs(url.query)["page"][0]) * _PAGE_SIZE
            return list(IDS[start : start + _PAGE_SIZE])
        self.server.acknowledged[run].update(acknowledged)
        waiting = [each for each in IDS if each not in self.server.acknowledged[run]]
        return waiting[:_PAGE_SIZE]

    def respond(self, status: int, document: dict[str, object], *, is_cut: bool = False) -> None:
        body = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        if status != 200:
            self.send_header("Retry-After", "1")
        self.end_headers()
        self.wfile.write(body[: len(body) // 2] if is_cut else body)

    def handle(self) -> None:
        with suppress(ConnectionError):  # a fault has cut the connection, or killed the client
            super().handle()

    def log_message(self, *arguments: object) -> None:
        """Keep the requests out of the script's output."""


class Api(ThreadingHTTPServer):
    request_queue_size = 128  # verify runs many copies of a loader at once

    def __init__(self, handler: type[Handler]) -> None:
        super().__init__((LOOPBACK, 0), handler)
        self.url = f"http://{LOOPBACK}:{self.server_port}"
        self.acknowledged: defaultdict[str, set[int]] = defaultdict(set)


@contextmanager
def running_api(handler: type[Handler] = Handler) -> Iterator[Api]:
    """Serve on a free loopback port, in threads of this process."""
    with Api(handler) as api:
        thread = threading.Thread(target=api.serve_forever, kwargs={"poll_interval": 0.05})
        thread.start()
        try:
            yield api
        finally:
            api.shutdown()
            thread.join()
