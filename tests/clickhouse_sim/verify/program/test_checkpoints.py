"""Loaders whose checkpoint is wrong after an exit, after SIGTERM, or after a kill between two of its files."""

import errno
import json
from unittest.mock import Mock

import pytest

from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.program.launch import checkpoints
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, STAGING, failures, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

STATE = f"""{PIPELINE}
import pathlib, signal
os.chdir(os.environ["CHSIM_STATE_DIR"])
def load(name): return int(pathlib.Path(name).read_text()) if os.path.exists(name) else 0
def write(name, number): pathlib.Path(name).write_text(str(number))
def save(name, number): write("new", number); os.replace("new", name)
stop = []
"""
STOPS = """
signal.signal(signal.SIGTERM, lambda *_: stop.append(1))
for n in range(load("offset"), 2):
    is_stored = False
    while not (stop or is_stored):
        try: once(values("events", [n])); is_stored = True
        except OSError: pass
    if {saves}: save("offset", n + 1)
    if stop: break
while {is_daemon} and not stop: time.sleep(0.01)
"""
FILES = """
for n in range(load("offset"), 3):
    put("events", n, insert_deduplication_token=load({token!r}))
    for name in {names}: {save}(name, n + 1)
"""
TORN = ("lost", "torn-checkpoint")
IN_CHECKPOINT = "--faults kill-program-in-checkpoint"


@pytest.mark.parametrize(
    ("saves", "options", "expected"),
    [
        ("True", "", ("lost", "early-checkpoint")),
        ("is_stored", "", PASSED),
        ("is_stored", "--until-idle 1 --position 1", PASSED),
    ],
)
def test_a_shutdown_in_an_outage_must_not_save_the_offset(verify, saves, options, expected):
    program = STATE + STOPS.format(saves=saves, is_daemon=bool(options))
    assert finding(verify(f"--faults stop-program-in-outage {options}", program, STAGING)) == expected


def test_a_shutdown_must_not_save_the_position_of_the_reader(verify):
    program = "signal.signal(signal.SIGTERM, lambda *_: sys.exit(save('offset', 2)))\n"
    program += "for n in range(load('offset'), 2): put('events', n)"
    assert finding(verify("--faults stop-program", STATE + program, STAGING)) == ("lost", "early-checkpoint")


def test_a_shutdown_between_statements_must_flush_the_buffer(verify):
    program = """
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
if not load("offset"):
    put("events", 1)
    if signal.sigpending(): sys.exit()
    if not signal.sigtimedwait([signal.SIGTERM], 2): put("events", 2)
    save("offset", 2)
"""
    (run,) = failures(
        verify("--faults stop-program,stop-program-late-in-pause --position 1", STATE + program, STAGING)
    )
    assert (run["fault"], run["verdict"], run["cause"]["kind"]) == (
        "stop-program-late-in-pause",
        "lost",
        "early-checkpoint",
    )


@pytest.mark.parametrize(("between", "expected"), [("db.commit()", TORN), ("pass", PASSED)])
def test_the_program_is_killed_between_two_commits_to_an_open_file(verify, between, expected):
    program = f"""
import sqlite3
db = sqlite3.connect("state.db")
db.executescript("PRAGMA journal_mode = WAL; CREATE TABLE IF NOT EXISTS t AS SELECT 0 AS n, 0 AS batch")
while (row := db.execute("SELECT * FROM t").fetchall()[0])[0] < 2:
    put("events", row[0], insert_deduplication_token=row[1])
    db.execute("UPDATE t SET n = n + 1"); {between}
    db.execute("UPDATE t SET batch = batch + 1"); db.commit()
"""
    assert finding(verify(f"{IN_CHECKPOINT} --position 1", STATE + program, STAGING)) == expected


def test_a_job_that_finishes_despite_the_signal_is_not_started_again(verify):
    program = "signal.signal(signal.SIGTERM, signal.SIG_IGN); put('events', 1, deduplicate_insert='disable')"
    assert finding(verify("--faults stop-program", STATE + program, STAGING)) == PASSED


