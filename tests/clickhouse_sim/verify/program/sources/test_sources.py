"""Verifications of programs that keep their progress in Redis, get more input, or are a service."""

import re
import shlex
import socket
import sys
from textwrap import indent

import pytest

from clickhouse_sim.testing import verify as run_verify
from clickhouse_sim.verify import options as verify_options
from clickhouse_sim.verify.program import observe
from clickhouse_sim.verify.reports.history import history_lines
from clickhouse_sim.verify.reports.text_report import run_lines
from clickhouse_sim.verify.search.execution import shortcuts
from tests.clickhouse_sim.verify.judge.causes.test_wording import MOST_WORDS, words
from tests.clickhouse_sim.verify.programs import PRELUDE, events

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

REPLACING, PLAIN = events("ReplacingMergeTree"), events("MergeTree")
# A client without imports, so that a start is quick. `ask` raises OSError, and `ask_again` retries as redis-py does.
REDIS = """
import socket
from urllib.parse import urlparse
KEY, connection = os.environ["CHSIM_RUN_ID"], None
def reply(lines):
    line = lines.readline()
    if not line: raise ConnectionError
    if line[:1] == b"*": return [reply(lines) for _ in range(int(line[1:]))]
    return lines.readline().strip().decode() if line[:1] == b"$" and line[1:2] != b"-" else line[1:].strip().decode()
def ask(*words):
    global connection
    try:
        connection = connection or socket.create_connection(("127.0.0.1", urlparse(os.environ["REDIS_URL"]).port))
        connection.sendall(" ".join(map(str, words)).encode() + b"\\r\\n")
        return reply(connection.makefile("rb"))
    except OSError:
        connection = None
        raise
def ask_again(*words):
    while True:
        try: return ask(*words)
        except OSError: pass
def store(ids, **settings): retry([{"id": int(n), "name": "n"} for n in ids], **settings)
"""
LIST = "while batch := ask('LRANGE', KEY, 0, 1):\n    store(batch)\n    {}('LTRIM', KEY, len(batch), -1)"
POP = "while batch := ask('LPOP', KEY, 2): store(batch)"
MOVE = """
{}
while (item := ask('LMOVE', KEY, KEY + 'taken', 'LEFT', 'RIGHT')) != '-1':
    store([item])
    ask('LREM', KEY + 'taken', 1, item)
"""
REQUEUE = "while ask('LMOVE', KEY + 'taken', KEY, 'RIGHT', 'LEFT') != '-1': pass"


def push(*ids):
    return f'redis-cli -u "$REDIS_URL" RPUSH $CHSIM_RUN_ID {" ".join(map(str, ids))}'


@pytest.fixture
def verify(tmp_path, monkeypatch, request):
    def verify(program, schema=REPLACING, **options):
        if "ask" in program:
            monkeypatch.setenv("REDIS_URL", request.getfixturevalue("redis_url"))
            options = {"setup": push(1, 2, 3, 4), "isolated": True, "source": "$REDIS_URL", **options}
        (tmp_path / "schema.sql").write_text(schema)
        return run_verify([sys.executable, "-c", PRELUDE + REDIS + program], tmp_path / "schema.sql", **options)

    return verify


@pytest.fixture
def service(redis_url):
    return redis_url.removeprefix("redis://").removesuffix("/0")


def finding(report):
    return report.verdict, next((runs[0].cause.kind for runs in report.findings()), None)


def test_a_safe_consumer_survives_every_fault_of_its_source(verify, service, capsys):
    faults = "source-lost-reply,source-lost-request,source-outage,kill-program-before-source-request"
    report = verify(LIST.format("ask"), faults=faults, restart=True)
    assert (report.passed, report.jobs > 1) == (True, True)
    assert {cells.fault: cells.count for cells in report.coverage if cells.fault and not cells.gap} == dict.fromkeys(
        faults.split(","), 5
    )
    assert f"Other service {service}: faulted with broken connections." in capsys.readouterr().out


