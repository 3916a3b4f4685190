"""Serves the page of `chsim play`. It keeps no state: each request carries the scenario that the page shows."""

from __future__ import annotations

import json
import threading
from typing import Any

from clickhouse_sim.play.actions import Sender, act, insert_row, repeat_insert, run_sql
from clickhouse_sim.play.runs import MOST_REPLICAS, Run, free_cluster, run_scenario
from clickhouse_sim.simulation.model.errors import ScenarioError
from clickhouse_sim.simulation.reports.story.document import Document
from clickhouse_sim.simulation.reports.story.page import document_page
from clickhouse_sim.simulation.scenarios.lessons import lessons
from clickhouse_sim.web.server import LoopbackServer, PageHandler

_MOST_BYTES = 1 << 20
_FILES = [("clickhouse_sim.play", f"actions.{suffix}") for suffix in ("html", "css", "js")]
_DEFAULT_REPLICAS = 3


class PlayServer(LoopbackServer):
    """The page opens with `scenario`, or else with the list of lessons above a free cluster."""

    def __init__(self, scenario: str | None, port: int = 0) -> None:
        super().__init__(_Handler, port)
        self.scenario = scenario
        self.simulating = threading.Lock()  # a run controls the garbage collector of the whole process


class _Handler(PageHandler):
    server: PlayServer
    chsim_command = "chsim play"
    policy = "frame-ancestors 'none'"  # the page has the rest of its policy

    def do_GET(self) -> None:
        if (name := self.requested_name()) is None:
            return
        if name:
            self.send_text(404, f"There is no page {name}.")
            return
        with self.server.simulating:
            run = run_scenario(self.server.scenario or free_cluster(_DEFAULT_REPLICAS))
        menu = {
            "is_open": self.server.scenario is None,
            "lessons": [{"title": lesson.title, "text": lesson.text} for lesson in lessons()],
            "free": {count: free_cluster(count) for count in range(2, MOST_REPLICAS + 1)},
        }
        self.send_text(200, document_page(_document(run) | {"menu": menu}, _FILES), "text/html")

    def do_POST(self) -> None:
        if (name := self.requested_name()) is None:
            return
        length = self.headers.get("Content-Length", "")
        if not (length.isascii() and length.isdecimal() and len(length) < 10 and int(length) <= _MOST_BYTES):
            self.send_text(413, f"chsim play takes a scenario of at most {_MOST_BYTES >> 20} MiB.")
            return
        try:
            request = json.loads(self.rfile.read(int(length)))
        except (ValueError, RecursionError):
            request = None
        try:
            with self.server.simulating:
                response = _respond(name, request)
        except ScenarioError as problem:
            self.send_text(400, str(problem))
        else:
            self.send_text(200, json.dumps(response, separators=(",", ":")), "application/json")


def _respond(name: str, request: Any) -> Document:
    """Raises ScenarioError."""
    match name, request:
        case "run", {"scenario": str(text)}:
            return _document(run_scenario(text))
        case "record", {"scenario": str(text)}:
            return {"page": document_page(run_scenario(text).document)}
        case "act", {"scenario": str(text), "step": int(step), "line": str(line)}:
            return _document(act(run_scenario(text), step, line))
        case _, {"scenario": str(text), "step": int(step), "client": str(client), "replica": str(replica)}:
            run, sender = run_scenario(text), Sender(client, replica)
            match name, request:
                case "insert", _:
                    return _document(insert_row(run, step, sender))
                case "repeat", _:
                    return _document(repeat_insert(run, step, sender))
                case "sql", {"sql": str(sql)}:
                    return _document(run_sql(run, step, sender, sql))
    raise ScenarioError("The server does not understand this request. Reload the page.")


def _document(run: Run) -> Document:
    return run.document | {"scenario": run.text}
