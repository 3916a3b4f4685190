"""Concurrent runs and warm starts are the default, and never change a verdict."""

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace
from xml.etree import ElementTree

import psutil
import pytest

from clickhouse_sim.verify import verification
from clickhouse_sim.verify.invocation import report_text
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.program.warm import starts
from clickhouse_sim.verify.search.execution import shortcuts
from clickhouse_sim.verify.search.scheduling.throttle import Throttle
from clickhouse_sim.verify.search.tasks import Worker
from tests.clickhouse_sim.verify.constructed import verified
from tests.clickhouse_sim.verify.program.test_orphans import is_running, wait_until
from tests.clickhouse_sim.verify.programs import EXAMPLES, PASSED, PRELUDE, TABLE, finding

pytestmark = pytest.mark.usefixtures("no_clock_tick")

FAULTS = "--key events=id --faults lost-request,lost-response"
BOTH = "import library\nfor batch in BATCHES[:2]: "


@pytest.fixture(autouse=True)
def shortcuts_in_small_plans(tmp_path, monkeypatch, import_path):
    monkeypatch.setattr(shortcuts, "_FEWEST_CELLS", 0)
    monkeypatch.setattr(shortcuts, "_LEAST_SAVED_SECONDS", 0)
    monkeypatch.setattr(starts, "_FEWEST_MODULES", 1)
    (libraries := tmp_path / "site-packages").mkdir()
    slow = "import os, uuid; PID, ID = os.getpid(), uuid.uuid4().hex; sum(range(20_000_000))"
    (libraries / "library.py").write_text(slow)
    monkeypatch.setenv("PYTHONPATH", str(libraries), prepend=os.pathsep)


def report_of(result):
    return json.loads(result.stdout)


@pytest.mark.slow
def test_a_program_that_shares_nothing_gets_both(verify):
    result = verify(FAULTS, BOTH + "retry(batch)")
    report = report_of(result)
    assert (finding(result), report["jobs"] > 1, report["warm_starts"], report["hint"]) == (PASSED, True, True, "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "code", "hint"),
    [
        ("--jobs 1 --cold", "", ""),
        ("--cold --jobs 4", "open('{folder}/log', 'w').write('.')", "because the program changes {folder}/log"),
        ("--setup true --cold", "", "because --setup"),
        ("--cold", "open('{folder}/log', 'w').write('.')", "because the program changes {folder}/log"),
    ],
)
def test_the_report_says_why_runs_went_one_at_a_time(verify, tmp_path, options, code, hint):
    report = report_of(verify(f"--faults lost-request {options}", f"{code}\nretry(EVENTS)".format(folder=tmp_path)))
    assert (report["exit_code"], report["jobs"], report["warm_starts"]) == (0, 1, False)
    assert hint.format(folder=tmp_path) in report["hint"]
    assert bool(hint) == bool(report["hint"])
    assert report["why_serial"] in (report["hint"] or "--jobs 1 was given")
    assert report["why_serial"]
    assert report["why_cold"] == "--cold was given"


@pytest.mark.slow
def test_the_report_says_why_starts_were_cold(tmp_path):
    command = ["env", f"PYTHONPATH={EXAMPLES}", sys.executable, "-c", PRELUDE + "retry(EVENTS)"]
    report = verification.verify(Options(tuple(command), tmp_path / "schema.sql", faults=("lost-request",)), TABLE)
    line = "Starts were cold, because warm starts are only for Python 3.10 or later"
    assert (line in report_text(report), line in report_text(report, verbose=True)) == (False, True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "ending", "kind"),
    [
        ("", "pass", "no-inserts"),
        ("", "sys.exit(1)", "program-failed"),
        ("", "sql('TRUNCATE TABLE events')", "no-rows"),
        ("--jobs 1", "sys.exit(1)", "program-failed"),
        ("--faults lost-response --position 1", "pass", "no-inserts"),
    ],
)
def test_a_program_that_inserts_only_into_a_source_is_started_once(verify, options, ending, kind):
    with socket.create_server(("127.0.0.1", 0)) as server:
        host, port = server.getsockname()
        program = f"import socket; socket.create_connection(({host!r}, {port})); {ending}"
        report = report_of(verify(f"--source {port}=off {options}", program))
    (cause,) = [run["cause"] for run in report["runs"]]
    assert (report["exit_code"], report["starts"], cause["kind"]) == (3, 1, kind)
    assert cause["explanation"].startswith(f"The program opened a connection to {host}:{port} and sent no insert")


