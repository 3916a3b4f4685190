"""Loaders whose mistake shows only at one place, after one kind of error, or after a restart."""

import json

import pytest

from clickhouse_sim.verify.search import time_limit
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, STAGING, failures, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

CLIENT = (
    PIPELINE
    + """
import re
from urllib.error import HTTPError
def code_of(error):
    found = isinstance(error, HTTPError) and re.search(r"Code: (\\d+)", error.read().decode())
    return found and int(found[1])
def ignoring(text, is_ignored=lambda error: True):
    def attempt():
        try: once(text)
        except OSError as error:
            if not is_ignored(error): raise
    attempts(attempt)
def state(name): return os.path.join(os.environ["CHSIM_STATE_DIR"], name)
"""
)
IGNORED = ("lost", "ignored-error")
SEVENTH = "for n in range(1, 15): (ignoring if n == 7 else {})(values('events', [n]))"
JOB_LOG = STAGING + "CREATE TABLE log (run String, step String) ENGINE = ReplicatedMergeTree ORDER BY run"
LOGS = "job = uuid.uuid4().hex\ndef log(step): once(f\"INSERT INTO log VALUES ('{job}', '{step}')\")\n"
SPLITS = """
def store(ids):
    def attempt():
        try: once(values("events", ids))
        except OSError as error:
            if code_of(error) != 241: raise
            store(ids[:2]); store(ids[2:])
    attempts(attempt)
store([1, 2, 3, 4])
"""


def report(result):
    return json.loads(result.stdout)


def default(verify, program, schema=STAGING, options=""):
    return verify(f"--delay 0.01 --replicas 2 {options}", CLIENT + program, schema)


@pytest.mark.sample(1)
@pytest.mark.parametrize(
    ("program", "schema", "expected"),
    [
        ("ignoring(values('events', [1]), lambda error: code_of(error) == 202)", STAGING, IGNORED),
        (SPLITS, STAGING.replace("ORDER", "PARTITION BY id % 2 ORDER"), ("duplicated", "rebuilt-batch")),
        (
            "ignoring('ALTER TABLE events REPLACE PARTITION tuple() FROM stage', code_of)",
            STAGING + "INSERT INTO stage VALUES (1, 'a')",
            IGNORED,
        ),
        (
            "if not os.path.exists(state('done')): os.mkdir(state('done')); put('events', 1)",
            STAGING,
            ("lost", "early-checkpoint"),
        ),
    ],
    ids=["unlisted code", "split after 241", "ignored REPLACE", "offset first"],
)
def test_the_default_plan_finds(verify, program, schema, expected):
    assert finding(default(verify, program, schema, "--fail-fast")) == expected


@pytest.mark.parametrize("others", ["run", "once"], ids=["retried", "restarted"])
def test_a_sweep_finds_the_seventh_batch_even_if_a_later_restart_repairs_it(verify, others):
    result = default(verify, SEVENTH.format(others), options="--faults memory-limit --restart")
    assert [(run["verdict"], run["position"]) for run in failures(result)] == [("lost", 7)]


def test_every_cell_is_covered_in_as_many_runs_for_any_length(verify):
    program = (
        "for n in range({}): attempts(lambda: (once('SYSTEM SYNC REPLICA events'), once(values('events', [n]))))"
    )
    options = "--faults lost-response --jobs 1"  # concurrent runs divide a long sweep
    short, long = (report(default(verify, program.format(n), options=options)) for n in (4, 30))
    (cells,) = (cells for cells in long["coverage"] if cells["fault"] == "lost-response")
    assert (cells["verdict"], len(cells["inserts"]), len(cells["statements"])) == ("exactly once", 30, 30)
    assert len(short["runs"]) == len(long["runs"])


def test_the_tables_after_a_restart_are_judged(verify):
    schema = STAGING + "INSERT INTO stage VALUES (1, 'a')"
    program = "put('events', 1); once(\"ALTER TABLE stage UPDATE name = name || 'x' WHERE 1\", mutations_sync=2)"
    options = "--faults lost-response"
    assert finding(default(verify, program, schema, options)) == ("duplicated", "repeated-mutation")
    unchecked = default(verify, program, schema, f"{options} --no-restart")
    assert (finding(unchecked), [run["gap"] for run in report(unchecked)["unjudged"]]) == (PASSED, ["no-restart"])