@pytest.mark.parametrize(
    ("token", "names", "save", "expected"),
    [
        ("batch", ["offset", "batch"], "write", TORN),
        ("batch", ["log", "stats", "offset", "batch"], "save", TORN),
        ("offset", ["log", "offset", "stats"], "write", PASSED),
        ("offset", ["offset"], "save", ("inconclusive", "not-fired")),
    ],
)
def test_the_program_is_killed_between_its_files(verify, token, names, save, expected):
    program = STATE + FILES.format(token=token, names=names, save=save)
    result = verify(f"{IN_CHECKPOINT} --position 1", program, STAGING)
    assert finding(result) == expected
    if expected == TORN:
        (run,) = failures(result)
        assert "'offset'" in run["cause"]["explanation"]


NEW_LOAD = """
def load_state():
    try: return open("state").read().split()
    except FileNotFoundError: return []
name, done = load_state() or (uuid.uuid4().hex, 0)
{first}
for n in range(int(done), 2):
    put("events", n, insert_deduplication_token=f"{{name}} {{n}}")
    {save}("state", f"{{name}} {{n + 1}}")
"""
IN_REWRITE = "--faults kill-program-in-rewrite"


@pytest.mark.parametrize(
    ("first", "save", "position"),
    [
        ("write('state', f'{name} {done}')", "write", 1),
        ("", "write", 1),
        ("", "write", 2),
        (
            "from concurrent.futures import ThreadPoolExecutor\n"
            "def on_thread(*arguments): ThreadPoolExecutor().submit(write, *arguments).result()",
            "on_thread",
            2,
        ),
    ],
    ids=["rewritten", "created", "created and then rewritten", "rewritten by a thread"],
)
def test_the_program_is_killed_while_its_checkpoint_is_empty(verify, first, save, position):
    program = STATE + NEW_LOAD.format(first=first, save=save)
    assert finding(verify(f"{IN_REWRITE} --position {position}", program, STAGING)) == ("duplicated", TORN[1])


def test_a_checkpoint_that_is_renamed_is_never_empty(verify):
    program = STATE + NEW_LOAD.format(first="", save="save")
    assert finding(verify(IN_REWRITE, program, STAGING)) == ("inconclusive", "not-fired")


def test_the_program_is_killed_in_each_file_that_it_creates(verify):
    program = f"{STATE}put('events', 1)\nfor name in 'abc': write(name, 1)"
    result = verify("--faults kill-program-in-rewrite", program, STAGING)
    assert finding(result) == PASSED
    assert [run["fault"] for run in json.loads(result.stdout)["runs"]].count("kill-program-in-rewrite") == 3


def test_a_kill_in_an_append_is_harmless(verify):
    program = f"{STATE}for n in range(2):\n    put('events', n)\n    with open('log', 'a') as log: log.write('x')"
    assert finding(verify(IN_REWRITE, program, STAGING)) == PASSED


def test_a_checkpoint_that_cannot_be_read_when_it_is_empty_is_a_gap(verify):
    program = STATE + FILES.format(token="offset", names=["offset"], save="write")
    (run,) = failures(verify(f"{IN_REWRITE} --position 2", program, STAGING))
    assert (run["gap"], run["cause"]["kind"]) == ("restart-failed", "torn-checkpoint")


def test_a_kill_whose_change_does_not_come_is_a_gap(verify, unrestored):
    program = f"runs = open({str(unrestored / 'runs')!r}, 'a'); runs.write('x'); put('events', 1)\n"
    program += "if runs.tell() < 3: save('a', 1); save('b', 1)"
    assert finding(verify(IN_CHECKPOINT, STATE + program, STAGING)) == ("inconclusive", "not-fired")


def test_a_signal_whose_pause_does_not_come_has_not_fired(verify, monkeypatch):
    monkeypatch.setattr(History, "pauses", lambda history: {(history.statements[0].shape, 1): 3600})
    result = verify("--schedule stop-program-late-in-pause@insert:1", f"{STATE}put('events', 1)", STAGING)
    assert finding(result) == ("inconclusive", "not-fired")


