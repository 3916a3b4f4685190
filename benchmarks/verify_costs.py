"""Complete passes of `chsim verify`: a job, a daemon with `--until`, an API job, and warm starts against `--cold`."""

from __future__ import annotations

import json
import statistics
import tempfile
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

from benchmarks.processes import LOOPBACK
from benchmarks.report import Row, compared
from benchmarks.source_tree import WORKING_TREE
from benchmarks.verify_times import LOADERS, SECONDS, Measured, arguments_for, install_loaders, measure

_COUNT = "{:,.0f}"
_GOAL = "SELECT uniqExact(kafka_offset) = 9 FROM page_views"
_WARM_PROGRAMS = ("cdc_upsert", "airflow_swap", "kafka_offsets")
_LONGEST_WARM = 0.8  # of a cold pass: a smaller saving would not justify their code
_EVENTS, _PAGE = 12, 4
_API_SCHEMA = "CREATE TABLE events (id UInt64, name String) ENGINE = ReplicatedReplacingMergeTree ORDER BY id"
_API_JOB = """
import os, sys, clickhouse_connect, requests
clickhouse, api, after = clickhouse_connect.get_client(dsn=os.environ["CLICKHOUSE_URL"]), requests.Session(), 0
while True:
    response = api.get(sys.argv[1], params={"after": after}, timeout=30)
    response.raise_for_status()
    if not (events := response.json()):
        break
    clickhouse.insert("events", [(event["id"], event["name"]) for event in events], ["id", "name"])
    after = events[-1]["id"]
"""


def verify_cpu(passes: int) -> list[Row]:
    [job] = _medians(passes, arguments_for("cdc_upsert"))
    what = "verify cdc_upsert"
    return [
        Row(f"{what}, CPU of all processes", SECONDS.format(job.cpu_seconds)),
        Row(f"{what}, CPU without the program", SECONDS.format(job.own_cpu_seconds)),
        *job.count_rows(what),
    ]


def verify_until(passes: int) -> list[Row]:
    daemon = ["--schema", "kafka_offsets.sql", "--restart", "python", "kafka_offsets.py"]
    until, idle = _medians(passes, ["--until", _GOAL, *daemon], ["--until-idle", "2", *daemon])
    what = "verify kafka_offsets --until, CPU without the program"
    return [compared(what, until.own_cpu_seconds, "--until-idle", idle.own_cpu_seconds, SECONDS, False, 1.2)]


def verify_api(passes: int) -> list[Row]:
    with tempfile.TemporaryDirectory() as folder, _api() as url:
        schema, job = Path(folder, "schema.sql"), Path(folder, "job.py")
        schema.write_text(_API_SCHEMA)
        job.write_text(_API_JOB)
        options: list[str | Path] = ["--schema", schema, "--restart", "--isolated", "--source", urlsplit(url).netloc]
        [ours] = _medians(passes, [*options, "python", job, url])
    what = "verify an API job"
    return [Row(what, SECONDS.format(ours.seconds)), *ours.count_rows(what)]


def verify_warm(passes: int) -> list[Row]:
    rows = []
    for program in _WARM_PROGRAMS:
        arguments = arguments_for(program)
        warm, cold = _medians(passes, arguments, ["--cold", *arguments])
        what = f"verify {program}"
        if warm.why_cold:
            rows.append(Row(what, "", f"starts were cold, because {warm.why_cold}"))
        rows += [
            compared(what, warm.seconds, "--cold", cold.seconds, SECONDS, False, _LONGEST_WARM),
            compared("  CPU of all processes", warm.cpu_seconds, "--cold", cold.cpu_seconds, SECONDS, False),
            compared("  starts", warm.starts, "--cold", cold.starts, _COUNT),
        ]
    return rows


class _Medians:
    """The median figures of several passes of one command."""

    def __init__(self, passes: Sequence[Measured]) -> None:
        self.seconds = statistics.median(each.seconds for each in passes)
        self.cpu_seconds = statistics.median(each.cpu_seconds for each in passes)
        self.own_cpu_seconds = statistics.median(each.own_cpu_seconds for each in passes)
        self.runs = statistics.median(each.report["executions"] for each in passes)
        self.starts = statistics.median(each.report["starts"] for each in passes)
        self.why_cold = passes[0].report["why_cold"]

    def count_rows(self, what: str) -> list[Row]:
        return [Row(f"{what}, runs", _COUNT.format(self.runs)), Row(f"{what}, starts", _COUNT.format(self.starts))]


def _medians(passes: int, *commands: Sequence[str | Path]) -> list[_Medians]:
    """Run the commands in turns, and return the figures of each."""
    path = install_loaders()
    WORKING_TREE.compile()
    rounds = [[measure(command, LOADERS, path) for command in commands] for _ in range(passes)]
    return [_Medians(each) for each in zip(*rounds, strict=True)]


class _Pages(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1  # headers and body in one segment, as from a real server

    def do_GET(self) -> None:
        after = int(parse_qs(urlsplit(self.path).query)["after"][0])
        ids = range(after + 1, _EVENTS + 1)[:_PAGE]
        body = json.dumps([{"id": number, "name": f"event {number}"} for number in ids]).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def handle(self) -> None:
        with suppress(ConnectionError):  # verify's faults
            super().handle()

    def log_message(self, format: str, *args: object) -> None:
        pass


@contextmanager
def _api() -> Iterator[str]:
    with ThreadingHTTPServer((LOOPBACK, 0), _Pages) as server:
        server.socket.listen(128)  # concurrent runs connect at once
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://{LOOPBACK}:{server.server_port}/events"
        finally:
            server.shutdown()
