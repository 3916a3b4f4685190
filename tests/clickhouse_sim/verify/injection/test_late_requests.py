"""Loaders that give up on a request while it still runs."""

import pytest

from clickhouse_sim.verify.injection.firing import Firing
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, STAGING, failures, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

CHECKS = f"""{PIPELINE}
def send(n, **settings): once(values("events", [n]), deduplicate_insert="disable", **settings)
def is_stored(n):
    run("SYSTEM SYNC REPLICA ON CLUSTER default events")
    return run(f"SELECT count() FROM events WHERE id = {{n}}") != "0"
"""
STILL_RUNNING = ("duplicated", "still-running")


@pytest.mark.parametrize(
    ("clause", "routing", "expected"),
    [("", "failover", STILL_RUNNING), ("", "sticky", PASSED), ("ON CLUSTER default", "failover", PASSED)],
)
def test_only_its_own_server_can_kill_a_request(verify, clause, routing, expected):
    program = f"""{CHECKS}
try: send(1, query_id="first")
except OSError:
    run("KILL QUERY {clause} WHERE query_id = 'first' SYNC", kill_throw_if_noop=0)
    if not is_stored(1): send(1)
"""
    assert finding(verify(f"--faults late-request --routing {routing}", program, STAGING)) == expected


@pytest.mark.parametrize(
    ("recovery", "expected"),
    [
        ("pass", ("lost", "still-running")),  # only if it reads late
        ("run('TRUNCATE stage'); put('events', 1, deduplicate_insert='disable')", STILL_RUNNING),  # only if not
        ("run(COPY)", PASSED),
    ],
)
def test_a_late_copy_reads_its_source_at_once_or_late(verify, recovery, expected):
    program = f"""{PIPELINE}put('stage', 1, deduplicate_insert='disable')
try: once(COPY)
except OSError: {recovery}
run('TRUNCATE stage')"""
    assert finding(verify("--faults proxy-504-late --position 2 --replicas 1", program, STAGING)) == expected


def test_a_mutation_that_arrives_after_the_exit_is_executed(verify):
    program = f"""{PIPELINE}put('events', 1, 2)
try: once('ALTER TABLE events DELETE WHERE id = 1')
except OSError: pass"""
    assert finding(verify("--faults proxy-504-late --statement 2", program, STAGING)) == PASSED


KILL = "run(\"KILL QUERY ON CLUSTER default WHERE query_id = 'first' {}\")"
LOOK = "run(\"SELECT 1 FROM clusterAllReplicas(default, system.processes) WHERE query_id = 'first'\")"
RESEND = "if not is_stored(1): send(1)"


@pytest.mark.parametrize(
    ("recovery", "expected"),
    [
        (f"if not is_stored(1): {KILL.format('SYNC')}; send(1)", STILL_RUNNING),
        (f"{KILL.format('ASYNC')}\n{RESEND}", STILL_RUNNING),
        (f"{KILL.format('ASYNC')}\nwhile {LOOK}: pass\n{RESEND}", PASSED),
        (f"{LOOK}\n{RESEND}", STILL_RUNNING),
        (f"while {LOOK}: pass\n{RESEND}", PASSED),
        (f"if not is_stored(1) and not {LOOK}: send(1)", STILL_RUNNING),
        ("is_stored(1) or send(1, query_id='first', replace_running_query=1)", STILL_RUNNING),
        ("attempts(lambda: is_stored(1) or send(1, query_id='first'))", STILL_RUNNING),
    ],
)
def test_a_request_must_have_ended_before_its_rows_are_counted(verify, recovery, expected):
    program = f"{CHECKS}try: sys.exit(send(1, query_id='first'))\nexcept OSError: pass\n{recovery}"
    assert finding(verify("--faults late-request --routing sticky", program, STAGING)) == expected


def test_a_sync_before_the_kill_can_miss_the_rows(verify):
    program = f"""{CHECKS}
try: send(1, query_id="first")
except OSError:
    run("SYSTEM SYNC REPLICA ON CLUSTER default events")
    {KILL.format("SYNC")}
    if run("SELECT count() FROM events") == "0": send(1)
"""
    assert finding(verify("--faults late-request", program, STAGING)) == STILL_RUNNING


def test_the_program_also_stays_on_the_server_that_has_its_query_id(verify):
    program = f"""{PIPELINE}
from urllib.error import HTTPError
try: once(values("events", [1]), query_id="first")
except OSError:
    try: once(values("events", [1]), query_id="first")
    except HTTPError: sys.exit()
put("events", 2)
"""
    assert finding(verify("--faults late-request --position 1", program, STAGING))[0] == "lost"


def test_a_program_that_waits_for_a_request_is_not_failed_over(verify):
    program = f"{PIPELINE}put('stage', 1); run(COPY)"
    assert finding(verify("--faults slow-request,slow-response --delay 0.01", program, STAGING)) == PASSED


