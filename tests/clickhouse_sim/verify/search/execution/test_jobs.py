"""`--jobs`, `--split` and the other savings leave the verdict as it is."""

import json
import os
import sys
import threading

import psutil
import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from clickhouse_sim.faults import catalog
from clickhouse_sim.verify.backends.model.tables import contents
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.verification import runs
from replica.replication.async_insert.queue import AsyncInserts
from tests.clickhouse_sim.verify.programs import PASSED, PRELUDE, TABLE, finding

pytestmark = pytest.mark.usefixtures("no_clock_tick")

FAULTS = "--key events=id --faults lost-request,lost-response,read-only"
DEFAULTS = [name for name, fault in catalog.FAULTS.items() if fault.is_default]
SAFE = "for batch in BATCHES[:2]: retry(batch)"
NEW_TOKENS = "for batch in BATCHES[:2]:\n  while insert(batch, insert_deduplication_token=uuid.uuid4().hex): pass"
THREE_ATTEMPTS = "for _ in range(3):\n  if not insert(EVENTS): break\nelse: sys.exit(1)"


@pytest.fixture(autouse=True)
def working_directory(tmp_path, monkeypatch):
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")


def summary(result):
    report = json.loads(result.stdout)
    kept = ("fault", "position", "statement", "schedule", "verdict", "repeat")
    found = [[[run[key] for key in kept] for run in report[kind]] for kind in ("runs", "unjudged")]
    return (
        result.exit_code,
        *found,
        report["notes"],
        report["assumed"],
        sorted(report["untested"]),
    )


def merge(tmp_path, *texts):
    for number, text in enumerate(texts):
        (tmp_path / f"{number}.json").write_text(text)
    files = [str(tmp_path / f"{number}.json") for number in range(len(texts))]
    return CliRunner().invoke(main, ["merge-reports", "--format", "json", *files], catch_exceptions=False)


@pytest.mark.slow
def test_jobs_and_parts_give_the_report_of_one_job(verify, tmp_path):
    options = f"{FAULTS} --explore 1"
    whole = verify(options, NEW_TOKENS)
    assert finding(whole) == ("duplicated", "changed-token")
    assert summary(verify(f"{options} --jobs 3", NEW_TOKENS)) == summary(whole)
    parts = [verify(f"{options} --split {part}/2", NEW_TOKENS).stdout for part in (2, 1)]
    assert summary(merge(tmp_path, *parts)) == summary(whole)


@pytest.mark.slow
def test_unfinished_runs_count_in_a_part_but_not_in_a_whole_that_survived_a_fault(verify, tmp_path):
    parts = [
        verify(f"--no-restart --split {DEFAULTS.index(name) + 1}/99", THREE_ATTEMPTS)
        for name in ("lost-request", "outage")
    ]
    assert [each.exit_code for each in parts] == [0, 3]
    records = [json.loads(each.stdout) for each in parts]
    for number, record in enumerate(records, start=1):
        record["split"] |= {"part": number, "parts": 2}
    whole = merge(tmp_path, *map(json.dumps, records))
    unjudged = [run["schedule"] or run["fault"] for run in json.loads(whole.stdout)["unjudged"]]
    assert (finding(whole), unjudged) == (PASSED, ["outage", "lost-response@insert:1,outage@insert:1"])


@pytest.mark.slow
def test_only_all_parts_of_one_verification_are_merged(verify, tmp_path):
    first, second = (verify(f"--faults lost-request --position 1 --split {n}/2", SAFE).stdout for n in (1, 2))
    other = verify("--faults lost-response --position 1 --split 2/2", SAFE).stdout
    assert any("other-part" in phrase for phrase in json.loads(second)["untested"])
    assert finding(merge(tmp_path, first, second)) == PASSED
    for texts, message in (
        ([second], "Part 1 of 2 is missing"),
        ([first, first], "are both part 1"),
        ([first, other], "from different verifications"),
        ([first, second[:-20]], "is not a JSON report"),
        ([first, "[]"], "is not a JSON report"),
        ([first, second.replace('"verdict": "exactly once"', '"verdict": "lost"', 1)], "is not a JSON report"),
        ([json.dumps(json.loads(first) | {"split": None})], "of a whole verification"),
    ):
        result = merge(tmp_path, *texts)
        assert (result.exit_code, message in result.stderr) == (2, True), result.stderr


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--split 3/2", "is not I/N"),
        ("--split 1", "is not I/N"),
        ("--split 1/2 --schedule lag", "omit --split"),
    ],
)
def test_options_that_cannot_work_are_refused(verify, options, message):
    result = verify(options, SAFE)
    assert (result.exit_code, message in result.stderr) == (2, True)


