"""When `chsim rehearse` says that steps are safe to run, and how briefly."""

import json
import re

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from clickhouse_sim.inspector.sources.snapshot_file import load, save
from clickhouse_sim.rehearsal.table import rehearsals_of
from tests.support.inspected import HEAD, NOW, Tree, chsim, get, mutate
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

CASES = ROOT / "tests/data/inspector"
STOPPED = {"postpone_reason": "because fetches are cancelled now", "last_postpone_time": "2023-11-14 22:10:00"}
DECIDES = "can change the answers"
SAFE = "The steps are safe to run"
DROP_R1 = "SYSTEM DROP REPLICA 'r1' FROM TABLE t"


@pytest.fixture
def rehearse(tmp_path):
    def run(source, *arguments):
        if isinstance(source, Tree):
            save(source.snapshot(), source := tmp_path / "snapshot.jsonl")
        return chsim("rehearse", "--snapshot", source, "--seeds", 1, *arguments).stdout

    return run


def stopped():
    return Tree().behind(**STOPPED)


def stranded():
    return Tree().parts("r1", "all_1_1_0").stop("r1").queue("r2", get("all_1_1_0"))


def unreadable():
    return stopped().deny("replicas/r1/queue")


def with_counts(*counts):
    tree = Tree()
    for replica, rows in zip(("r1", "r2"), counts, strict=True):
        tree.report(replica, "parts", name="all_0_0_0", active=1, rows=rows)
    return tree


def lost_with_own_part():
    return Tree().parts("r1", "all_1_1_0").stop("r1").put("replicas/r1/is_lost", "1")


@pytest.mark.parametrize(
    ("tree", "sql", "is_safe", "reason"),
    [
        (stopped(), None, True, ""),
        (stranded(), None, True, ""),
        (stranded(), "SYSTEM RESTART REPLICA t", True, ""),  # no cure
        (stranded(), DROP_R1, False, "lose rows"),
        (stopped(), "TRUNCATE TABLE t", False, "lose rows"),
        (Tree().stop("r1"), DROP_R1, None, "if r2 lacks parts"),
        (lost_with_own_part(), None, None, "on r1 (all_1_1_0)"),
        # Without a reproduced stall, only the kind of a step can prove it.
        (with_counts(1, 1), "SYSTEM SYNC REPLICA t", True, ""),
        (with_counts(1, 1), "SYSTEM RESTART REPLICA t", None, "not stalled"),
        (with_counts(1, 2), "SYSTEM SYNC REPLICA t", None, "different rows in part all_0_0_0"),
        # Without all znodes, nothing can.
        (unreadable(), "SYSTEM START FETCHES t", None, "cannot be read"),
        (stopped().deny("mutations"), "SYSTEM SYNC REPLICA t", None, "cannot be read"),
        (stopped().deny("log"), None, None, "cannot be read"),
        # The runs do not show what these do.
        (stopped(), "ALTER TABLE t DELETE WHERE 1", None, DECIDES),
        (stopped(), "SYSTEM RESTART REPLICAS", None, DECIDES),
        (stopped(), "KILL MUTATION WHERE 1", None, DECIDES),
        (stopped(), "SYSTEM START FETCHES ON CLUSTER default t", None, DECIDES),
        (stopped(), "CHECK TABLE t", None, DECIDES),
        (
            stopped(),
            "ALTER TABLE t DROP DETACHED PART 'all_7_7_0' SETTINGS allow_drop_detached = 1",
            None,
            DECIDES,
        ),
        (stopped(), "ALTER TABLE t MODIFY SETTING max_suspicious_broken_parts = 1000", None, DECIDES),
        (stopped().put("metadata", "mode: 5\n"), "OPTIMIZE TABLE t FINAL", None, DECIDES),
        (
            stopped().mutation().stop("r1").parts("r2", "all_0_0_0_5"),
            "KILL MUTATION WHERE database = 'db' AND table = 't'",
            None,
            "not known to fail",
        ),
        # A stop may hold back a wrong deletion.
        (stopped().mutation(), "SYSTEM START MERGES t", None, "mutation 0000000000: DELETE"),
        (stopped().put("metadata", "ttl: d\n"), "SYSTEM START TTL MERGES t", None, "TTL"),
        (
            stopped().queue("r2", f"{HEAD}drop\nall_0_0_999999999\n"),
            "SYSTEM START REPLICATION QUEUES t",
            None,
            "DROP",
        ),
        (stopped().mutation(), "SYSTEM START FETCHES t", None, "mutation 0000000000: DELETE"),
    ],
)
def test_the_answer(rehearse, tree, sql, is_safe, reason):
    report = json.loads(rehearse(tree, "--format", "json", *(["--sql", sql] if sql else [])))
    assert report["is_safe"] is is_safe, report["safety_reasons"]
    assert reason in " ".join(report["safety_reasons"])


def test_a_killed_mutation_is_not_said_to_delete_rows(rehearse):
    tree = Tree(replicas=("r1",)).mutation(commands="DELETE WHERE throwIf(k)")
    tree.queue("r1", mutate("all_0_0_0", "all_0_0_0_5"), num_tries=20, last_exception="Code: 395. throwIf")
    sql = "KILL MUTATION WHERE database = 'db' AND table = 't' AND mutation_id = '0000000000'"
    report = json.loads(rehearse(tree, "--format", "json", "--sql", sql))
    assert (report["is_safe"], report["safety_reasons"]) == (True, [])