def test_the_first_changes_of_a_file_are_a_sample_of_all(verify):
    program = f"{STATE}put('events', 1)\nfor n in range(20): save('offset', n)"
    coverage = json.loads(verify("--faults lost-request", program, STAGING).stdout)["coverage"]
    assert [len(cells["inserts"]) for cells in coverage if cells["fault"] == "kill-program-in-checkpoint"] == [16]


def test_these_faults_run_by_default(verify):
    program = STATE + FILES.format(token="batch", names=["offset", "batch"], save="save")
    report = json.loads(verify("--schedule kill-program-in-checkpoint@statement:2", program, STAGING).stdout)
    planned = {cells["fault"] for cells in report["coverage"] if cells["inserts"] == [1, 2, 3]}
    assert report["verdict"] == "lost"
    assert planned >= {"kill-program-in-checkpoint", "stop-program", "stop-program-in-outage"}


@pytest.mark.parametrize("has_inotify", [False, True])
def test_files_that_cannot_be_watched_are_a_gap(verify, monkeypatch, has_inotify):
    if has_inotify:
        monkeypatch.setattr(checkpoints.INotify, "add_watch", Mock(side_effect=OSError(errno.ENOSPC, "No space")))
    else:
        monkeypatch.delattr(checkpoints.fcntl, "F_SETSIG")
    result = verify("--statement 1 --delay 0.01 --split 1/50", f"{STATE}put('events', 1); save('offset', 1)", STAGING)
    assert (result.exit_code, "inotify" in failures(result)[0]["cause"]["explanation"]) == (3, True)


@pytest.mark.parametrize(
    "schedule", ["lost-request@statement:1+1", "kill-program-in-checkpoint@insert:1", "short-result@statement:1"]
)
def test_a_place_that_the_fault_cannot_have_is_a_usage_error(verify, schedule):
    assert verify(f"--schedule {schedule}", f"{STATE}put('events', 1)", STAGING).exit_code == 2


@pytest.mark.parametrize("fault", ["too-many-parts-outage", "late-request"])
@pytest.mark.parametrize(("ending", "has_continued"), [("sys.exit(1)", False), ("pass", True)])
def test_a_program_that_exited_is_not_said_to_have_continued(verify, fault, ending, has_continued):
    program = f"""
os.chdir(os.environ["CHSIM_STATE_DIR"])
if not os.listdir():
    os.mkdir("done")
    if all(insert(EVENTS, session_id="job") for _ in range(2)): {ending}
"""
    result = verify(f"--faults {fault} --position 1 --restart", program)
    verdict, kind = finding(result)
    assert verdict == "lost"
    assert (kind != "early-checkpoint") is has_continued
    assert ("The program continued" in result.stdout) is has_continued


def test_a_swap_that_a_restart_skipped_keeps_its_own_remedy(verify):
    program = f"""{PIPELINE}
os.chdir(os.environ["CHSIM_STATE_DIR"])
if not os.listdir():
    put("stage", 1)
    os.mkdir("done")
    once("EXCHANGE TABLES events AND stage ON CLUSTER default")
"""
    result = verify("--faults lost-request --statement 2 --restart", program, STAGING)
    assert finding(result) == ("lost", "early-checkpoint")
    assert "do not retry the swap" in result.stdout


def test_a_program_that_wrote_before_its_exit_has_continued(verify):
    program = f"""{STATE}
if not load("done"):
    save("done", 1)
    try: put("stage", 1); once("ALTER TABLE events REPLACE PARTITION tuple() FROM stage"); put("events", 2)
    except OSError: put("events", 2); sys.exit(1)
"""
    result = verify("--faults lost-request --statement 2 --restart --replicas 1", program, STAGING)
    assert finding(result) == ("lost", "ignored-error")


def test_a_restart_that_undoes_a_swap_is_reported_as_that(verify):
    program = f"""{STATE}
if load("started"):
    once("RENAME TABLE events TO other, stage TO events, other TO stage")
else:
    put("stage", 1)
    save("started", 1)
    once("EXCHANGE TABLES events AND stage")
"""
    result = verify("--faults lost-response --statement 2 --restart --replicas 1 --tables events", program, STAGING)
    assert "undid the swap" in result.stdout