SAFE = LIST.format("ask")
NUMBERED = """
while batch := ask('LRANGE', KEY, 0, 1):
    store(batch, insert_deduplication_token=ask('GET', KEY + 'n'))
    {}
"""
TWO_STEPS = "ask('LTRIM', KEY, len(batch), -1); ask('INCR', KEY + 'n')"
ONE_STEP = "ask('MULTI'); " + TWO_STEPS + "; ask('EXEC')"
KILL, KILL_AT_SOURCE = "kill-program-before-insert", "kill-program-before-source-request"
IGNORING = f"try:\n{indent(SAFE, '  ')}\nexcept OSError: pass"
# For each mistake: a fault, a program with it, the program after its remedy, and what shows it in the report.
MISTAKES = {
    "repeated acknowledgement": ("source-lost-reply", LIST.format("ask_again"), SAFE, "LTRIM (sent again)"),
    "early removal": (KILL, POP, SAFE, "LPOP -> "),
    "unreadable removal": (KILL, POP.replace("LPOP", "lPoP"), SAFE, " bytes -> "),  # as under TLS
    "unread pending rows": (KILL, MOVE.format(""), MOVE.format(REQUEUE), "LMOVE -> "),
    "ignored error": ("source-lost-reply", IGNORING, SAFE, "LRANGE -> executed, but the connection closed"),
    "two steps": (KILL_AT_SOURCE, NUMBERED.format(TWO_STEPS), NUMBERED.format(ONE_STEP), "INCR -> not delivered"),
}
CAUSES = {"ignored error": "ignored-source-error", "two steps": "reused-token"}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_each_mistake_with_a_source_shows_among_the_requests(verify, service, mistake):
    fault, mistaken, corrected, shown = MISTAKES[mistake]
    report = verify(mistaken, faults=fault, restart=True, fail_fast=True)
    run = report.findings()[0][0]
    assert finding(report) == ("lost", CAUSES.get(mistake, "not-redelivered"))
    assert any(f"to {service}: " in line and shown in line for line in run_lines(run))
    assert words(run.cause.remedy) <= MOST_WORDS
    assert verify(corrected, faults=fault, restart=True).passed


def test_requests_statements_and_restarts_are_listed_in_their_order(verify, service):
    run = verify(SAFE.replace("store(batch)", "ask('LPOP', KEY); store(batch)"), schedule=f"{KILL}@insert:1").runs[-1]
    listed = re.findall(r"LRANGE|LPOP|LTRIM|INSERT|restart 1", "\n".join(history_lines(run)))
    assert listed[:8] == ["LRANGE", "LPOP", "INSERT", "restart 1", "LRANGE", "LPOP", "INSERT", "LTRIM"]


def test_the_remedy_names_the_table_with_wrong_rows(verify):
    schema = PLAIN + "; CREATE TABLE copy AS events; CREATE MATERIALIZED VIEW v TO copy AS SELECT * FROM events"
    schema += "; CREATE TABLE audit AS events"
    log = "\nfrom urllib.request import urlopen\n"
    log += "urlopen(os.environ['CLICKHOUSE_URL'], b'INSERT INTO audit (id) VALUES (1)').read()\n"
    report = verify(POP + log, schema, schedule=f"{KILL}@insert:1", restart=True)
    assert "Make default.events a ReplicatedReplacingMergeTree" in report.findings()[0][0].cause.remedy


def test_the_remedy_keeps_a_table_without_replicas_as_it_is(verify):
    schema = "CREATE TABLE events (id UInt64, name String) ENGINE = MergeTree ORDER BY id"
    report = verify(POP, schema, schedule=f"{KILL}@insert:1", restart=True)
    assert "Make default.events a ReplacingMergeTree" in report.findings()[0][0].cause.remedy


LIMITED_DELIVERIES = """
while batch := ask('LRANGE', KEY, 0, 1):
    has_failed = insert([{"id": int(n), "name": "n"} for n in batch])
    if not has_failed or int(ask('INCR', KEY + batch[0])) == 6:
        ask('LTRIM', KEY, len(batch), -1)
"""


@pytest.mark.parametrize("batch", [1, 2])
def test_a_batch_that_is_dropped_in_an_outage_is_not_blamed_on_a_later_start(verify, batch):
    schedule = f"too-many-parts-outage@insert:{batch}"
    report = verify(LIMITED_DELIVERIES, schedule=schedule, restart=True, redelivery=0.1)
    assert finding(report) == ("lost", "dropped-in-outage")


WATERMARK = """
def attempts(action):
    for _ in range(3):
        try: return action()
        except OSError: pass
    sys.exit(1)
done = int({})
ids = [n for n in map(int, ask('LRANGE', KEY, 0, -1)) if n > done]
for batch in (ids[:3], ids[3:]):
    if batch:
        attempts(lambda: sql("INSERT INTO events (id) VALUES " + ",".join(f"({{n}})" for n in batch)))
        {}
"""


