"""Serve the page's files and documents."""

from __future__ import annotations

import json
import re
import time
from collections import defaultdict
from importlib.resources import files
from urllib.parse import parse_qsl

from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.inspector.errors import InvalidSource
from clickhouse_sim.inspector.sources.snapshot import Row
from clickhouse_sim.inspector.ui.documents import Documents
from clickhouse_sim.web.server import LoopbackServer, PageHandler
from coordinator.api import CoordinationError
from replica.api.errors import ClickHouseError

_FILES = {
    **dict.fromkeys(("page.html", "page.css", "page.js", "cluster.js", "table.js"), "clickhouse_sim.inspector.ui"),
    **dict.fromkeys(("theme.css", "dom.js", "drawing.js"), "clickhouse_sim.web"),
}
_MEDIA_TYPES = {"html": "text/html", "css": "text/css", "js": "text/javascript"}


class PageServer(LoopbackServer):
    def __init__(self, documents: Documents, port: int = 0) -> None:
        super().__init__(_Handler, port)
        self.documents = documents


class _Handler(PageHandler):
    server: PageServer
    chsim_command = "chsim ui"
    policy = "default-src 'self'; img-src data:; frame-ancestors 'none'"

    def do_GET(self) -> None:
        if (name := self.requested_name()) is None:
            return
        name = name or "page.html"
        if name in _FILES:
            text = files(_FILES[name]).joinpath(name).read_text("utf-8")
            self.send_text(200, text, _MEDIA_TYPES[name.rpartition(".")[2]])
            return
        now = time.time()  # the page computes the age of the data from it
        try:
            document = self._document(name, dict(parse_qsl(self.path.partition("?")[2])))
        except (ClusterError, CoordinationError, ClickHouseError, InvalidSource) as error:
            self.send_text(503, str(error))
        else:
            self.send_text(
                200 if document else 404, json.dumps(document and {**document, "now": now}), "application/json"
            )

    def _document(self, name: str, parameters: dict[str, str]) -> Row | None:
        documents, given = self.server.documents, defaultdict(str, parameters)
        page = int(given["page"]) if re.fullmatch(r"[0-9]{1,9}", given["page"]) else 1
        match name, parameters:
            case "pulse", _:
                return documents.pulse()
            case "overview", _:
                return documents.overview()
            case "cause", {"cause": kind}:
                return documents.cause(kind, given["path"], page)
            case "search", {"q": query}:
                return documents.search(query, given["section"], page)
            case "ddl", {"path": path}:
                return documents.ddl(path, given["filter"], given["state"], page)
            case "table", {"path": path}:
                return documents.table(path, page)
            case "entries", {"path": path}:
                return documents.entries(path, given["replica"], given["cause"], given["filter"], page)
            case "znode", {"table": table, "path": path}:
                return documents.znode(table, path)
        return None
