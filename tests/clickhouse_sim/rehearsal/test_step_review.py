"""An operator's statement gets the type that the rule judges. Without one, it counts as able to change answers."""

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.sources.snapshot_file import save
from clickhouse_sim.rehearsal.safety import needs_runs, objections, typed
from tests.support.inspected import HEAD, Tree, chsim

INERT, NEEDS_RUNS, DECIDES = "inert", "needs runs", "Step 1 can change the answers"
KILL = "KILL MUTATION WHERE database = 'db' AND table = 't'"
CREATE = "CREATE TABLE db.t (k UInt64) ENGINE = ReplicatedMergeTree('/tables/01/t', 'r1') ORDER BY k"
RESUME_MUTATIONS = "ALTER TABLE t MODIFY SETTING max_replicated_mutations_in_queue = 8"
DROP = f"{HEAD}drop\nall_0_9_999999999\n"
HELD = "mutation 0000000000: DELETE"


def read():
    """Return a table whose servers' parts were read."""
    tree = Tree()
    for replica in ("r1", "r2"):
        tree.report(replica, "parts", name="all_0_0_0", active=1, rows=1)
    return tree


def judged(tree, *statements, printed=()):
    diagnosis = Diagnosis(tree.snapshot())
    (table,) = diagnosis.tables
    steps = [typed(Step(Type.STATEMENT, "r1", text=sql), table, ("db", "t"), printed) for sql in statements]
    assert [step.value for step in steps] == list(statements)
    refusals = objections(diagnosis.rule.review(steps, table.path))
    return " ".join(refusals) or (NEEDS_RUNS if any(map(needs_runs, steps)) else INERT)


CASES = [
    (read(), "SELECT 1", INERT),
    (read(), "SYSTEM SYNC REPLICA t", INERT),
    (read(), "SYSTEM START MERGES t", INERT),
    (read(), RESUME_MUTATIONS, INERT),
    (read(), CREATE, INERT),
    (read(), "SYSTEM RESTART REPLICA t", NEEDS_RUNS),
    (read(), "DETACH TABLE t", NEEDS_RUNS),
    (read().report("r1", "database_replicas"), "DETACH TABLE t", DECIDES),
    (read(), CREATE.replace("CREATE", "CREATE OR REPLACE"), DECIDES),
    (read(), "SYSTEM SYNC REPLICA t; TRUNCATE TABLE t", DECIDES),
    (read(), "SYSTEM SYNC REPLICA ON CLUSTER c t", DECIDES),
    (read(), "SYSTEM DROP DNS CACHE", DECIDES),
    (read(), "NO STATEMENT", DECIDES),
    (read(), "CHECK TABLE t", DECIDES),
    (read(), "ALTER TABLE t DELETE WHERE 1", DECIDES),
    (read(), "ALTER TABLE t DROP COLUMN k", DECIDES),
    (read(), "OPTIMIZE TABLE t FINAL", DECIDES),
    (read(), "DROP TABLE t", DECIDES),
    (read(), "ALTER TABLE t DROP DETACHED PART 'all_7_7_0' SETTINGS allow_drop_detached = 1", DECIDES),
    (read(), "ALTER TABLE t MODIFY SETTING parts_to_throw_insert = 9, old_parts_lifetime = 0", DECIDES),
    (read(), "ALTER TABLE t RESET SETTING old_parts_lifetime", DECIDES),
    # Other tables are not rehearsed.
    (read(), "SYSTEM SYNC REPLICA other", DECIDES),
    (read(), "SYSTEM SYNC REPLICA other.t", DECIDES),
    (read().stop("r2"), "SYSTEM DROP REPLICA 'r2'", DECIDES),
    (read().stop("r2"), "SYSTEM DROP REPLICA 'r2' FROM ZKPATH '/tables/01/t/'", NEEDS_RUNS),
    (read().stop("r2"), "SYSTEM DROP REPLICA 'r2' FROM ZKPATH '/tables/02/t'", DECIDES),
    (read().stop("r2"), "SYSTEM DROP REPLICA 'r2' FROM TABLE t", NEEDS_RUNS),
    (read(), "SYSTEM DROP REPLICA 'r2' FROM TABLE t", "r2 is active"),
    (read(), KILL, NEEDS_RUNS),
    (read(), "KILL MUTATION WHERE table = 't'", DECIDES),
    (read(), "KILL MUTATION WHERE database = 'db'", DECIDES),
    (read(), f"{KILL} or 1", DECIDES),
    (read(), KILL.replace("AND", "AND NOT"), DECIDES),
    (read(), "KILL MUTATION WHERE (`database` == 'db') and (table = 't' AND is_done = 0)", NEEDS_RUNS),
    (read(), f"{KILL} AND 0", DECIDES),
    (read(), f"{KILL} AND table = 'other'", DECIDES),
    (read(), KILL.replace("WHERE", "WHERE table = 'other' AND"), DECIDES),
    (read(), KILL.replace("'t'", "t"), DECIDES),
    (read(), KILL.replace("MUTATION", "PART_MOVE_TO_SHARD"), DECIDES),
    # A stop may hold back a wrong deletion.
    (read().mutation(), "SYSTEM START MERGES t", HELD),
    (read().mutation(), RESUME_MUTATIONS, HELD),
    (read().mutation(commands="MATERIALIZE INDEX i"), "SYSTEM START MERGES t", INERT),
    (read().mutation(commands="UPDATE v = 0 WHERE 1"), "SYSTEM START MERGES t", "mutation 0000000000: UPDATE"),
    (read().mutation(), "SYSTEM STOP MERGES t", INERT),
    (read().mutation(), "ALTER TABLE t MODIFY SETTING parts_to_throw_insert = 9", INERT),
    (read().behind(), "SYSTEM START REPLICATION QUEUES t", INERT),
    (read().deny("mutations"), "SYSTEM START REPLICATION QUEUES t", "cannot be read"),
    (read().queue("r1", DROP), "SYSTEM START REPLICATION QUEUES t", "DROP PARTITION"),
    (read().put("log/log-0000000000", DROP), "SYSTEM START PULLING REPLICATION LOG t", "DROP PARTITION"),
    (read().put("columns", "`v` UInt8\tTTL d\n"), "SYSTEM START TTL MERGES t", "TTL d of the column"),
]


@pytest.mark.parametrize(("tree", "sql", "answer"), CASES)
def test_one_statement(tree, sql, answer):
    assert answer in judged(tree, sql)


def test_a_statement_that_check_has_printed_keeps_its_type():
    step = Step(Type.RESTORE_TYPE, "r2", ("db", "t"), "v", "String")
    assert judged(read(), step.value, printed=[step]) == INERT
    assert DECIDES in judged(read(), step.value)


def test_an_objection_to_many_steps_is_given_once():
    assert judged(read(), "SELECT 1", *["CHECK TABLE t"] * 3).startswith("Steps 2, 3 and 4 can change the answers")


def test_a_cure_that_releases_a_delete_is_inconclusive(tmp_path):
    tree = Tree(replicas=["r1"]).mutation().stop("r1")
    save(tree.snapshot(), file := tmp_path / "snapshot.jsonl")
    facts = "--confirm=table-at-start", "--confirm=stored-parts", "--confirm=remaining-parts"
    result = chsim("rehearse", "--snapshot", file, "--seeds", 1, "--start", "r1", *facts)
    assert (result.exit_code, result.stdout.split(".")[0], HELD in result.stdout) == (3, "INCONCLUSIVE", True)