def test_retries_that_are_refused_for_their_query_id_count_as_polls(verify):
    program = f"{PIPELINE}attempts(lambda: once(values('events', [1]), query_id='first'), limit=12)"
    assert finding(verify("--faults late-request", program, STAGING)) == PASSED


def test_a_later_batch_is_not_the_retry(verify):
    program = f"""{CHECKS}
try: send(1)
except OSError: pass
send(2); is_stored(1) or send(1)
"""
    assert finding(verify("--faults late-request --position 1", program, STAGING)) == STILL_RUNNING


def test_an_earlier_batch_is_not_the_retry(verify):
    program = f"{CHECKS}attempts(lambda: (put('events', 1), is_stored(2) or send(2)))"
    assert finding(verify("--faults late-request --position 2", program, STAGING)) == STILL_RUNNING


@pytest.mark.parametrize(("quorum", "expected"), [(2, ("lost", "stale-read")), (3, PASSED)])
def test_a_late_request_can_also_end_before_its_retry(verify, quorum, expected):
    """The retry is then a duplicate, and its server does not get the part."""
    program = f"""{PIPELINE}
once("TRUNCATE TABLE stage")
for n in (1, 2): once(values("stage", [n]), insert_quorum={quorum})
once(COPY)
"""
    assert finding(verify("--faults late-request --position 2 --restart", program, STAGING)) == expected


@pytest.mark.parametrize(
    ("before_retry", "identifier", "error"),
    [
        ("pass", "query_id", "QUERY_WITH_SAME_ID_IS_ALREADY_RUNNING"),
        ("sql('SYSTEM SYNC REPLICA events')", "query_id", "QUERY_WITH_SAME_ID_IS_ALREADY_RUNNING"),
        ("insert([])", "query_id", "QUERY_WITH_SAME_ID_IS_ALREADY_RUNNING"),
        (KILL.format("ASYNC"), "query_id", "QUERY_WITH_SAME_ID_IS_ALREADY_RUNNING"),
        ("pass", "session_id", "SESSION_IS_LOCKED"),
    ],
)
def test_a_running_request_is_no_proof_of_success(verify, before_retry, identifier, error):
    program = f"""{PIPELINE}
if insert(EVENTS, {identifier}="first"): {before_retry}; insert(EVENTS, {identifier}="first")
"""
    result = verify("--faults late-request", program)
    assert finding(result) == ("lost", "ignored-error")
    assert f"got {error} while insert 1 was running" in result.stdout
    assert "although that insert then failed" in result.stdout


def test_a_stalled_request_keeps_its_id_after_a_kill_without_sync(verify):
    program = f"""{PIPELINE}
common.urlopen = lambda url, data, timeout: urlopen(url, data, 2)
if insert(EVENTS, query_id="first"): {KILL.format("ASYNC")}; insert(EVENTS, query_id="first")
"""
    assert finding(verify("--faults stalled-request", program)) == ("lost", "ignored-error")


@pytest.mark.parametrize("write", ["INSERT INTO events (id) VALUES (1)", "ALTER TABLE events DELETE WHERE id = 2"])
def test_a_request_that_has_left_the_process_list_may_have_failed(verify, write):
    program = f"""{PIPELINE}
put("events", 2, 3)
try: once({write!r}, query_id="first")
except OSError:
    if not {LOOK}: run({write!r})
    while {LOOK}: pass
"""
    result = verify("--faults late-request", program, STAGING)
    assert (result.exit_code, finding(result)[1]) == (1, "ignored-error")
    assert "The late request failed or was killed" in result.stdout


def test_a_deadline_that_skips_batches_is_not_blamed_on_a_missing_retry(verify, monkeypatch, unrestored):
    """A file replaces the program's clock: only the fault's delay takes it past the deadline."""
    overdue, delay = unrestored / "overdue", Firing._delay

    async def delay_past_deadline(firing, statement):
        overdue.touch()
        return await delay(firing, statement)

    monkeypatch.setattr(Firing, "_delay", delay_past_deadline)
    program = f"""{PIPELINE}
put("events", 1)
put("events", 2)
if os.path.exists("{overdue}"): os.remove("{overdue}")
else: put("events", 3)
"""
    assert finding(verify("--faults slow-response --delay 0.01 --position 2", program)) == ("lost", "skipped-insert")


@pytest.mark.parametrize(
    "write", ["INSERT INTO events (id) VALUES (1)", "ALTER TABLE events ATTACH PARTITION tuple() FROM stage"]
)
def test_a_write_can_commit_while_it_is_killed(verify, write):
    program = f"""{PIPELINE}
try: once({write!r}, query_id="first")
except OSError:
    was_running = run("KILL QUERY WHERE query_id = 'first' SYNC", kill_throw_if_noop=0)
    if was_running or run("SELECT count() FROM events") == "0": run({write!r})
"""
    schema = STAGING.replace("Replicated", "") + "INSERT INTO stage (id) VALUES (1)"
    assert finding(verify("--faults late-request --replicas 1", program, schema)) == STILL_RUNNING


