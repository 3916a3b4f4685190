"""`chsim verify` on programs that are restarted, need a setup or never exit."""

import sys
from contextlib import closing

import pytest

from clickhouse_sim.testing import verify
from clickhouse_sim.verify.program import daemon
from tests.clickhouse_sim.verify.daemon_clock import SLEEP_ON_CLOCK, DaemonClock
from tests.clickhouse_sim.verify.programs import EXAMPLES, PRELUDE

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

SERVE = "\ntime.sleep(600)"
ALL_ROWS = "SELECT uniqExact(id) = 6 FROM events"


@pytest.fixture(autouse=True)
def daemon_clock(monkeypatch):
    with closing(DaemonClock(monkeypatch)):
        yield


def report_of(program, **options):
    return verify([sys.executable, "-c", SLEEP_ON_CLOCK + PRELUDE + program], EXAMPLES / "schema.sql", **options)


def outcome(program, **options):
    report = report_of(program, **options)
    return report.verdict, report.runs[-1].restarts, report.statements


def test_restarts_outlast_an_outage():
    assert outcome("sys.exit(insert(EVENTS) and 1)", restart=True, faults="outage") == ("exactly once", 10, 1)


def test_a_daemon_is_stopped_only_after_the_retry_that_duplicates():
    program = "while insert(EVENTS, insert_deduplication_token=uuid.uuid4()): time.sleep(0.5)" + SERVE
    assert outcome(program, until=ALL_ROWS, faults="lost-response") == ("duplicated", 0, 1)


def test_rows_flushed_at_shutdown_count_and_the_setup_is_not_recorded(tmp_path):
    (tmp_path / "setup.py").write_text(PRELUDE + "sql('SELECT 1'); open('source', 'w').write('6')")
    program = """
import signal
count = int(open("source").read())
os.remove("source")
signal.signal(signal.SIGTERM, lambda *_: sys.exit(retry(EVENTS[2:count])))
retry(EVENTS[:2])
"""
    options = {"setup": f"{sys.executable} setup.py", "workdir": tmp_path, "assertions": ALL_ROWS, "position": 2}
    assert outcome(program + SERVE, until_idle=0.2, faults="lost-response", **options) == ("exactly once", 0, 2)


@pytest.mark.parametrize(
    ("fault", "retries", "verdict"),
    [
        ("lost-request", "time.sleep(1); retry(EVENTS)", "exactly once"),
        ("lost-request", "pass", "lost"),
        ("lost-response", "time.sleep(1); retry(EVENTS, insert_deduplication_token=1)", "duplicated"),
    ],
)
def test_a_daemon_that_backs_off_is_not_taken_for_one_that_never_retries(monkeypatch, fault, retries, verdict):
    monkeypatch.setattr(daemon, "_BACKOFF_SECONDS", 0.1)
    monkeypatch.setattr(daemon, "_QUIET_SECONDS", 0.1)
    program = f"if insert(EVENTS): {retries}" + SERVE
    assert outcome(program, until_idle=0.2, faults=fault, timeout=60 if "sleep" in retries else 9)[0] == verdict


def cause(program, **options):
    report = report_of(program + SERVE, **options)
    return report.verdict, next((run.cause.kind for run in report.runs if run.cause), None)


RESEND = "retry(EVENTS, insert_deduplication_token=uuid.uuid4())"
PAUSES = {
    "resend": (f"if insert(EVENTS): retry(EVENTS); time.sleep(0.7); {RESEND}", ("duplicated", "changed-token")),
    "cooldown": ("if insert(EVENTS): retry(EVENTS); time.sleep(0.7)\nretry([{'id': 9}])", ("exactly once", None)),
    "without a fault": (f"retry(EVENTS); time.sleep(1.5); {RESEND}", ("inconclusive", "late-insert")),
}


@pytest.mark.parametrize(("program", "expected"), PAUSES.values(), ids=PAUSES)
def test_a_daemon_that_pauses_has_not_finished(monkeypatch, program, expected):
    monkeypatch.setattr(daemon, "_LINGER_SECONDS", 2.5)
    assert cause(program, until_idle=0.3, faults="lost-request", position=1) == expected


@pytest.mark.parametrize(("first", "linger"), [("pass", 0.1), ("retry(EVENTS)", 2.5)], ids=["backoff", "resend"])
def test_a_wait_in_vain_for_one_statement_does_not_stand_for_another(monkeypatch, first, linger):
    monkeypatch.setattr(daemon, "_BACKOFF_SECONDS", 0.1)
    monkeypatch.setattr(daemon, "_QUIET_SECONDS", 0.1)
    monkeypatch.setattr(daemon, "_LINGER_SECONDS", linger)
    program = f"""
try: sql("INSERT INTO events (id) VALUES (99)")
except OSError: pass
if insert(EVENTS): {first}; time.sleep(1.5); {RESEND}"""
    assert cause(program, until=ALL_ROWS.replace("6", "7"), faults="lost-response", timeout=5)[0] == "duplicated"


def test_a_poll_after_the_last_write_is_a_gap_or_gets_faults(monkeypatch):
    monkeypatch.setattr(daemon, "_BACKOFF_SECONDS", 0.1)
    monkeypatch.setattr(daemon, "_LINGER_SECONDS", 2.5)
    program = f"retry(EVENTS); time.sleep(1.5)\ntry: sql('SELECT 7')\nexcept OSError: sql('SELECT 7'); {RESEND}"
    options = {"until_idle": 0.2, "faults": "lost-request"}
    report = report_of(program + SERVE, **options)
    [[gap]] = report.findings()
    assert (gap.gap, "such as SELECT 7" in gap.cause.explanation) == ("later-statements", True)
    monkeypatch.setattr(daemon, "_LINGER_SECONDS", 0)
    assert cause(program, linger=2.5, statement=2, **options)[0] == "duplicated"


FAILS = "\n  try: sql('SELECT throwIf(1)')\n  except OSError: pass"
AT_TIMEOUT = {
    "still failing": (FAILS, {"until": ALL_ROWS}, "inconclusive"),
    "only polling": ("\n  sql('SELECT 1')", {"until": ALL_ROWS}, "lost"),
    "duplicating": (f"\n  {RESEND}", {"until_idle": 0.5}, "duplicated"),
}


@pytest.mark.parametrize(("step", "options", "verdict"), AT_TIMEOUT.values(), ids=AT_TIMEOUT)
def test_only_duplicates_count_while_a_daemon_is_still_at_work(monkeypatch, step, options, verdict):
    monkeypatch.setattr(daemon, "_BACKOFF_SECONDS", 0.1)
    program = f"if insert(EVENTS):\n while True:\n  time.sleep(0.1){step}"
    assert cause(program, faults="lost-request", timeout=4, **options)[0] == verdict
