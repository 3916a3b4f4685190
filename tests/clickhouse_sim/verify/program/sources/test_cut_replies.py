"""An HTTP source answers 500, stops in the middle of a reply, or repeats one error until the program gives up."""

import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from clickhouse_sim.testing import verify as run_verify
from clickhouse_sim.verify.program.sources.requests import Reply
from tests.clickhouse_sim.verify.program.sources.test_sources import finding
from tests.clickhouse_sim.verify.programs import PRELUDE, events

pytestmark = pytest.mark.usefixtures("no_clock_tick")

OK, CHUNKED = b"HTTP/1.1 200 OK\r\n", b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"


def with_length(body):
    return OK + b"Content-Length: %d\r\n\r\n" % len(body)


def first_half(data, packet_size):
    reply = Reply()
    for start in range(0, len(data), packet_size):
        reply.add(data[start : start + packet_size])
    return reply.first_half()


@pytest.mark.parametrize("packet_size", [1, 1000])
@pytest.mark.parametrize(
    ("body", "kept"),
    [
        (b"1\n2\n3\n4\n", b"1\n2\n"),
        (b"1\r\n2\r\n", b"1\r\n"),
        (b"a long first line\n2", b"a long first line\n"),
        (b"[1, 2, 3]\n\n", b"[1, "),
        (b"1", b""),
    ],
)
def test_a_body_is_cut_after_a_line_break_if_more_follows_one(body, kept, packet_size):
    assert first_half(with_length(body) + body, packet_size) == with_length(body) + kept


def test_chunks_stay_valid_and_lack_the_last_one():
    assert (
        first_half(CHUNKED + b"2\r\n1\n\r\n6\r\n2\n3\n4\n\r\n0\r\n\r\n", 1000)
        == CHUNKED + b"2\r\n1\n\r\n2\r\n2\n\r\n"
    )


@pytest.mark.parametrize(
    "data",
    [OK + b"\r\n1\n2\n", with_length(b""), b"HTTP/1.1 404 No\r\nContent-Length: 4\r\n\r\n1\n2\n", b"+OK\r\n\r\n"],
    ids=["ends with its connection", "empty", "error", "not HTTP"],
)
def test_other_replies_are_not_cut(data):
    assert first_half(data, 1000) == b""


class Export(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        lines = [b"%d\n" % number for number in (1, 2, 3, 4)]
        self.wfile.write(OK)  # so that the head can come in two packets
        if self.path == "/chunks":
            self.wfile.write(CHUNKED.removeprefix(OK))
            lines = [b"%x\r\n%b\r\n" % (len(line), line) for line in (*lines, b"")]
        else:
            self.wfile.write(with_length(b"".join(lines)).removeprefix(OK))
        self.wfile.writelines(lines)


@pytest.fixture
def verify(tmp_path):
    def verify(program, path="/length", **options):
        (tmp_path / "schema.sql").write_text(events("MergeTree"))
        url = f"http://127.0.0.1:{server.server_port}{path}"
        command = [sys.executable, "-c", f"{PRELUDE}import http.client\nURL = {url!r}\n{program}{STORES}"]
        return run_verify(command, tmp_path / "schema.sql", source=url, isolated=True, **options)

    with ThreadingHTTPServer(("127.0.0.1", 0), Export) as server:
        server.handle_error = lambda request, address: None  # a fault has closed the connection
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield verify
        server.shutdown()


STORES = "\nif lines: retry([{'id': int(line), 'name': 'n'} for line in lines])"
ITERATES, READS = "lines = list(urlopen(URL))", "lines = urlopen(URL).read().split()"
KEEPS_PART = """
try: lines = urlopen(URL).read().split()
except http.client.IncompleteRead as error: lines = error.partial.split()
"""
# It retries every error forever, except those that it counts.
COUNTS = """
lines, left = [], {attempts}
while left and not lines:
    try: lines = urlopen(URL, timeout={timeout}).read().split()
    except (OSError, http.client.HTTPException) as error: left -= {condition}
"""
LOST = ("lost", "ignored-source-error")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "path"), [(ITERATES, "/length"), (KEEPS_PART, "/chunks")], ids=["length", "chunks"]
)
def test_a_program_that_uses_half_a_reply_loses_rows(verify, program, path):
    report = verify(program, path, faults="source-cut-reply")
    assert (finding(report), report.findings()[0][0].differences[0].lost) == (LOST, 2)


@pytest.mark.slow
@pytest.mark.parametrize("restart", [None, False])
def test_a_program_that_stops_with_an_error_has_lost_nothing(verify, restart):
    assert verify(READS, faults="source-cut-reply,lost-request", restart=restart).passed


@pytest.mark.slow
@pytest.mark.parametrize(("attempts", "fault"), [(1, "source-500"), (3, "source-500-outage")])
def test_a_program_that_takes_500_for_the_end_loses_rows(verify, attempts, fault):
    program = COUNTS.format(attempts=attempts, timeout=None, condition="getattr(error, 'code', 0) == 500")
    assert finding(verify(program, faults=fault)) == LOST


@pytest.mark.slow
@pytest.mark.usefixtures("all_long_outages")
@pytest.mark.parametrize(
    ("signal", "condition"),
    [
        ("429", "getattr(error, 'code', 0) == 429"),
        ("lost-request", "isinstance(error, ConnectionResetError)"),
        ("cut-reply", "isinstance(error, http.client.IncompleteRead)"),
        ("stalled-request", "isinstance(error, TimeoutError)"),
    ],
)
def test_a_limit_for_one_class_of_errors_is_reached(verify, signal, condition):
    attempts, timeout = (3, 2) if signal == "stalled-request" else (15, None)
    program = COUNTS.format(attempts=attempts, timeout=timeout, condition=condition)
    assert finding(verify(program, schedule=f"long-source-outage:{signal}@start+GET")) == LOST


@pytest.mark.slow
@pytest.mark.usefixtures("all_long_outages")
def test_a_daemon_gets_long_outages_too(verify):
    program = COUNTS.format(attempts=15, timeout=None, condition="getattr(error, 'code', 0) == 500")
    daemon = f"""
done = os.environ["CHSIM_STATE_DIR"] + "/done"
if os.path.exists(done): time.sleep(300)
retry([{{'id': 0, 'name': 'start'}}]){program}{STORES}
open(done, "w").close()
time.sleep(300)
"""
    options = {"faults": "long-source-outage", "delay": 0.1, "until_idle": 1, "redelivery": 1, "fail_fast": True}
    report = verify(daemon, jobs=8, **options)
    assert finding(report) == LOST
    assert "long-source-outage:500@insert:1+GET" in report.findings()[0][0].repeat