@pytest.mark.parametrize(
    ("options", "exit_code", "gaps"),
    [("", 3, ["gave-up"]), ("--accept timeout", 3, ["gave-up"]), ("--accept gave-up", 0, []), ("--restart", 0, [])],
)
def test_giving_up_at_an_insert_is_a_gap_that_says_what_a_restart_leaves(verify, options, exit_code, gaps):
    result = default(verify, "once(values('events', [1]))", options=f"--faults lost-response {options}")
    assert (result.exit_code, [run["gap"] for run in failures(result)]) == (exit_code, gaps)
    assert all("A restart left the right rows" in run["cause"]["explanation"] for run in failures(result))


@pytest.mark.parametrize(("step", "gaps"), [("once", []), ("(exiting if n == 3 else once)", [4])])
def test_a_sweep_that_uses_up_the_retries_of_a_job_is_no_gap(verify, step, gaps):
    program = "def exiting(text): ignoring(text, sys.exit)\n"
    program += f"attempts(lambda: [{step}(values('events', [n])) for n in range(6)], limit=3)"
    result = default(verify, program, options="--faults too-many-parts")
    assert (result.exit_code, [run["position"] for run in failures(result)]) == (3 if gaps else 0, gaps)


def test_no_restart_does_not_accept_an_exit_at_an_insert(verify):
    program = "put('events', 1); once(values('events', [2]))"
    result = default(verify, program, options="--faults lost-response --no-restart")
    assert (result.exit_code, [run["gap"] for run in failures(result)]) == (3, ["gave-up"])


def test_a_program_that_no_restart_can_finish_does_not_pass(verify):
    program = "os.mkdir(state('lock')); once('SELECT 1'); put('events', 1)"
    result = default(verify, program, options="--faults lost-request")
    assert (result.exit_code, [run["gap"] for run in failures(result)]) == (3, ["restart-failed"])


def test_a_gap_of_the_runs_without_faults_cannot_be_accepted(verify):
    result = default(verify, "time.sleep(600)", options="--timeout 0.2 --accept timeout")
    assert (result.exit_code, failures(result)[0]["gap"]) == (3, "no-baseline")
    assert default(verify, "", options="--accept no-baseline").exit_code == 2


@pytest.mark.parametrize(
    ("program", "verdict"),
    [
        ("log('started'); once(values('events', [1])); log('finished')", "exactly once"),
        ("log('n1'); once(values('events', [1]))", "duplicated"),
        ("once(values('events', [1])); log('total')", "duplicated"),
    ],
    ids=["job log", "parent row", "summary"],
)
def test_only_a_job_log_may_have_rows_from_each_start(verify, program, verdict):
    result = default(verify, LOGS + program, JOB_LOG, "--faults lost-response --restart")
    assert report(result)["verdict"] == verdict
    assert any("job log" in note for note in report(result)["notes"]) == (verdict == "exactly once")


def test_a_lagging_replica_may_execute_an_alter_on_cluster(verify, monkeypatch):
    monkeypatch.setattr("replica.cluster.ddl_queue.worker._INITIATOR_FIRST_SECONDS", 3600)  # a client would time out
    program = "put('stage', 1, insert_quorum=2); put('stage', 2); run('SYSTEM SYNC REPLICA {} stage')\n"
    program += "run('ALTER TABLE events ON CLUSTER default REPLACE PARTITION tuple() FROM stage')"
    assert finding(default(verify, program.format(""), options="--faults lag")) == ("lost", "stale-read")
    assert finding(default(verify, program.format("ON CLUSTER default"), options="--faults lag")) == PASSED


@pytest.mark.parametrize(("clause", "expected"), [("", ("lost", "local-state")), ("ON CLUSTER default", PASSED)])
def test_a_dictionary_that_the_program_creates_must_be_reloaded_everywhere(verify, clause, expected):
    program = f"""
run("CREATE DICTIONARY IF NOT EXISTS d ON CLUSTER default (id UInt64, name String) PRIMARY KEY id "
    "SOURCE(CLICKHOUSE(TABLE 'stage')) LAYOUT(HASHED()) LIFETIME(0)")
put("stage", 1, insert_quorum=2); run("SYSTEM RELOAD DICTIONARY {clause} d")
run("INSERT INTO events SELECT 1, dictGet(d, 'name', 1) ORDER BY ALL")
"""
    assert finding(default(verify, program, options="--faults lost-request --position 2")) == expected


def test_a_fault_can_hit_a_statement_that_only_a_recovery_sends(verify):
    program = """
try: once(values("events", [1]), deduplicate_insert="disable")
except OSError:
    ignoring("TRUNCATE events"); put("events", 1, deduplicate_insert="disable")
"""
    assert finding(default(verify, program, options="--schedule lost-response@insert:1")) == PASSED
    result = default(verify, program, options="--schedule lost-response@insert:1,lost-request@recovery")
    assert finding(result)[0] == "duplicated"


