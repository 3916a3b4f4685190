"""A program must not pass because of the second in which its retry came.

The programs read a clock that advances between runs, and otherwise only when a fault waits for it.
"""

import asyncio
import sys
import time
from types import SimpleNamespace

import pytest

from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.injection import firing
from clickhouse_sim.verify.program import observe
from tests.clickhouse_sim.verify.programs import PASSED, PRELUDE, events, failures, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

CLOCK = """
def now(): return 1_700_000_000 + os.path.getsize(os.environ["CLOCK"])
def stamped(number, at): return [{"id": number, "loaded_at": at}]
"""
IMPATIENT = "common.urlopen = lambda url, data, timeout: urlopen(url, data, 2)\n"


@pytest.fixture
def no_hidden_timestamps():
    """Overrides that of conftest.py."""


@pytest.fixture(autouse=True)
def clock(tmp_path, monkeypatch):
    """With `outlasts_client`, a second does not end before the client has left."""
    path, begin, firings = tmp_path / "clock", firing.Firing.__init__, []
    state = SimpleNamespace(waits=0, outlasts_client=False)

    def tick():
        path.write_bytes(b"." * (len(firings) + state.waits))

    def advance():
        state.waits += 1
        tick()

    def new_run(self, *arguments):
        begin(self, *arguments)
        firings.append(self)
        tick()

    async def sleep(seconds):
        if state.outlasts_client:
            [client] = firings[-1].clients.values()
            while not client.has_left():
                await asyncio.sleep(0.01)
        else:
            advance()

    state.advance = advance
    monkeypatch.setenv("CLOCK", str(path))
    monkeypatch.setattr(firing.Firing, "__init__", new_run)
    monkeypatch.setattr(firing, "asyncio", SimpleNamespace(**vars(asyncio) | {"sleep": sleep}))
    monkeypatch.setattr(History, "rest_of_second", lambda self: 0.001)
    return state


def test_every_fault_of_a_sweep_waits(verify):
    program = """
for number in range(1, 5):
    at = now()
    while insert(stamped(number, at)): at = now() if number == 3 else at
"""
    result = verify("--faults proxy-504-after", CLOCK + program)
    assert [(run["position"], run["verdict"]) for run in failures(result)] == [(3, "duplicated")]


@pytest.mark.parametrize("job", ["while load(): pass", "sys.exit(load())"], ids=["in the process", "by a restart"])
def test_a_job_that_starts_over_after_a_refusal_meets_a_new_timestamp(verify, job):
    program = f"def load(): return insert(stamped(1, now())) or insert(stamped(2, now())) or 0\n{job}"
    assert finding(verify("--faults too-many-queries --position 2", CLOCK + program)) == (
        "duplicated",
        "changed-value",
    )


def test_the_retry_of_a_refused_insert_needs_no_wait(verify, clock):
    program = "for number in (1, 2):\n  while insert(stamped(number, now())): pass"
    assert (finding(verify("--faults too-many-queries", CLOCK + program)), clock.waits) == (PASSED, 0)


@pytest.mark.parametrize("fault", ["too-many-queries", "late-request"])
def test_a_retry_with_a_new_version_replaces_a_later_update(verify, fault):
    program = """
for name, at in [("new", now()), ("paid", now())]:
    while insert([{"id": 1, "name": name, "loaded_at": at}], insert_deduplication_token=name): at = now()
"""
    schema = "CREATE TABLE events (id UInt8, name String, loaded_at DateTime) "
    schema += "ENGINE = ReplicatedReplacingMergeTree(loaded_at) ORDER BY id"
    [run] = failures(verify(f"--faults lost-response,{fault} --position 1", CLOCK + program, schema))
    assert (run["fault"], run["cause"]["kind"]) == (fault, "changed-value")


@pytest.mark.parametrize("fault", ["too-many-queries", "too-many-parts-outage", "lost-response"])
def test_a_new_timestamp_makes_a_later_delete_remove_loaded_rows(verify, fault):
    program = """
at = now()
for number in (1, 2):
    while insert(stamped(number, at), insert_deduplication_token=number): at = now()
sql(f"ALTER TABLE events DELETE WHERE loaded_at < {at}")
"""
    assert finding(verify(f"--faults {fault} --position 2", CLOCK + program)) == ("lost", "changed-value")


@pytest.mark.parametrize(("step", "verdict"), [(0, "duplicated"), (1, PASSED[0])])
def test_a_refresh_that_starts_over_needs_a_new_stamp_within_the_second(verify, step, verdict):
    program = f"""
at = now()
while insert(stamped(1, at)) or insert(stamped(2, at)): at = max(now(), at + {step})
sql(f"ALTER TABLE events DELETE WHERE loaded_at < {{at}}")
"""
    schema = "CREATE TABLE events (id UInt8, loaded_at DateTime) ENGINE = MergeTree ORDER BY id"
    result = verify("--faults lost-request --position 2", CLOCK + program, schema)
    assert finding(result)[0] == verdict
    assert ("not after an immediate one" in result.stdout) == (step == 0)