@pytest.mark.slow
@pytest.mark.parametrize(("is_safe", "exit_code"), [(True, 0), (False, 1)])
def test_a_file_that_only_a_fault_creates_in_a_fixed_folder(verify, tmp_path, is_safe, exit_code):
    """The program notes the batch that failed, and its restart begins there or, wrongly, after it."""
    program = f"""
path, first = {str(tmp_path / "failed")!r}, 0
if os.path.exists(path): first = int(open(path).read()) + {int(not is_safe)}; os.remove(path)
for number in range(first, 2):
    if insert(BATCHES[number]): open(path, "w").write(str(number)); sys.exit(1)
"""
    report = report_of(verify(f"{FAULTS} --restart --cold", program))
    assert (report["exit_code"], report["jobs"]) == (exit_code, 1)
    assert any(f"the program changes {tmp_path}/failed" in note for note in report["notes"])


@pytest.mark.slow
@pytest.mark.parametrize("token", ["library.ID", "str(hash('batch'))"])
def test_a_token_from_the_time_of_import_is_still_found(verify, token):
    program = BOTH + f"insert(batch, insert_deduplication_token={token} + str(batch)) and sys.exit(1)"
    result = verify("--faults lost-response --restart", program)
    assert (finding(result), report_of(result)["warm_starts"]) == (("duplicated", "changed-token"), True)


@pytest.mark.slow
def test_some_restarts_are_cold_since_two_parents_can_agree_by_chance(verify):
    token = "'same' if library.PID != os.getpid() else library.ID"
    program = BOTH + f"insert(batch, insert_deduplication_token=({token}) + str(batch)) and sys.exit(1)"
    assert finding(verify("--faults lost-response --restart", program)) == ("duplicated", "changed-token")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("if_warm", "note"),
    [
        ("sql('SELECT 1'); retry(batch)", "All starts were cold, which is slower, because a warm run sent other"),
        ("insert(batch)", "left wrong rows, but not when it ran alone after cold starts"),
    ],
)
def test_what_only_a_warm_start_does_is_no_finding(verify, if_warm, note):
    program = BOTH + f"\n  if library.PID != os.getpid(): {if_warm}\n  else: retry(batch)"
    result = verify("--faults lost-request", program)
    report = report_of(result)
    assert (finding(result), report["warm_starts"]) == (PASSED, False)
    assert any(note in text for text in report["notes"])


def test_a_gap_that_occurs_only_among_other_jobs_does_not_count(monkeypatch):
    parent = os.getpid()

    async def program(session):
        while True:
            try:
                return await session.insert("events", [1])
            except Exception:
                if os.getpid() != parent:
                    raise

    monkeypatch.setattr(Throttle, "admits", lambda self, running, busy: running < self.limit)
    report, _ = verified(monkeypatch, program, jobs=4, faults=("lost-request", "lost-response"))
    assert (report.passed, report.jobs, report.notes) == (True, 4, [])


def test_a_confirmation_does_not_repeat_a_wait_that_was_in_vain(monkeypatch):
    run, waits, confirmations = Worker.run, frozenset({"for a retry"}), []

    def run_with_wait(worker, on_decision):
        result = run(worker, on_decision)
        if worker._task.is_confirmation:
            confirmations.append(worker._task.patience.waited_in_vain)
        elif result.is_wrong:
            result.patience = replace(result.patience, waited_in_vain=waits)
            result.notes.append("No retry came.")
        return result

    async def program(session):
        with suppress(Exception):
            await session.insert("events", [1])

    monkeypatch.setattr(Worker, "run", run_with_wait)
    report, _ = verified(monkeypatch, program, jobs=4, faults=("lost-request",))
    assert (report.passed, confirmations, report.notes) == (False, [waits], ["No retry came."])


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_a_signal_leaves_the_reports_so_far_and_nothing_else(tmp_path, number):
    hangs = f"""
import clickhouse_connect
for batch in BATCHES:
    while error := insert(batch):
        if "READ_ONLY" in error: open(os.path.join({str(tmp_path)!r}, f"{{os.getpid()}}.ready"), "w"); time.sleep(600)
"""
    (tmp_path / "schema.sql").write_text(TABLE)
    (temporary := tmp_path / "tmp").mkdir()
    command = [sys.executable, "-m", "clickhouse_sim", "verify", "--schema", "schema.sql", "--junit", "junit.xml"]
    with psutil.Popen(
        [*command, "--format", "json", "--", sys.executable, "-c", PRELUDE + hangs],
        cwd=tmp_path,
        env={**os.environ, "TMPDIR": str(temporary)},
        stdout=subprocess.PIPE,
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    ) as run:
        wait_until(lambda: any(tmp_path.glob("*.ready")) or run.poll() is not None)
        started = run.children(recursive=True)
        run.send_signal(number)
        output = run.communicate()[0]
    try:
        wait_until(lambda: not any(map(is_running, started)) and not any(temporary.iterdir()))
    finally:
        for process in filter(is_running, started):
            process.kill()
    if number != signal.SIGKILL:
        report = json.loads(output)
        assert (run.returncode, report["verdict"], report["warm_starts"]) == (130, "inconclusive", True)
        assert any(cells["fault"] == "lost-request" and not cells["gap"] for cells in report["coverage"])
        assert ElementTree.parse(tmp_path / "junit.xml").getroot().get("errors") == "1"
