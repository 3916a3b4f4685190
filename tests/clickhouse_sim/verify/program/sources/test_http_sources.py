"""Verifications of jobs that read an HTTP API."""

import errno
import json
import socket
import ssl
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import trustme

from clickhouse_sim.testing import BadOptions
from clickhouse_sim.testing import verify as run_verify
from clickhouse_sim.verify.program.confinement import seccomp
from tests.clickhouse_sim.verify.program.sources.test_sources import finding
from tests.clickhouse_sim.verify.programs import PRELUDE, events

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

JOB = """
import http.client
state = os.environ["CHSIM_STATE_DIR"] + "/state"
connect = http.client.HTTPConnection
def get(path):
    api = connect("127.0.0.1", int(os.environ["API_PORT"]))
    api.request("GET", path)
    response = api.getresponse()
    return response.status, json.load(response)
def store(ids): retry([{{"id": n, "name": "n"}} for n in ids])
def page(after):
{}
"""
EXPORT = """
after = 0
while not os.path.exists(state) and (ids := page(after)):
    store(ids)
    after = ids[-1]
open(state, "w").close()
"""
RAISES = "    status, ids = get(f'/events?after={after}')\n    assert status == 200\n    return ids"
STOPS = "    status, ids = get(f'/events?after={after}')\n    return ids if status == 200 else []"
TRIES_TWICE = """
    for status, ids in (get(f'/events?after={after}') for _ in range(2)):
        if status == 200: return ids
"""
STOPS_IF_REFUSED = """
    while True:
        try: return get(f'/events?after={after}')[1]
        except ConnectionRefusedError: return []
        except OSError: pass
"""


class Api(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.server.requests += 1
        after = int(self.path.rpartition("=")[2])
        body = json.dumps(list(range(after + 1, 5))[:2]).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *arguments):
        pass


@pytest.fixture
def server(monkeypatch):
    with ThreadingHTTPServer(("127.0.0.1", 0), Api) as server:
        server.requests = 0
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("API_PORT", str(server.server_port))
        yield server
        server.shutdown()


@pytest.fixture
def verify(tmp_path, server):
    def verify(page, job=EXPORT, tls=None, **options):
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        (tmp_path / "schema.sql").write_text(events("ReplacingMergeTree"))
        command = [sys.executable, "-c", PRELUDE + "import json" + JOB.format(page) + job]
        options = {"restart": True, "isolated": True, "source": "$API_PORT", **options}
        return run_verify(command, tmp_path / "schema.sql", **options)

    return verify


def test_an_api_that_is_not_named_gets_no_request(verify, server):
    with pytest.raises(BadOptions, match=f"--source 127.0.0.1:{server.server_port}\n"):
        verify(STOPS_IF_REFUSED, source=None)
    assert server.requests == 0


CURL_PAGES = """
after=0
while :; do
  until body=$(curl -s "http://127.0.0.1:$API_PORT/events?city=München&after=$after"); do :; done
  case $body in '['[0-9]*) ;; *) exit 0 ;; esac
  after=$((after + 2))
  until curl -sf -m 60 "$CLICKHOUSE_URL" -d "INSERT INTO events (id) VALUES ($after)"; do :; done
done
"""


def test_a_target_in_utf_8_gets_error_responses(server, tmp_path):
    (tmp_path / "schema.sql").write_text(events("MergeTree"))
    report = run_verify(CURL_PAGES, tmp_path / "schema.sql", source="$API_PORT", faults="source-503", fail_fast=True)
    assert finding(report) == ("lost", "ignored-source-error")


def test_a_sandbox_without_pidfd_getfd_hides_no_loss(verify, monkeypatch):
    def lack(*arguments):
        raise OSError(errno.ENOSYS, "no such call")

    monkeypatch.setattr(seccomp, "_system_call", lack)
    assert finding(verify(STOPS, faults="source-503", fail_fast=True)) == ("lost", "ignored-source-error")


