"""Each rule by which steps are judged without running them, with a case on either side of it."""

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step
from clickhouse_sim.inspector.sources.snapshot_file import load
from clickhouse_sim.rehearsal.safety import TableReview
from tests.support.inspected import HEAD, Tree
from tests.support.paths import ROOT

INERT, NEEDS_RUNS = "inert", "needs runs"
KILL = "KILL MUTATION WHERE database = 'db' AND table = 't'"
CREATE = "CREATE TABLE db.t (k UInt64) ENGINE = ReplicatedMergeTree('/tables/01/t', 'r1') ORDER BY k"
DROP_DETACHED = "ALTER TABLE t DROP DETACHED PART 'all_7_7_0' SETTINGS allow_drop_detached = 1"
RESUME_MUTATIONS = "ALTER TABLE t MODIFY SETTING max_replicated_mutations_in_queue = 8"
FORCE = Step(Action.SET_ZNODE, "r1", "/tables/01/t/replicas/r1/flags/force_restore_data")
DROP = f"{HEAD}drop\n7_0_9_999999999\n"


def read(rows=(1, 1)):
    """Return a table whose servers' parts and empty detached/ were read."""
    tree = Tree()
    for replica, count in zip(("r1", "r2"), rows, strict=True):
        tree.report(replica, "parts", name="all_0_0_0", active=1, rows=count)
        tree.servers[replica]["detached_parts"] = []
    return tree


def without(table):
    tree = read()
    del tree.servers["r1"][table]
    return tree


def judged(snapshot, *steps, is_proposed=False):
    steps = [Step(Action.SQL, "r1", value=step) if isinstance(step, str) else step for step in steps]
    (waits,) = Diagnosis(snapshot).waits
    review = TableReview(waits, waits.table.table_name, steps if is_proposed else ()).review(steps)
    return " ".join(review.objections) or (NEEDS_RUNS if review.need_runs else INERT)


