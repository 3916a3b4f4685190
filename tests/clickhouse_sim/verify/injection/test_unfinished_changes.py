"""Loaders that recover from a mutation or a partition command that continues after its error."""

import pytest

from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, STAGING, finding

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_clock_tick")]

TWO_PARTS = STAGING.replace("ORDER BY", "PARTITION BY id ORDER BY") + "INSERT INTO stage VALUES (1, 'a'), (2, 'a')"
KILL = "run(\"KILL QUERY ON CLUSTER default WHERE query_id = 'first' SYNC\")"
UNFINISHED = ("duplicated", "unfinished-mutation")
AWAIT = "while run('SELECT 1 FROM clusterAllReplicas(default, system.mutations) WHERE NOT is_done'): pass"


@pytest.mark.parametrize(
    ("faults", "steps", "condition", "expected"),
    [
        ("unfinished", [], "1", UNFINISHED),
        ("kill-after-statement", [], "1", UNFINISHED),
        ("late-request", [AWAIT, KILL], "1", UNFINISHED),
        ("unfinished,late-request", [KILL, AWAIT], "1", PASSED),
        ("unfinished,late-request", [], "name = 'a'", PASSED),
    ],
)
def test_a_mutation_outlives_its_query(verify, faults, steps, condition, expected):
    update = f"ALTER TABLE events UPDATE name = name || 'b' WHERE {condition}"
    lines = [f"try: once({update!r}, query_id='first', mutations_sync=2); sys.exit()", "except OSError: pass", *steps]
    program = PIPELINE + "\n".join([*lines, f"if run('SELECT name FROM events') == 'a': run({update!r})"])
    assert finding(verify(f"--faults {faults}", program, f"{STAGING}INSERT INTO events VALUES (1, 'a')")) == expected


@pytest.mark.parametrize(
    ("recovery", "kind"),
    [
        ("if not changed(): run(guarded)", "unfinished-mutation"),
        ("if run('SELECT name FROM stage WHERE id = 2') == 'a': run(guarded)", "unfinished-mutation"),
        ("if changed() < 2: run(guarded)", None),
        (
            "run('KILL MUTATION WHERE NOT is_done', kill_throw_if_noop=0); changed() == 2 or run(update)",
            "unfinished-mutation",
        ),
        ("run(guarded if run('SELECT 1 FROM system.mutations WHERE NOT is_done') else update)", "repeated-mutation"),
    ],
)
def test_a_failed_mutation_has_changed_no_part_one_or_all(verify, recovery, kind):
    program = f"""{PIPELINE}
update = "ALTER TABLE stage UPDATE name = name || 'b' WHERE 1 SETTINGS mutations_sync = 2"
guarded = update.replace("WHERE 1", "WHERE name = 'a'")
def changed(): return int(run("SELECT countIf(name != 'a') FROM stage"))
try: once(update)
except OSError:
    {recovery}
run(COPY)
"""
    assert finding(verify("--faults unfinished", program, TWO_PARTS))[1] == kind


@pytest.mark.parametrize(("send", "kind"), [("once", "stale-read"), ("run", None)])
def test_a_failed_partition_command_has_not_waited_for_the_replicas(verify, send, kind):
    program = f"""{PIPELINE}
try: {send}("ALTER TABLE stage DROP PARTITION 1", alter_sync=2)
except OSError: pass
run(COPY)
"""
    assert finding(verify("--faults unfinished", program, TWO_PARTS))[1] == kind


def test_a_middle_part_can_be_the_last_and_its_copied_row_is_not_a_log(verify):
    program = f"""{PIPELINE}
try: once("DELETE FROM stage WHERE name = 'a'")
except OSError:
    if run("SELECT id FROM stage WHERE id IN (1, 3) AND name = 'a'"): run("DELETE FROM stage WHERE name = 'a'")
put("events", 9, *run("SELECT id FROM stage ORDER BY id").split())
"""
    result = verify("--faults unfinished", program, f"{TWO_PARTS}, (3, 'a')")
    assert finding(result) == ("wrong rows", "unfinished-mutation")


def test_a_logged_error_does_not_make_a_missed_update_a_duplicate(verify):
    program = f"""{PIPELINE}
try: once("ALTER TABLE stage UPDATE name = 'b' WHERE 1", mutations_sync=2)
except OSError: run("INSERT INTO errors VALUES ('failed')")
run(COPY)
"""
    schema = f"CREATE TABLE errors (note String) ENGINE = ReplicatedMergeTree ORDER BY note; {TWO_PARTS}"
    assert finding(verify("--faults unfinished", program, schema)) == ("lost", "unfinished-mutation")


@pytest.mark.parametrize(("sync", "expected"), [("SELECT 1", "lost"), ("SYSTEM SYNC REPLICA stage", "exactly once")])
def test_either_replica_may_execute_an_optimize_on_cluster(verify, sync, expected):
    program = f"""{PIPELINE}put('stage', 1); run('OPTIMIZE TABLE stage ON CLUSTER default')
os.environ["CLICKHOUSE_URL"] = os.environ["CLICKHOUSE_URLS"].split(",")[1]
run({sync!r}); run(COPY)"""
    assert finding(verify("--replicas 2 --faults lag", program, STAGING))[0] == expected
