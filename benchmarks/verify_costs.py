"""Complete passes of `chsim verify`, in turns with release 0.6.0: a job, a daemon with `--until`, and an API job."""

from __future__ import annotations

import json
import statistics
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

from benchmarks.processes import LOOPBACK
from benchmarks.releases import RELEASE_0_6, WORKING_TREE
from benchmarks.report import Row, compared
from benchmarks.verify_times import LOADERS, SECONDS, Measured, compiled_release, install_loaders, measure

_GOAL = "SELECT uniqExact(kafka_offset) = 9 FROM page_views"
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
    ours, before = _with_release(passes, ["--schema", "cdc_upsert.sql", "python", "cdc_upsert.py"])
    what = "verify cdc_upsert"
    return [
        _row(f"{what}, CPU of all processes", ours, "0.6.0", before, lambda each: each.cpu_seconds, 0.8),
        _row(f"{what}, CPU without the program", ours, "0.6.0", before, lambda each: each.own_cpu_seconds),
        *_runs(what, ours, before),
    ]


def verify_until(passes: int) -> list[Row]:
    daemon = ["--schema", "kafka_offsets.sql", "--restart", "python", "kafka_offsets.py"]
    until, old_until, idle, old_idle = _with_release(
        passes, ["--until", _GOAL, *daemon], ["--until-idle", "2", *daemon]
    )
    what = "verify kafka_offsets --until, CPU without the program"
    return [
        _row(what, until, "--until-idle", idle, lambda each: each.own_cpu_seconds, 1.2),
        _row("  the same in 0.6.0", old_until, "--until-idle", old_idle, lambda each: each.own_cpu_seconds),
    ]


def verify_api(passes: int) -> list[Row]:
    with tempfile.TemporaryDirectory() as folder, _api() as url:
        schema, job = Path(folder, "schema.sql"), Path(folder, "job.py")
        schema.write_text(_API_SCHEMA)
        job.write_text(_API_JOB)
        options: list[str | Path] = ["--schema", schema, "--restart", "--isolated", "--source", urlsplit(url).netloc]
        ours, before = _with_release(passes, [*options, "python", job, url])
    what = "verify an API job"
    return [_row(what, ours, "0.6.0", before, lambda each: each.seconds, 1.25), *_runs(what, ours, before)]


def _with_release(passes: int, *commands: Sequence[str | Path]) -> list[Sequence[Measured]]:
    """Return the passes of this tree and then those of the release, for each command."""
    path = install_loaders()
    WORKING_TREE.compile()
    with compiled_release(RELEASE_0_6) as earlier:
        cases = [(tree, command) for command in commands for tree in (WORKING_TREE, earlier)]
        rounds = [[measure(tree, command, LOADERS, path) for tree, command in cases] for _ in range(passes)]
    return list(zip(*rounds, strict=True))


def _row(
    what: str,
    ours: Sequence[Measured],
    beside: str,
    theirs: Sequence[Measured],
    figure: Callable[[Measured], float],
    target: float | None = None,
    form: str = SECONDS,
) -> Row:
    mine, other = (statistics.median(map(figure, passes)) for passes in (ours, theirs))
    return compared(what, mine, beside, other, form, False, target)


def _runs(what: str, ours: Sequence[Measured], theirs: Sequence[Measured]) -> list[Row]:
    return [
        _row(f"{what}, runs", ours, "0.6.0", theirs, lambda each: each.report["executions"], form="{:,.0f}"),
        _row(f"{what}, starts", ours, "0.6.0", theirs, lambda each: each.report["starts"], form="{:,.0f}"),
    ]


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