def test_a_killed_request_is_not_reported_as_executed(verify):
    program = f"{CHECKS}try: send(1, query_id='first')\nexcept OSError: {KILL.format('SYNC')}"
    assert finding(verify("--faults late-request", program, STAGING)) == ("lost", "ignored-error")


@pytest.mark.parametrize(
    ("wait", "expected"),
    [
        (KILL.format("SYNC"), STILL_RUNNING),
        (f"while {LOOK}: pass", STILL_RUNNING),
        ("run('SELECT 1', query_id='first', session_id='s')", STILL_RUNNING),
        ("run('SYSTEM FLUSH ASYNC INSERT QUEUE default.stage')", STILL_RUNNING),
        ("run('SYSTEM FLUSH ASYNC INSERT QUEUE ON CLUSTER default stage, `events`')", PASSED),
        ("run('SYSTEM /* all tables */ FLUSH ASYNC INSERT QUEUE')", PASSED),
        ("run('SYSTEM FLUSH ASYNC INSERT QUEUE /* not events */ stage')", STILL_RUNNING),
    ],
)
def test_queued_rows_outlive_the_query_that_timed_out(verify, wait, expected):
    program = f"""{CHECKS}
try: sys.exit(send(1, query_id="first", session_id="s", async_insert=1))
except OSError: pass
{wait}
{RESEND}
"""
    assert finding(verify("--faults timeout-exceeded-late --routing sticky", program, STAGING)) == expected


FLUSH, WAIT = "run('SYSTEM FLUSH LOGS')", f"while {LOOK}: pass"
UNFLUSHED = ("inconclusive", "safer-model")


@pytest.mark.parametrize(
    ("first", "second", "entry", "expected"),
    [
        (WAIT, FLUSH, "QueryFinish", PASSED),
        (WAIT, "", "QueryFinish", UNFLUSHED),
        (WAIT, FLUSH.replace("LOGS", "LOGS /* not query_log */ part_log"), "QueryFinish", UNFLUSHED),
        (FLUSH, WAIT, "QueryFinish", UNFLUSHED),
        (FLUSH, "", "QueryStart", ("lost", "ignored-error")),
    ],
)
def test_only_a_flushed_end_in_the_query_log_shows_success(verify, first, second, entry, expected):
    program = f"""{CHECKS}
try: sys.exit(send(1, query_id="first"))
except OSError: pass
{first}
{second}
run("SELECT 1 FROM system.query_log WHERE query_id = 'first' AND type = '{entry}'") or send(1)
"""
    options = "--faults lost-request,lost-response,late-request --routing sticky"
    assert finding(verify(options, program, STAGING)) == expected


@pytest.mark.parametrize("log", ["query_log", "asynchronous_insert_log"])
@pytest.mark.parametrize("is_flushed", [True, False])
def test_a_successful_insert_is_logged_only_after_a_flush(verify, log, is_flushed):
    program = f"""{PIPELINE}
put("events", 1, query_id="first", async_insert=1)
if {is_flushed}: run("SYSTEM FLUSH LOGS ON CLUSTER default {log}")
assert run("SELECT 1 FROM clusterAllReplicas(default, system.{log}) WHERE query_id = 'first'")
"""
    result = verify("--faults lost-request --statement 2", program, STAGING)
    assert finding(result) == (PASSED if is_flushed else UNFLUSHED)


@pytest.mark.parametrize("engine", ["MergeTree", "ReplicatedMergeTree"])
@pytest.mark.parametrize("setting", ["enable", "disable"])
def test_the_advice_to_retry_includes_missing_deduplication(verify, engine, setting):
    program = f"insert(EVENTS, deduplicate_insert={setting!r})"
    result = verify("--faults lost-request", program, STAGING.replace("ReplicatedMergeTree", engine))
    assert finding(result) == ("lost", "ignored-error")
    assert ("non_replicated_deduplication_window" in result.stdout) == (engine == "MergeTree")


@pytest.mark.parametrize(
    "program",
    [
        f"retry(EVENTS, wait_for_async_insert=0); {FLUSH}; run('SYSTEM FLUSH ASYNC INSERT QUEUE')",
        f"if insert(EVENTS): retry(EVENTS); {FLUSH}",
    ],
    ids=["before the rows are written", "only after an error"],
)
def test_a_flush_of_the_logs_at_the_wrong_time_is_a_gap(verify, program):
    program = f"{PIPELINE}{program}\nrun('SELECT 1 FROM system.asynchronous_insert_log')"
    assert finding(verify("--faults lost-request --position 1 --replicas 1", program, STAGING)) == UNFLUSHED


def test_a_late_insert_that_was_stored_is_not_said_to_have_failed(verify):
    program = """
if insert(EVENTS[:1], session_id="job"): insert(EVENTS[:1], session_id="job")
else: insert(EVENTS[1:])
"""
    (run,) = failures(verify("--faults proxy-504-late --position 1", program))
    assert run["verdict"] == "lost"
    assert run["cause"]["explanation"].endswith("The program continued without a successful retry.")