@pytest.mark.parametrize(("default", "waits"), [("now()", 1), ("0", 0)])
def test_a_default_from_the_clock_counts_in_a_table_that_ends_empty(verify, clock, default, waits):
    program = """
while insert([{"id": 1}], "stage"): pass
sql("INSERT INTO events SELECT DISTINCT id FROM stage"); sql("TRUNCATE stage")
"""
    schema = f"CREATE TABLE stage (id UInt8, at DateTime DEFAULT {default}) ENGINE = MergeTree ORDER BY id;"
    schema += "CREATE TABLE events (id UInt8) ENGINE = MergeTree ORDER BY id"
    options = "--faults proxy-502-after --position 1 --clickhouse-version current"
    assert (finding(verify(options, program, schema)), clock.waits) == (PASSED, waits)


@pytest.mark.parametrize(
    ("default", "function", "waits"), [("now()", "0", 1), ("stamp()", "now()", 1), ("stamp()", "0", 0)]
)
def test_the_clock_counts_in_definitions_from_the_setup(verify, clock, tmp_path, default, function, waits):
    setup = tmp_path / "setup"
    setup.write_text(f"""#!{sys.executable}{PRELUDE}
sql("CREATE FUNCTION stamp AS () -> {function}")
sql("CREATE TABLE stage (id UInt8, at DateTime DEFAULT {default}) ENGINE = MergeTree ORDER BY id")
""")
    setup.chmod(0o700)
    program = """
while insert([{"id": 1}], "stage"): pass
sql("INSERT INTO events (id) SELECT DISTINCT id FROM stage"); sql("DROP TABLE stage")
"""
    options = f"--setup {setup} --faults proxy-502-after --position 1 --routing sticky --clickhouse-version current"
    assert (finding(verify(options, program, events("MergeTree"))), clock.waits) == (PASSED, waits)


@pytest.mark.parametrize(
    ("failure", "expected"),
    [("sys.exit(1)", ("gave up", "gave-up")), ("time.sleep(600)", ("inconclusive", "timeout"))],
)
def test_a_program_that_fails_only_within_the_second_has_a_gap(verify, failure, expected):
    program = f"""
at = now()
while insert(stamped(1, at), insert_deduplication_token=1):
    if now() == at: {failure}
sql("SELECT count() FROM events")
"""
    result = verify("--faults lost-response --position 1 --timeout 5", CLOCK + program)
    assert finding(result) == expected
    assert "not after an immediate one" in result.stdout


def test_a_supervisor_keeps_restarting_until_the_second_is_over(verify, clock, monkeypatch):
    monkeypatch.setattr(observe, "time", SimpleNamespace(**vars(time) | {"sleep": lambda _: clock.advance()}))
    program = """
os.mkdir(f"{os.environ['CHSIM_STATE_DIR']}/run-{now()}")
sys.exit(insert(stamped(1, now()), insert_deduplication_token=1) or 0)
"""
    assert finding(verify("--restart --faults lost-response --position 1", CLOCK + program)) == PASSED


HIDDEN_TIMESTAMPS = {
    "session-lost-after-commit": """
began = stamp()
while insert(EVENTS, deduplicate_insert="enable" if stamp() == began else "disable"): pass
""",
    "lost-response": """
began = stamp()
while insert(EVENTS) and sql(f"SELECT count() FROM events WHERE {began} >= {stamp()}") == "0": pass
""",
    "late-request": """
while True:
    query_id = f"load-{stamp()}"
    while sql(f"SELECT count() FROM system.processes WHERE query_id = '{query_id}'") != "0": pass
    if sql("SELECT count() FROM events") != "0" or not insert(EVENTS, query_id=query_id, async_insert=0): break
""",
    "kill-program-before-insert": """
for number in (1, 2):
    if not os.path.exists(done := f"{os.environ['CHSIM_STATE_DIR']}/{stamp()}-{number}"):
        retry([{"id": number}])
        open(done, "w").close()
""",
}


@pytest.mark.parametrize("fault", HIDDEN_TIMESTAMPS)
@pytest.mark.parametrize(("stamp", "verdict"), [("now()", "duplicated"), ("1", PASSED[0])])
def test_a_recovery_meets_a_new_timestamp_that_no_write_shows(verify, fault, stamp, verdict):
    program = f"{CLOCK}def stamp(): return {stamp}{HIDDEN_TIMESTAMPS[fault]}"
    schema = "CREATE TABLE events (id UInt64, name String) ENGINE = MergeTree ORDER BY id"
    if fault.startswith("session"):
        schema = events("MergeTree")
    result = verify(f"--replicas 1 --restart --faults {fault}", program, schema)
    assert finding(result)[0] == verdict
    assert ("not after one in the next second" in result.stdout) == (stamp == "now()")