def test_a_watermark_from_the_table_skips_the_rest_of_a_partial_insert(verify):
    """A retry repairs a single error, so only an outage shows this."""
    schema, options = REPLACING.replace("ORDER", "PARTITION BY id % 2 ORDER"), {"restart": True, "fail_fast": True}
    mistaken = WATERMARK.format("attempts(lambda: sql('SELECT max(id) FROM events'))", "pass")
    assert verify(mistaken, schema, faults="memory-limit-midway,outage", **options).passed
    report = verify(mistaken, schema, faults="outage-midway", **options)
    assert finding(report) == ("lost", "skipped-insert")
    assert "only some of its partitions" in report.findings()[0][0].cause.explanation
    corrected = WATERMARK.format("ask('INCRBY', KEY + 'done', 0)", "ask('SET', KEY + 'done', batch[-1])")
    assert verify(corrected, schema, faults="outage-midway", **options).passed


def test_a_job_that_resumes_from_its_own_table_is_not_blamed_on_its_source(verify):
    program = WATERMARK.format("sql('SELECT max(id) FROM events')", "pass")
    run = verify(program, setup=push(2, 3, 4, 1), schedule=f"{KILL}@insert:2").findings()[0][0]
    assert (run.cause.kind, run.settle) == ("skipped-insert", "")
    assert run.cause.explanation.endswith("It had read their table in statement 4 (SELECT max(id) FROM events).")


RECORDED_RANGE = """
while size := int(ask('INCRBY', KEY + 'size', 0)) or int(ask('LLEN', KEY)):
    ask('SET', KEY + 'size', size)
    batch = ask('LRANGE', KEY, 0, size - 1)
    store(batch, insert_deduplication_token=f"{batch[0]}-{batch[-1]}")
    ask('MULTI'); ask('LTRIM', KEY, size, -1); ask('DEL', KEY + 'size'); ask('EXEC')
"""


def test_the_remedy_for_totals_of_a_longer_replay_is_not_just_a_token(verify):
    schema = (
        REPLACING + "; CREATE TABLE totals (name String, n UInt64) ENGINE = ReplicatedSummingMergeTree ORDER BY name"
    )
    schema += "; CREATE MATERIALIZED VIEW v TO totals AS SELECT name, count() AS n FROM events GROUP BY name"
    options = {"more_input": push(5), "restart": True, "clickhouse_version": "current"}  # it deduplicates views
    token_only = RECORDED_RANGE.replace("ask('SET', KEY + 'size', size)", "")
    report = verify(token_only, schema, schedule="kill-program-after-insert@insert:1", **options)
    assert finding(report) == ("duplicated", "rebuilt-batch")
    remedy = report.findings()[0][0].cause.remedy
    assert remedy.startswith("Record the range of each batch")
    assert words(remedy) <= MOST_WORDS
    assert verify(RECORDED_RANGE, schema, faults="kill-program-after-insert", **options).passed


def test_the_repeat_command_names_the_turn(verify):
    run = verify(LIST.format("ask_again"), faults="source-lost-reply", fail_fast=True, restart=True).findings()[0][0]
    command = shlex.split(run.repeat)
    schedule = command[command.index("--schedule") + 1]
    assert schedule == "source-lost-reply@insert:1+LTRIM"
    assert finding(verify(LIST.format("ask_again"), schedule=schedule)) == ("lost", "not-redelivered")
    assert verify(POP, schedule="source-lost-reply@start+LPOP", restart=True).verdict == "lost"


def test_a_program_with_a_service_is_killed_by_default_and_the_pass_says_what_was_not_faulted(
    verify, service, capsys
):
    report = verify(LIST.format("ask"), faults="lost-request", source=f"{service}=off")
    assert any(cells.fault == "kill-program-after-insert" for cells in report.coverage)
    assert not any(cells.fault.startswith("source-") for cells in report.coverage)
    assert report.record()["services"] == [
        {"address": service, "faulted": False, "reason": "--source excludes it", "error_responses": False}
    ]
    assert f"Other service {service}: not faulted, because --source excludes it." in capsys.readouterr().out


def test_a_service_whose_faults_did_not_run_is_not_called_faulted(verify):
    assert [service.faulted for service in verify(LIST.format("ask"), schedule="lost-request@insert:1").services] == [
        False
    ]


def test_redelivery_starts_a_job_again_after_the_lease(verify):
    """The lease here is over after one further start."""
    recover = f"if int(ask('INCR', KEY + 'starts')) > 2:\n    {REQUEUE}"
    options = {"schedule": "kill-program-before-insert@insert:2", "restart": True}
    run = verify(MOVE.format(recover), **options).findings()[0][0]
    assert (run.verdict, "lease" in run.cause.explanation.partition(",")[0]) == ("lost", True)
    assert run.settle.replace("--redelivery 300.0 ", "") == run.repeat != run.settle
    assert f"Settle: {run.settle}" in run_lines(run)
    assert not verify(MOVE.format(""), redelivery=0.1, **options).findings()[0][0].settle
    assert verify(MOVE.format(recover), redelivery=0.1, **options).passed


