"""Loaders that rely on more than ClickHouse guarantees about a successful result."""

import pytest

from clickhouse_sim.faults import results
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, STAGING, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

SCHEMA = f"""{STAGING}
CREATE VIEW sorted AS SELECT * FROM stage ORDER BY id;
INSERT INTO stage SELECT number, 'equal' FROM numbers(6)
"""
UNORDERED, BROKEN = ("lost", "unordered-read"), ("lost", "timeout-break")
PAGES = """
for offset in (0, 2, 4):
    page = f"{} LIMIT 2 OFFSET {{offset}}"
    {}
"""
READ, COPY = "put('events', *run(page).split())", "run('INSERT INTO events (id) ' + page)"


@pytest.mark.parametrize(
    ("select", "step", "expected"),
    [
        ("SELECT id FROM stage ORDER BY name", READ, UNORDERED),
        ("SELECT id FROM stage", COPY, UNORDERED),
        ("SELECT id FROM stage ORDER BY name, id", READ, PASSED),
        ("SELECT id FROM sorted", COPY, PASSED),
    ],
)
def test_pages_need_a_total_order(verify, select, step, expected):
    assert finding(verify("--faults reordered-result", PIPELINE + PAGES.format(select, step), SCHEMA)) == expected


@pytest.mark.parametrize(("order", "expected"), [("", UNORDERED), ("ORDER BY id", PASSED)])
def test_a_read_that_a_restart_repeats_can_have_another_order(verify, order, expected):
    program = f"""{PIPELINE}
ids = run("SELECT id FROM stage {order}").split()
for start in (0, 3): once(values("events", ids[start : start + 3]), insert_deduplication_token=start)
"""
    assert finding(verify("--faults lost-request --position 2 --restart", program, SCHEMA)) == expected


@pytest.mark.parametrize(
    ("program", "mode", "faults", "expected"),
    [
        ("put('events', *read())", "break", "short-result", BROKEN),
        ("run(COPY, **LIMITS)", "break", "empty-result", BROKEN),
        ("while len(ids := read()) < 6: pass\nput('events', *ids)", "break", "short-result,empty-result", PASSED),
        ("put('events', *read())", "throw", "timeout-exceeded", PASSED),
        ("put('events', *read())", "throw", "short-result", ("inconclusive", "not-fired")),
    ],
)
def test_a_timeout_can_end_a_query_without_an_error(verify, program, mode, faults, expected):
    prelude = f"{PIPELINE}LIMITS = dict(max_execution_time=60, timeout_overflow_mode={mode!r})\n"
    prelude += "def read(): return run('SELECT id FROM stage ORDER BY id', **LIMITS).split()\n"
    assert finding(verify(f"--faults {faults}", prelude + program, SCHEMA)) == expected


@pytest.mark.parametrize(("order", "expected"), [("name", UNORDERED), ("id", PASSED)])
def test_the_ties_of_several_shards_are_reversed(verify, order, expected):
    schema = STAGING + "CREATE TABLE wide AS stage ENGINE = Distributed(default, default, stage, id);"
    schema += "INSERT INTO wide SELECT number, 'equal' FROM numbers(6)"
    program = PIPELINE + PAGES.format(f"SELECT id FROM wide ORDER BY {order}", READ)
    assert finding(verify("--faults reordered-result --shards 2 --replicas 1", program, schema)) == expected


@pytest.mark.parametrize(("order", "expected"), [("", UNORDERED), ("ORDER BY id", PASSED)])
def test_a_restart_after_the_last_key_needs_sorted_rows(verify, order, expected):
    program = f"""{PIPELINE}
os.chdir(os.environ["CHSIM_STATE_DIR"])
for key in run(f"SELECT id FROM stage WHERE id > {{max(os.listdir(), default=-1)}} {order}").split():
    put("events", key); open(key, "w")
"""
    assert finding(verify("--faults kill-program-before-insert --position 2", program, SCHEMA)) == expected


@pytest.mark.parametrize(("routing", "expected"), [("failover", ("lost", "local-table")), ("sticky", PASSED)])
def test_a_source_that_is_not_replicated_is_empty_after_a_failover(verify, routing, expected):
    schema = f"{STAGING}CREATE TABLE source (id UInt64) ORDER BY id; INSERT INTO source VALUES (1)"
    program = f"{PIPELINE}for key in run('SELECT id FROM source').split(): put('events', key)"
    assert finding(verify(f"--faults lost-request --routing {routing}", program, schema)) == expected


@pytest.mark.parametrize(("order", "cause"), [("name", "unordered-read"), ("name, id", None)])
def test_a_parameterized_view_that_pages_needs_a_total_order(verify, order, cause):
    view = f"CREATE VIEW page AS SELECT id FROM stage ORDER BY {order} LIMIT 3 OFFSET {{start:UInt8}}"
    program = PIPELINE + "for n in (0, 3): put('events', *run(f'SELECT id FROM page(start = {n})').split())"
    assert finding(verify("--faults reordered-result", program, f"{SCHEMA};{view}"))[1] == cause


def test_a_short_result_without_an_order_need_not_have_the_first_rows(verify):
    program = f"""{PIPELINE}
last, limits = -1, dict(max_execution_time=60, timeout_overflow_mode="break")
while ids := run(f"SELECT id FROM stage WHERE id > {{last}}", **limits).split():
    put("events", *ids); last = max(ids)
"""
    assert finding(verify("--faults short-result --statement 1", program, SCHEMA)) == BROKEN


@pytest.mark.parametrize("options", ["--faults reordered-result", "--faults lost-request --position 1 --restart"])
def test_a_query_that_verify_has_broken_is_a_gap(verify, monkeypatch, options):
    monkeypatch.setattr(results, "to_sql", lambda tree: "SELECT no_such_column")
    program = f"""{PIPELINE}
try: ids = once("SELECT id FROM stage ORDER BY id LIMIT 9").split()
except OSError: sys.exit()
once(values("events", ids))
"""
    assert finding(verify(options, program, SCHEMA)) == ("inconclusive", "not-fired")