def test_a_schedule_whose_second_fault_does_not_fire_is_a_gap(verify):
    result = default(verify, "put('events', 1)", options="--schedule lost-response@insert:1,lost-request@recovery")
    assert finding(result) == ("inconclusive", "not-fired")


def test_a_read_that_only_the_runs_without_faults_repeat_is_no_gap(verify, unrestored):
    program = f"runs = open({str(unrestored / 'runs')!r}, 'a'); runs.write('x')\n"
    program += "run('SELECT 1'); put('events', 1)\nif runs.tell() < 3: run('SELECT 1')"
    result = default(verify, program, options="--faults lost-request")
    assert finding(result) == PASSED
    assert [cells["statements"] for cells in report(result)["coverage"] if cells["equivalent"]] == [[3]]


def test_a_checkpoint_that_the_setup_created_counts_as_state(verify):
    program = "if not open(state('done')).read():\n  with open(state('done'), 'w') as file: file.write('1')\n"
    program += "  put('events', 1)"
    result = default(verify, program, options="--position 1 --setup >$CHSIM_STATE_DIR/done")
    assert finding(result) == ("lost", "early-checkpoint")


def test_a_long_verification_ends_early_only_after_wrong_rows(verify, monkeypatch):
    monkeypatch.setattr(time_limit, "_FAILING_SECONDS", 0)
    options, swap = (
        "--faults lost-request,lost-response",
        "run('EXCHANGE TABLES stage AND events ON CLUSTER default')",
    )
    failed = report(default(verify, f"put('stage', 1); {swap}", options=options))
    assert [(run["statement"], run["verdict"]) for run in failed["runs"][2:]] == [(2, "lost")]
    assert finding(default(verify, "put('events', 1)", options=options)) == PASSED


def test_other_threads_overtake_the_insert_at_which_the_program_is_killed(verify):
    program = """
from concurrent.futures import ThreadPoolExecutor
def load(n): put("events", n, async_insert=1); open(state(str(n)), "w")
done = max(map(int, os.listdir(state(""))), default=0)
list(ThreadPoolExecutor(2).map(load, range(done + 1, 3)))
"""
    result = default(verify, program, options="--faults kill-program-before-insert")
    assert report(result)["verdict"] == "lost"


@pytest.mark.parametrize(("window", "expected"), [(2, ("duplicated", "window-passed")), (4, PASSED)])
def test_a_restart_cannot_rely_on_ids_beyond_the_window(verify, window, expected):
    schema = STAGING.replace(";", f" SETTINGS replicated_deduplication_window = {window};")
    program = "for n in range(4): once(values('events', [n]))"
    assert finding(default(verify, program, schema, "--faults lost-response --position 4 --restart")) == expected


def test_a_request_that_is_still_running_may_be_dropped(verify):
    program = """
url = os.environ["CLICKHOUSE_URL"] + "/?async_insert=0&query_id=load"
try: urlopen(url, values("events", [1]).encode(), timeout=2)
except TimeoutError:
    try: time.sleep(0.1); urlopen(url, values("events", [1]).encode())
    except OSError as error: assert code_of(error) == 216
"""
    assert report(default(verify, program, options="--faults stalled-request --delay 60"))["verdict"] == "lost"


VIEWS = STAGING + "CREATE TABLE last AS stage ENGINE = ReplicatedMergeTree ORDER BY id;"
VIEWS += "".join(
    f"CREATE MATERIALIZED VIEW to_{n} TO {t} AS SELECT * FROM events;" for n, t in enumerate(("stage", "last"))
)


@pytest.mark.parametrize(
    ("fault", "schema", "check"),
    [
        ("kill-between-partitions", STAGING.replace("ORDER", "PARTITION BY id ORDER"), "events WHERE id = 2"),
        ("timeout-exceeded-midway", VIEWS, "stage"),
    ],
    ids=["second partition", "first view"],
)
def test_an_insert_is_cut_at_every_boundary(verify, fault, schema, check):
    program = f"attempts(lambda: once('SELECT count() FROM {check}') != '0' or once(values('events', (1, 2, 3))))"
    result = default(verify, program, schema, f"--faults {fault} --routing sticky")
    assert [run["verdict"] for run in report(result)["runs"][2:]] == ["exactly once", "lost"]
    again = default(verify, program, schema, f"--schedule {fault}@insert:1+1 --routing sticky")
    assert finding(again) == finding(result)