def test_a_source_that_is_down_is_a_usage_error(verify, monkeypatch):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.setenv("API_PORT", str(closed.getsockname()[1]))
        with pytest.raises(BadOptions, match="accepts no connection"):
            verify(STOPS_IF_REFUSED, EXPORT + "store([9])")


def test_a_job_that_fails_with_its_source_passes_the_default_plan(verify, capsys):
    report = verify(RAISES)
    faults = {cells.fault for cells in report.coverage if not cells.gap}
    assert report.passed
    assert faults >= {"source-503", "source-429", "source-503-outage", "source-429-outage", "source-outage"}
    assert ": faulted, including HTTP error responses." in capsys.readouterr().out


@pytest.mark.parametrize("fault", ["source-503", "source-429"])
def test_a_job_that_takes_an_error_for_the_last_page_loses_rows(verify, fault):
    report = verify(STOPS, schedule=f"{fault}@insert:1+GET")
    run = report.findings()[0][0]
    assert (finding(report), run.differences[0].lost, run.settle) == (("lost", "ignored-source-error"), 2, "")
    assert [(request.after, request.request, request.outcome[:10]) for request in run.requests] == [
        (0, "GET /events?after=0", "status 200"),
        (1, "GET /events?after=2", f"status {fault[-3:]}"),
    ]


def test_a_job_that_retries_is_not_told_to_retry(verify):
    assert verify(TRIES_TWICE, faults="source-503,source-429").passed
    cause = verify(TRIES_TWICE, faults="source-503-outage", fail_fast=True).findings()[0][0].cause
    assert cause.remedy.startswith("A limit on attempts must end the program with an error.")


TRIES_30_TIMES = """
    for _ in range(30):
        try: status, ids = get(f'/events?after={after}')
        except OSError: continue
        if status == 200: return ids
"""


@pytest.mark.parametrize("fault", ["source-outage", "source-503-outage"])
def test_only_a_long_outage_reaches_a_limit_of_30_attempts(verify, long_faults, fault):
    assert verify(TRIES_30_TIMES, faults=fault).passed
    assert finding(verify(TRIES_30_TIMES, faults=f"long-{fault}")) == ("lost", "ignored-source-error")
    assert verify(TRIES_30_TIMES + "    sys.exit(1)", faults=f"long-{fault}").passed


def test_tls_is_a_gap_until_the_user_states_that_it_is_not_http(verify, capsys):
    authority, context = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    page = (
        STOPS
        + f"""
import functools, ssl
trust = ssl.create_default_context(cadata={authority.cert_pem.bytes().decode()!r})
connect = functools.partial(http.client.HTTPSConnection, context=trust)
"""
    )
    report = verify(page, faults="source-lost-reply", position=1, tls=context)
    assert finding(report) == ("inconclusive", "unfaulted-source")
    assert f"--source {report.services[0].address}=tcp" in report.findings()[0][0].cause.remedy
    assert verify(page, faults="source-lost-reply", position=1, source="$API_PORT=tcp").passed
    assert ": faulted with broken connections." in capsys.readouterr().out


def test_the_handler_of_a_refused_connection_runs(verify):
    assert verify(STOPS_IF_REFUSED, faults="source-lost-request,source-lost-reply").passed
    assert finding(verify(STOPS_IF_REFUSED, faults="source-outage")) == ("lost", "ignored-source-error")


def test_a_position_that_is_saved_after_the_newest_page_is_not_blamed_on_a_lease(verify):
    job = """
since = int(open(state).read()) if os.path.exists(state) else 0
for ids in (page(2), page(0)):
    if ids[0] > since:
        store(ids)
        open(state, "w").write("4")
"""
    run = verify(RAISES, job, schedule="kill-program-before-insert@insert:2", setup="true").findings()[0][0]
    assert (run.cause.kind, run.settle) == ("early-checkpoint", "")
    assert "newest first" in run.cause.remedy