@pytest.mark.parametrize("rows", ['[{"id": number}]', "stamped(number, at)"])
def test_the_clock_may_decide_whether_a_batch_is_resent(verify, rows):
    program = f"""
for number in range(1, 5):
    at = now()
    while insert({rows}) and (now() == at or number < 4): pass
"""
    result = verify("--faults lost-request", CLOCK + program)
    assert [(run["position"], run["verdict"]) for run in failures(result)] == [(4, "lost")]


def test_the_waits_of_mere_retries_do_not_grow_with_the_batches(verify, clock):
    waits = []
    for batches in (6, 12):
        clock.waits = 0
        program = f"for number in range({batches}): retry([{{'id': number}}])"
        assert finding(verify("--faults lost-request", program)) == PASSED
        waits.append(clock.waits)
    assert waits[0] == waits[1] > 0


def test_a_short_timeout_without_timestamps_is_a_gap(verify, clock):
    clock.outlasts_client = True
    result = verify("--faults lost-response", IMPATIENT + "retry(EVENTS)")
    assert finding(result) == ("inconclusive", "short-timeout")
    assert "times out in less than a second" in result.stdout


@pytest.mark.parametrize(("token", "expected"), [("number", PASSED[0]), ("(number, now() > began)", "duplicated")])
def test_a_client_that_outlasts_only_short_waits_is_tested_with_those(verify, clock, monkeypatch, token, expected):
    wait = firing.Firing._await_next_second

    async def outlast_unless_aimed(self, hit):
        clock.outlasts_client = self._conditions.clock.start_phase is None
        await wait(self, hit)

    monkeypatch.setattr(firing.Firing, "_await_next_second", outlast_unless_aimed)
    program = f"""
for number in (1, 2):
    began = now()
    while insert([{{"id": number}}], insert_deduplication_token={token}): pass
"""
    assert finding(verify("--faults lost-response", CLOCK + IMPATIENT + program))[0] == expected


def test_a_session_id_from_the_clock_loses_its_settings(verify):
    program = """
urlopen(f"{os.environ['CLICKHOUSE_URL']}/?session_id={now()}", b"SET insert_deduplication_token = 'a'").read()
while insert(EVENTS, session_id=now()): pass
"""
    result = verify("--faults lost-response --position 1 --routing sticky", CLOCK + program)
    assert finding(result) == ("duplicated", "lost-session")
    assert "Another server or session_id" in result.stdout


def test_a_token_from_the_clock_is_not_advised_to_change_in_each_attempt(verify):
    program = """
done = len(os.listdir(state := os.environ["CHSIM_STATE_DIR"]))
for counter, number in enumerate(range(done, 2)):
    if insert([{"id": number}], insert_deduplication_token=f"{now()}-{counter}"): sys.exit(1)
    open(f"{state}/{number}", "w").close()
sql("SELECT count() FROM events")
"""
    [run] = failures(verify("--restart --faults lost-request --position 2", CLOCK + program))
    assert "not after an immediate one" in run["cause"]["explanation"]
    assert run["cause"]["remedy"].startswith("Give each batch its own insert_deduplication_token, such as its source")


def test_a_timestamp_that_is_only_in_a_table_name_counts(verify):
    program = """
while True:
    staging = f"staging_{now()}"
    if sql(f"EXISTS {staging}") == "1": break
    sql(f"CREATE TABLE {staging} (id UInt8) ENGINE = Memory")
    insert(EVENTS, deduplicate_insert="disable")
"""
    assert finding(verify("--faults lost-response --position 1 --routing sticky", CLOCK + program))[0] == "duplicated"


@pytest.mark.parametrize(
    ("token", "after_error", "expected"),
    [
        ("now()", "now()", ("inconclusive", "short-timeout")),
        ("1", "1", PASSED),
        ("1", "2", ("duplicated", "changed-token")),
    ],
)
def test_a_client_that_leaves_within_the_second_needs_a_fixed_token(verify, clock, token, after_error, expected):
    clock.outlasts_client = True
    program = f"""
token = {token}
while error := insert(stamped(1, now()), insert_deduplication_token=token):
    token = {after_error}
"""
    result = verify("--key events=id --faults lost-response", CLOCK + IMPATIENT + program)
    assert finding(result) == expected
    assert ("timed out while a fault waited" in result.stdout) == (result.exit_code == 1)


def test_the_cause_is_not_sought_in_a_late_request_that_was_dropped(verify):
    program = "retry(stamped(1, now()))\nwhile insert(stamped(2, now())): pass"
    result = verify("--schedule late-request@insert:1,late-request@insert:2", CLOCK + program)
    assert finding(result) == ("duplicated", "changed-value")


def test_a_retry_during_the_wait_ends_the_late_request(verify, monkeypatch):
    async def outlast_retry(self, hit):
        while not any(later.ended for later in self._history.statements[hit.statement.number :]):
            await asyncio.sleep(0.01)

    monkeypatch.setattr(firing.Firing, "_await_next_second", outlast_retry)
    program = IMPATIENT + "retry(EVENTS); sql('TRUNCATE events'); sql('INSERT INTO events (id) VALUES (9)')"
    assert finding(verify("--faults late-request --position 1 --replicas 1", program)) == PASSED