@pytest.mark.slow
def test_copies_that_disturb_each_other_run_again_one_at_a_time(verify):
    """The program loads nothing when it runs among jobs, whose processes are not this one."""
    program = f"if os.getppid() == {os.getpid()}: retry(EVENTS)"
    result = verify(f"{FAULTS} --jobs 3", program)
    report = json.loads(result.stdout)
    assert (finding(result), len(report["runs"])) == (PASSED, 5)
    assert sum("one at a time" in note for note in report["notes"]) == 1


@pytest.mark.slow
def test_a_file_that_comes_and_goes_in_the_working_directory_ends_the_jobs(verify):
    program = "while insert(EVENTS): open('resume', 'w').close(); os.remove('resume')"
    report = json.loads(verify("--faults lost-request,read-only --jobs 2", program).stdout)
    assert ["work/resume" in note for note in report["notes"]] == [True]
    assert report["why_serial"]


@pytest.mark.slow
@pytest.mark.parametrize(("uses_state", "starts"), [(False, 2 + 4), (True, 2 + 2)])
def test_a_restart_is_repeated_alone_unless_the_checkpoint_is_private(verify, unrestored, uses_state, starts):
    program = f"""
open({str(unrestored / "starts")!r}, "a").write("x")
if {uses_state}: open(os.environ["CHSIM_STATE_DIR"] + "/checkpoint", "w")
sys.exit(bool(insert(EVENTS)))
"""
    result = verify("--faults lost-request --restart --jobs 2 --unwatched --accept unwatched", program)
    assert (finding(result), len((unrestored / "starts").read_text())) == (PASSED, starts)
    assert json.loads(result.stdout)["jobs"] == 2


def test_an_abandoned_verification_kills_the_programs_of_its_jobs(tmp_path):
    hangs = "while error := insert(EVENTS): time.sleep(600 * ('READ_ONLY' in error))"
    command = (sys.executable, "-c", f"{PRELUDE}{hangs} # {tmp_path}")
    options = Options(command, tmp_path, faults=("lost-request", "read-only"), jobs=2, timeout=600)
    steps = runs(options, TABLE)
    assert [run.fault for run in next(steps).runs] == ["", "", "lost-request"]
    steps.close()
    children = psutil.Process().children(recursive=True)
    assert not [each for each in children if each.status() != "zombie" and str(tmp_path) in "".join(each.cmdline())]
    assert not [thread for thread in threading.enumerate() if thread.name.startswith("chsim sharing")]


@pytest.mark.slow
def test_an_unused_table_is_read_once_but_still_compared(verify, monkeypatch):
    read, rows = [], contents._Reader.read
    monkeypatch.setattr(contents._Reader, "read", lambda *a, **k: read.append(a[2].table) or rows(*a, **k))
    schema = TABLE + "".join(f"CREATE TABLE {t} AS events ENGINE = ReplicatedMergeTree ORDER BY id;" for t in "ab")
    result = verify(FAULTS, "if insert(EVENTS): insert(EVENTS, 'b')", schema)
    report = json.loads(result.stdout)
    assert (read.count("a"), report["rows"]["default.a"]) == (3, 0)
    assert "default.b" in {each["table"] for run in report["runs"] for each in run["differences"]}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "timeouts"),
    [
        ("retry(EVENTS)", [200, 200, 1, 1]),
        ("retry(BATCHES[0], wait_for_async_insert=0); retry(BATCHES[1])", [200] * 7),
    ],
)
def test_only_a_sequential_program_skips_the_wait_for_a_flush(verify, monkeypatch, program, timeouts):
    seen, insert = [], AsyncInserts.insert
    monkeypatch.setattr(
        AsyncInserts, "insert", lambda *a: seen.append(a[3].async_insert_busy_timeout_max_ms) or insert(*a)
    )
    assert finding(verify("--faults lost-response --position 1", program)) == PASSED
    assert seen == timeouts