def test_a_forced_restore_needs_the_parts_on_the_server(rehearse):
    assert "Not all parts on" in rehearse(CASES / "real-duplicate-data-part.jsonl.gz")


def test_a_safe_report_is_short_whatever_the_steps(rehearse):
    arguments = stopped(), "--sql", "SYSTEM START\nFETCHES t;" * 30
    lines = rehearse(*arguments).splitlines()
    assert (any(line.startswith(SAFE) for line in lines), len(lines) <= 15) == (True, True)
    details = rehearse(*arguments, "--details")
    assert (SAFE in details, "  30. run on" in details) == (True, True)


@pytest.mark.parametrize(
    ("tree", "sql", "exit_code", "verdict", "answer"),
    [
        (stopped(), "SYSTEM RESTART REPLICA t", 0, "CURED", SAFE),
        (stopped(), "SYSTEM RESTART REPLICAS", 3, "INCONCLUSIVE", "not known to be safe"),
        (stranded(), DROP_R1, 1, "ROWS LOST", "Do not run them."),
    ],
)
def test_one_verdict_comes_first_and_gives_the_exit_code(tmp_path, tree, sql, exit_code, verdict, answer):
    save(tree.snapshot(), file := tmp_path / "snapshot.jsonl")
    facts = (f"--confirm={fact}" for fact in ("parts-to-fetch", "remaining-parts", "other-stops"))
    result = chsim("rehearse", "--snapshot", file, "--seeds", 1, "--sql", sql, *facts)
    verdicts = re.findall("CURED|INCONCLUSIVE|NO VERDICT|ROWS LOST|SAFE|DO NOT RUN", result.stdout)
    assert (result.exit_code, verdicts, answer in result.stdout) == (exit_code, [verdict], True)
    assert result.stdout.startswith(verdict)


def test_steps_for_too_many_parts_are_safe_without_a_verdict(rehearse):
    text = rehearse(CASES / "incidents/too-many-parts-300.jsonl.gz")
    assert (text.startswith("NO VERDICT"), SAFE in text) == (True, True)


def test_a_change_of_macros_gets_no_verdict():
    (rehearsal,) = rehearsals_of(Diagnosis(stranded().snapshot()))
    report = rehearsal.run([Step(Type.REPAIR, "r1", name="macro-mismatch", text="set shard = 01.")], 1)
    assert report.verdict == "no-verdict"


@pytest.mark.parametrize(
    ("case", "arguments", "reason"),
    [
        ("incidents/paths-not-local", [], "at different paths"),
        ("incidents/plain", [], "non-replicated table"),
        ("incidents/plain", ["default.pl", "--sql", "TRUNCATE TABLE default.pl"], "non-replicated table"),
        ("model-rollback-after", [], "no safe remedy without more facts"),
        ("model-rollback-then-inserts", [], "Block numbers were used again"),
        ("model-rollback-then-inserts", ["--sql", "SYSTEM START MERGES default.ro"], "Block numbers were used again"),
    ],
)
def test_what_the_model_cannot_load_gets_no_verdict(rehearse, case, arguments, reason):
    report = json.loads(rehearse(CASES / f"{case}.jsonl.gz", "--stuck-after", 5, "--format", "json", *arguments))
    assert (report["verdict"], report["is_safe"]) == ("no-verdict", None)
    assert reason in report["reasons"][0]


def test_after_a_rollback_the_first_remedy_keeps_the_rows_and_a_forced_restore_loses_them():
    (rehearsal,) = rehearsals_of(Diagnosis(load(CASES / "model-rollback.jsonl.gz"), 5))
    report = rehearsal.run(rehearsal.proposed_steps(), 1, ["remaining-parts"])
    assert (report.verdict, report.safety.is_safe) == ("cured", True)
    forced = []
    for replica in rehearsal.waits.table.replicas:
        forced.append(Step(Type.FORCE_RESTORE, name=replica.name, path=rehearsal.waits.table.path))
        forced.append(Step(Type.RESTART_REPLICA, replica.name, ("default", "ro")))
    report = rehearsal.run(forced, 1)
    assert (report.verdict, report.safety.is_safe) == ("rows-lost-or-duplicated", False)


def test_a_snapshot_without_znodes_is_refused(tmp_path):
    servers = stopped().snapshot().servers
    save(Snapshot(NOW, servers=servers, unsearched={"/": "Keeper is unreachable"}), path := tmp_path / "s.jsonl")
    result = chsim("rehearse", "--snapshot", path, "--sql", "SYSTEM START FETCHES t")
    assert (result.exit_code, result.stdout) == (2, "")
    assert "needs the znodes" in result.stderr


def test_a_database(rehearse):
    case = CASES / "incidents/lost-volume-database.jsonl.gz"
    lines = rehearse(case).splitlines()
    assert (any(line.startswith(SAFE) for line in lines), len(lines) <= 15) == (True, True)
    for sql, reason in [
        ("DROP DATABASE IF EXISTS shop", DECIDES),
        ("SYSTEM RESTART REPLICA shop.a", DECIDES),
        ("TRUNCATE TABLE shop.a", "cannot be rehearsed"),
    ]:
        replica = "01|r2" if sql.startswith("DROP") else "01|r1"
        report = json.loads(rehearse(case, "--format", "json", "--replica", replica, "--sql", sql))
        assert (report["is_safe"], reason in report["safety_reasons"][0]) == (None, True), report["safety_reasons"]