CASES = [
    (read(), "SELECT 1", INERT),
    (read(), "SYSTEM SYNC REPLICA t", INERT),
    (read(), "SYSTEM START MERGES t", INERT),
    (read(), RESUME_MUTATIONS, INERT),
    (read(), Step(Action.WAIT, "r1"), INERT),
    (read(), Step(Action.REPAIR, "r1", "permission-denied"), INERT),
    (read(), Step(Action.START, "r1"), NEEDS_RUNS),
    (read(), Step(Action.DELETE_ZNODE, "r1", "/tables/01/t/log"), NEEDS_RUNS),
    (read(), Step(Action.REPAIR, "r1", "table-definition"), NEEDS_RUNS),
    (read(), "SYSTEM RESTART REPLICA t", NEEDS_RUNS),
    (read(), "SYSTEM SYNC REPLICA t; TRUNCATE TABLE t", NEEDS_RUNS),
    (read(), CREATE, NEEDS_RUNS),
    # The state rules out every step.
    (read().deny("mutations"), "SELECT 1", "cannot be read"),
    (read(rows=(1, 2)), "SELECT 1", "different rows in part all_0_0_0"),
    # The model does not load what these depend on.
    (read(), Step(Action.REPAIR, "r1", "macro-mismatch"), "is a repair"),
    (read(), Step(Action.REPAIR, "r1", "detached-prefix"), "brings back a detached part"),
    (read(), FORCE, NEEDS_RUNS),
    (Tree(), FORCE, "were not read"),
    (Tree(), Step(Action.DELETE_ZNODE, "r1", FORCE.target), NEEDS_RUNS),
    (Tree(), Step(Action.SET_ZNODE, "r1", "/tables/01/t/replicas/r1/is_lost", "1"), NEEDS_RUNS),
    (without("parts"), FORCE, "were not read"),
    (read(), "SYSTEM SYNC REPLICA ON CLUSTER c t", "ON CLUSTER"),
    (read(), "SYSTEM DROP DNS CACHE", "not simulated"),
    (read(), "NO STATEMENT", "not simulated"),
    (read(), "CHECK TABLE t", "can detach parts"),
    (read(), "ALTER TABLE t DELETE WHERE 1", "values in the rows"),
    (read(), "ALTER TABLE t DROP COLUMN k", "values in the rows"),
    (read(), "OPTIMIZE TABLE t FINAL", NEEDS_RUNS),
    (read().put("metadata", "mode: 5\n"), "OPTIMIZE TABLE t FINAL", "engine or TTL"),
    (read().put("metadata", "ttl: d\n"), "OPTIMIZE TABLE t FINAL", "engine or TTL"),
    (read().put("columns", "`v` UInt8\tTTL d\n"), "OPTIMIZE TABLE t FINAL", "engine or TTL"),
    (read(), "DETACH TABLE t", NEEDS_RUNS),
    (read().report("r1", "database_replicas"), "DETACH TABLE t", "every server"),
    (read().report("r1", "database_replicas"), "DROP TABLE t", "every server"),
    (read(), "DROP TABLE t", NEEDS_RUNS),
    (without("detached_parts"), "DROP TABLE t", "detached/"),
    (Tree(), DROP_DETACHED, "detached/"),
    (read().report("r1", "detached_parts", name="all_7_7_0"), DROP_DETACHED, "detached/"),
    (read(), "ALTER TABLE t MODIFY SETTING parts_to_throw_insert = 9, old_parts_lifetime = 0", "setting"),
    (read(), "ALTER TABLE t RESET SETTING old_parts_lifetime", "setting"),
    # Other tables are not rehearsed.
    (read(), "SYSTEM SYNC REPLICA other", "other tables"),
    (read(), "SYSTEM SYNC REPLICA other.t", "other tables"),
    (read(), "OPTIMIZE TABLE other FINAL", "other tables"),
    (read(), "SYSTEM DROP REPLICA 'r2'", "other tables"),
    (read(), "SYSTEM DROP REPLICA 'r2' FROM ZKPATH '/tables/01/t/'", NEEDS_RUNS),
    (read(), "SYSTEM DROP REPLICA 'r2' FROM ZKPATH '/tables/02/t'", "other tables"),
    (read(), "SYSTEM DROP REPLICA 'r2' FROM TABLE t", NEEDS_RUNS),
    (read(), KILL, NEEDS_RUNS),
    (read(), "KILL MUTATION WHERE table = 't'", "other tables"),
    (read(), "KILL MUTATION WHERE database = 'db'", "other tables"),
    (read(), f"{KILL} or 1", "other tables"),
    (read(), KILL.replace("AND", "AND NOT"), "other tables"),
    # A stop may hold back a wrong deletion.
    (read().mutation(), "SYSTEM START MERGES t", "mutation 0000000000"),
    (read().mutation(), RESUME_MUTATIONS, "mutation 0000000000"),
    (read().mutation(commands="MATERIALIZE INDEX i"), "SYSTEM START MERGES t", INERT),
    (read().mutation(commands="UPDATE v = 0 WHERE 1"), "SYSTEM START MERGES t", "mutation 0000000000"),
    (read().mutation(), "SYSTEM STOP MERGES t", INERT),
    (read().mutation(), "SYSTEM START FETCHES t", INERT),
    (read().mutation(), "ALTER TABLE t MODIFY SETTING parts_to_throw_insert = 9", INERT),
    (read().behind(), "SYSTEM START REPLICATION QUEUES t", INERT),
    (read().queue("r2", "garbage"), "SYSTEM START REPLICATION QUEUES t", "cannot be read"),
    (read().queue("r2", DROP), "SYSTEM START REPLICATION QUEUES t", "pending drop"),
    (read().put("log/log-0000000000", DROP), "SYSTEM START PULLING REPLICATION LOG t", "pending drop"),
    (read().put("metadata", "ttl: d\n"), "SYSTEM START TTL MERGES t", "TTL"),
    (read().put("columns", "`v` UInt8\tTTL d\n"), "SYSTEM START TTL MERGES t", "TTL"),
]


@pytest.mark.parametrize(("tree", "step", "answer"), CASES)
def test_one_step(tree, step, answer):
    assert answer in judged(tree.snapshot(), step)


def test_a_proposed_step_is_trusted_only_to_create_and_to_name_its_mutation():
    snapshot = read().snapshot()
    assert judged(snapshot, CREATE, "CREATE DATABASE db", is_proposed=True) == INERT
    assert judged(snapshot, "KILL MUTATION WHERE mutation_id = '1'", is_proposed=True) == NEEDS_RUNS
    assert judged(snapshot, "TRUNCATE TABLE t", is_proposed=True) == NEEDS_RUNS
    assert "other tables" in judged(snapshot, "TRUNCATE TABLE other", is_proposed=True)
    assert "other tables" in judged(snapshot, "CREATE DATABASE db")


def test_a_statement_that_is_not_simulated_is_not_inert():
    (waits,) = Diagnosis(read().snapshot()).waits
    assert not TableReview(waits, ("db", "t"), ()).is_inert(Step(Action.SQL, "r1", value="NO STATEMENT"))


def test_reused_block_numbers_rule_out_every_step():
    snapshot = load(ROOT / "tests/data/inspector/model-rollback-then-inserts.jsonl.gz")
    assert "same block numbers" in judged(snapshot, "SELECT 1")


def test_an_objection_to_many_steps_is_given_once():
    assert judged(read().snapshot(), "SELECT 1", *["CHECK TABLE t"] * 3) == (
        "Step 2 can detach parts, and is not simulated. The same holds for steps 3 and 4."
    )