@pytest.mark.parametrize(
    ("schema", "verdict"), [(PLAIN, "duplicated"), (REPLACING, "exactly once")], ids=["plain", "replacing"]
)
def test_more_input_lengthens_the_last_batch_of_a_sweep(verify, schema, verdict):
    program = LIST.format("ask").replace("store(batch)", "store(batch, insert_deduplication_token=batch)")
    report = verify(
        program, schema, setup=push(1, 2, 3, 4, 5), more_input=push(6, 7), faults="source-lost-request", restart=True
    )
    assert (report.verdict, report.rows) == (verdict, {"default.events": 7})
    assert all("ReplacingMergeTree" in runs[0].cause.remedy for runs in report.findings())


def test_a_job_whose_restart_only_finishes_its_last_load_still_gets_a_start_for_more_input(verify):
    program = """
if not (batch := ask('LRANGE', KEY + 'pending', 0, -1)):
    batch = ask('LRANGE', KEY, 0, -1)
    if batch: ask('RENAME', KEY, KEY + 'pending')
if batch: store(batch)
ask('DEL', KEY + 'pending')
"""
    assert verify(program, more_input=push(5), schedule="kill-program-before-insert@insert:1").passed


def test_a_timer_that_commits_what_was_read_shows_only_after_a_wait(verify, monkeypatch):
    """The timer fires once the insert has hung, and the kill follows that, whatever the load on the machine."""
    monkeypatch.setattr(verify_options, "_HANG_SHARE", 0.1)
    monkeypatch.setattr(observe, "_REACTION_SECONDS", 30)
    program = """
state = os.environ["CHSIM_STATE_DIR"] + "/position"
for number in range(int(open(state).read()) if os.path.exists(state) else 0, 2):
    began = time.monotonic()
    while insert(BATCHES[number]):
        if time.monotonic() - began > 0.9:
            open(state, "w").write(str(number + 1))
            os._exit(1)
    open(state, "w").write(str(number + 1))
"""
    assert verify(program, schedule="lost-request@insert:1", restart=True, key="events=id").passed
    report = verify(program, schedule="kill-program-in-outage@insert:1", restart=True, key="events=id")
    assert finding(report) == ("lost", "early-checkpoint")


def test_every_run_has_its_own_id_and_a_teardown(verify, unrestored):
    note = "echo {} $CHSIM_RUN_ID >> " + str(unrestored / "log")
    program = f"os.system({note.format('program')!r}); store([1])"
    report = verify(
        program, schedule="lost-request@insert:1", setup=note.format("setup"), teardown=note.format("teardown")
    )
    steps, ids = zip(*map(str.split, (unrestored / "log").read_text().splitlines()), strict=True)
    assert steps == ("setup", "program", "teardown") * report.executions
    assert (len(set(ids)), ids[0] == ids[2], ids[0].isalnum() and ids[0].islower()) == (report.executions, True, True)


def test_runs_with_a_fixed_port_are_concurrent(verify, monkeypatch):
    monkeypatch.setattr(shortcuts, "_FEWEST_CELLS", 0)
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    program = f"os.environ['CLICKHOUSE_URL'] = 'http://localhost:{port}'; store([1]); store([2])"
    report = verify(program, port=port, faults="lost-request,lost-response")
    assert (report.passed, report.jobs > 1, report.notes, report.services) == (True, True, [], [])


WEB = """
from http.server import BaseHTTPRequestHandler, HTTPServer
class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        {before}
        self.send_response(200); self.send_header("Content-Length", "0"); self.end_headers(); self.wfile.flush()
        {after}
HTTPServer(("127.0.0.1", int(os.environ["CHSIM_PORT"])), Handler).serve_forever()
"""
STORE = "store([self.path[1:]])"
SENDER = "for n in 1 2; do until curl -sf http://127.0.0.1:$CHSIM_PORT/$n; do sleep 0.05; done; done"


def test_the_driver_survives_a_kill_and_repeats_only_what_was_not_accepted(verify):
    options = {"driver": SENDER, "schedule": "kill-program-before-insert@insert:1", "until_idle": 0.3}
    assert verify(WEB.format(before=STORE, after=""), **options).passed
    assert finding(verify(WEB.format(before="", after=STORE), **options)) == ("lost", "early-response")


def test_a_driver_that_fails_is_a_gap_and_no_loss(verify):
    report = verify(WEB.format(before=STORE, after=""), driver="echo no route; exit 7")
    assert finding(report) == ("inconclusive", "driver-failed")
    assert report.runs[0].cause.explanation == "--driver exited with status 7. Its output ends with:\nno route"
