"""`chsim rehearse` on constructed and recorded snapshots."""

import json

import pytest

from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot
from clickhouse_sim.inspector.sources.snapshot_file import save
from clickhouse_sim.rehearsal.table import TableRehearsal
from replica.protocol.znodes import Host
from tests.support.inspected import HEAD, Tree, alter, chsim, get, header, merge, mutate
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

CASES = ROOT / "tests/data/inspector"
FAILED = {"num_tries": 50, "last_attempt_time": "2023-11-14 22:10:00"}
FETCHES_STOPPED = {
    "postpone_reason": "because fetches are cancelled now",
    "last_postpone_time": "2023-11-14 22:10:00",
}

R1_IS_INTACT = {("table-at-start", "r1"), ("stored-parts", "r1")}
DROP_R1 = "SYSTEM DROP REPLICA 'r1' FROM TABLE t"
KEEPS_ROWS = "MATERIALIZE INDEX i"
REATTACH = "ALTER TABLE solo DETACH PARTITION tuple(); ALTER TABLE solo ATTACH PARTITION {}"


@pytest.fixture
def rehearse(tmp_path):
    def run(source, *arguments, confirm=("parts-to-fetch", "remaining-parts")):
        arguments += tuple(f"--confirm={each}" for each in confirm)
        if isinstance(source, Tree | Snapshot):
            snapshot, source = source.snapshot() if isinstance(source, Tree) else source, tmp_path / "snapshot.jsonl"
            save(snapshot, source)
        result = chsim("rehearse", "--snapshot", source, "--seeds", 1, "--format", "json", *arguments)
        report = json.loads(result.stdout)
        assert report["exit_code"] == result.exit_code
        return report

    return run


def ranges(report, kind, run="with_intervention"):
    return [(each["partition"], each["first_block"], each["last_block"]) for each in report[run][kind]]


def conditions(report, *, can_change_answers=False):
    """Return the unknown facts without which the steps are no cure."""
    found = {(each["kind"], each["replica"]) for each in report["unknown_facts"] if not each["is_cured_otherwise"]}
    is_open = found or can_change_answers
    assert (report["verdict"], report["exit_code"]) == (("inconclusive", 3) if is_open else ("cured", 0))
    assert not can_change_answers or "can change the answers" in " ".join(report["safety_reasons"])
    return found


def stranded(*parts):
    tree = Tree().parts("r1", *parts).stop("r1")
    for part in parts:
        tree.queue("r2", get(part))
    return tree


def test_starting_the_replica_is_the_default_and_cures_if_it_is_intact(rehearse):
    report = rehearse(stranded("all_1_1_0"))
    assert conditions(report) == R1_IS_INTACT
    assert ranges(report["unknown_facts"][1], "lost", "otherwise") == [("all", 1, 1)]
    assert [(each["action"], each["replica"]) for each in report["steps"]] == [("start", "r1")]
    assert ranges(report, "unavailable", "without_intervention") == [("all", 1, 1)]
    assert not report["without_intervention"]["queues_drain"]


def test_dropping_the_replica_loses_exactly_its_blocks(rehearse):
    tree = stranded("all_1_1_0", "all_2_2_0", "all_4_4_0", "7_5000000000_9000000000_9")
    report = rehearse(tree, "--sql", "SYSTEM DROP REPLICA 'r1' FROM TABLE db.t")
    assert (report["verdict"], report["exit_code"]) == ("rows-lost-or-duplicated", 1)
    assert ranges(report, "lost") == [("7", 5_000_000_000, 9_000_000_000), ("all", 1, 2), ("all", 4, 4)]
    assert report["with_intervention"]["queues_drain"]


def test_a_replica_that_stays_inactive_is_not_a_cure(rehearse):
    report = rehearse(stranded("all_1_1_0"), "--sql", "SYSTEM RESTART REPLICA t")
    assert (report["verdict"], report["exit_code"], ranges(report, "lost")) == ("not-cured", 1, [])


@pytest.mark.parametrize(("on_disk", "lost"), [(["all_0_0_0", "all_1_1_0"], []), (["all_0_0_0"], [("all", 1, 1)])])
def test_the_disk_of_a_stopped_local_replica_is_known(rehearse, on_disk, lost):
    tree = stranded("all_1_1_0").put("replicas/r1/host", Host("r1", 9009, 9000, "db", "t").to_text())
    snapshot = tree.snapshot()
    snapshot.servers = [
        ServerReport("r1", is_down=True, on_disk=[{"database": "db", "table": "t", "parts": on_disk}])
    ]
    report = rehearse(snapshot, "--sql", "SYSTEM SYNC REPLICA t", "--start", "r1")
    assert (report["exit_code"], ranges(report, "lost")) == (len(lost), lost)


def test_a_disk_matters_only_if_no_other_replica_has_its_rows(rehearse):
    drop = ("--sql", DROP_R1)
    assert conditions(rehearse(Tree().stop("r1"))) == {("table-at-start", "r1")}
    assert conditions(rehearse(Tree().stop("r1"), *drop)) == {("loaded-parts", "r2")}
    assert not conditions(
        rehearse(Tree().stop("r1").report("r2", "parts", name="all_0_0_0", active=1, rows=1), *drop)
    )
    assert not conditions(rehearse(Tree(replicas=("r1", "r2", "r3")).stop("r1"), *drop))


@pytest.mark.parametrize("partition", ["tuple()", "ALL"])
def test_a_cure_that_needs_an_empty_detached_directory_is_inconclusive(rehearse, partition):
    case, sql = CASES / "real-lost-merge-sources-present.jsonl.gz", REATTACH.format(partition)
    report = rehearse(case, "--sql", sql)
    assert conditions(report) == {("old-detached-parts", "r1")}
    (fact,) = report["unknown_facts"]
    assert "system.detached_parts WHERE database = 's' AND table = 'solo'" in fact["query"]
    assert fact["otherwise"]["added"]
    clear = "ALTER TABLE solo DROP DETACHED PARTITION tuple() SETTINGS allow_drop_detached = 1"
    report = rehearse(case, "--sql", f"{clear}; {sql}")
    assert (conditions(report, can_change_answers=True), report["with_intervention"]["assumptions"]) == (set(), [])


def test_the_terminal_shows_the_other_case_and_the_query():
    result = chsim("rehearse", "--snapshot", CASES / "real-lost-merge-sources-present.jsonl.gz", "--seeds", 1)
    assert (result.exit_code, "CURED" in result.stdout) == (3, False)
    assert all(each in result.stdout for each in ("INCONCLUSIVE", "Added:", "run on r1: SELECT name, reason FROM"))


def test_a_listed_detached_directory_leaves_no_unknown_fact(rehearse):
    tree = Tree(replicas=("r1",)).parts("r1", "all_1_1_0").queue("r1", get("all_0_1_1"))
    tree.put("block_numbers/7", cversion=2).report("r1", "detached_parts", name="7_0_0_0", partition_id="7")
    assert not conditions(rehearse(tree), can_change_answers=True)


def test_a_part_to_attach_and_a_definition_are_unknown(rehearse):
    tree = Tree().behind(**FETCHES_STOPPED)
    create = "CREATE TABLE t (k UInt64) ENGINE = ReplicatedMergeTree('/tables/01/t', '{replica}') ORDER BY k"
    assert conditions(rehearse(tree, "--sql", f"DROP TABLE t SYNC; {create}")) >= {("definition", "r2")}
    sql = "SYSTEM DROP REPLICA 'r1'; ALTER TABLE t ATTACH PART 'all_1_1_0'"
    assert conditions(rehearse(stranded("all_1_1_0"), "--sql", sql)) >= {("part-to-attach", "r2")}


def test_a_part_from_a_backup_duplicates_the_rows_that_detach_and_attach_keep(rehearse):
    case = CASES / "real-lost-merge-sources-present.jsonl.gz"
    report = rehearse(case, "--sql", "ALTER TABLE solo ATTACH PART 'all_0_2_1'")
    assert (report["exit_code"], ranges(report, "duplicated")) == (1, [("all", 0, 2)])
    assert not report["with_intervention"]["queues_drain"]
    report = rehearse(case, "--sql", "ALTER TABLE solo DETACH PARTITION tuple()")
    assert report["with_intervention"]["lost"][0]["note"] == "only in detached/ on r1"


def test_a_backup_from_inside_a_merged_part_duplicates_only_its_blocks(rehearse):
    tree = stranded("all_11_11_0").parts("r1", "all_1_10_2").parts("r2", "all_1_10_2")
    report = rehearse(tree, "--start", "r1", "--sql", "ALTER TABLE t ATTACH PART 'all_3_4_1'")
    assert ranges(report, "duplicated") == [("all", 3, 4)]


def test_rows_that_were_replaced_on_purpose_are_not_lost(rehearse):
    case = CASES / "real-replaced-part-called-lost.jsonl.gz"
    # r2 replaces the part with an empty one, and r1 has to execute its removal.
    assert conditions(rehearse(case)) == {("other-stops", "r2")}
    assert rehearse(case, "--confirm=other-stops")["verdict"] == "cured"


def test_rows_of_a_pending_drop_and_unused_numbers_are_not_lost(rehearse):
    tree = Tree(replicas=("r1",)).stop("r1").parts("r1", "all_5_5_0", "1_0_0_0")
    tree.queue("r1", f"{HEAD}drop\n1_0_1_999999999_999999999\n").queue(
        "r1", merge("all_0_0_0", "all_5_5_0", "all_0_5_1")
    )
    assert conditions(rehearse(tree)) == R1_IS_INTACT


def test_a_statement_that_fails_is_not_a_cure(rehearse):
    report = rehearse(stranded("all_1_1_0"), "--start", "r1", "--sql", "ALTER TABLE t DROP PART 'all_7_7_0'")
    assert (report["verdict"], report["with_intervention"]["failed_step"][:13]) == ("no-verdict", "Step 2 failed")


@pytest.mark.parametrize(
    ("name", "verdict"),
    [
        ("real-duplicate-data-part", "inconclusive"),  # its parts were not read
        ("modern-metadata-version-zero", "cured"),
        ("modern-merge-out-of-memory", "cured"),
    ],
)
def test_state_that_a_restart_would_reset_is_restored(rehearse, name, verdict):
    case = CASES / f"{name}.jsonl.gz"
    assert rehearse(case, "--sql", "SYSTEM START MERGES")["verdict"] == "not-cured"
    report = rehearse(case)
    assert (report["verdict"], report["with_intervention"]["problems"]) == (verdict, [])


def test_a_partition_value_is_evaluated_with_the_real_key(rehearse):
    tree = stranded("20240105-7_1_1_0").put("columns", "columns format version: 1\n2 columns:\n`d` Date\n`k` UInt8\n")
    tree.put("metadata", "primary key: k\npartition key: (d, k)\n")
    for name in ("columns", "metadata"):
        for replica in ("r1", "r2"):
            tree.put(f"replicas/{replica}/{name}", tree.nodes[f"{tree.path}/{name}"].data)
    report = rehearse(tree, "--start", "r1", "--sql", "ALTER TABLE t DROP PARTITION ('2024-01-05', 7)")
    assert ranges(report, "lost") == [("20240105-7", 1, 1)]


def test_a_stop_is_taken_from_the_server_and_applies_to_one_replica(rehearse):
    tree = Tree().behind(**FETCHES_STOPPED)
    assert conditions(rehearse(tree, "--sql", "SYSTEM START FETCHES")) == {("other-stops", "r2")}
    assert rehearse(tree, "--sql", "SYSTEM START FETCHES", "--replica", "r1")["verdict"] == "not-cured"


def test_the_remedy_of_one_stop_starts_all_that_it_may_hide(rehearse):
    tree = Tree().behind(**FETCHES_STOPPED).queue("r2", merge("all_0_0_0", "all_1_1_0", "all_0_1_1"))
    report = rehearse(tree.parts("r1", "all_0_1_1"))
    starts = [("r2", "FETCHES"), ("r2", "MERGES"), ("r2", "REPLICATION QUEUES"), ("r1", "REPLICATED SENDS")]
    assert [(each["replica"], each["value"]) for each in report["steps"]] == [
        (name, f"SYSTEM START {action} db.t") for name, action in starts
    ]
    assert (conditions(report), report["unknown_facts"][-1]["kind"]) == (set(), "other-stops")
    without_sends = ";".join(each["value"] for each in report["steps"][:-1])
    assert conditions(rehearse(tree, "--sql", without_sends)) == {("other-stops", "r2")}


def test_a_stop_is_also_suspected_on_a_replica_whose_work_is_recent(rehearse):
    tree = Tree(age=0).behind(**FETCHES_STOPPED).mutation(commands=KEEPS_ROWS)
    report = rehearse(tree)
    assert report["verdict"] == "cured"
    steps = {(step["replica"], step["value"]) for step in report["steps"]}
    for action in ("MERGES", "REPLICATION QUEUES", "PULLING REPLICATION LOG"):
        assert ("r1", f"SYSTEM START {action} db.t") in steps
    mutations, later_work = report["with_intervention"]["assumptions"]
    assert "pending mutations: 0000000000" in mutations
    assert "no other SYSTEM STOP" in later_work


def test_steps_that_create_work_depend_on_the_stops_of_an_idle_replica(rehearse):
    tree = Tree().parts("r1", "all_0_1_1").parts("r2", "all_0_0_0", "all_1_1_0")
    stopped = FETCHES_STOPPED | {"postpone_reason": "because merges and mutations are cancelled now"}
    tree.queue("r2", merge("all_0_0_0", "all_1_1_0", "all_0_1_1"), **stopped)
    assert conditions(rehearse(tree, "--sql", "SYSTEM RESTART REPLICA t")) == set()
    assert conditions(rehearse(tree, "--sql", "SYSTEM RESTART REPLICA t; OPTIMIZE TABLE t FINAL")) == {
        ("other-stops", "r2")
    }


@pytest.mark.parametrize("has_merge", [False, True])
def test_the_merges_of_another_replica_are_started_if_it_has_one(has_merge):
    tree = Tree().behind(**FETCHES_STOPPED)
    if has_merge:
        tree.queue("r1", merge("all_0_0_0", "all_1_1_0", "all_0_1_1"))
    found = next(found for found in tree.why() if found.cause == "fetches-stopped")
    assert (("r1", "SYSTEM START MERGES db.t") in {(step.replica, step.value) for step in found.steps}) == has_merge


def test_sends_are_not_started_on_a_release_that_would_stop_them():
    (found,) = Tree().behind(**FETCHES_STOPPED).remove("replicas/r1/metadata_version").why()
    assert {each.replica for each in found.steps} == {"r2"}


@pytest.mark.parametrize("exception", ["Transferring part to replica was cancelled", "Connection reset by peer"])
def test_a_source_of_that_release_restarts_its_table_instead(exception):
    tree = Tree(replicas=("r1", "r2", "r3")).behind(last_exception=exception, **FAILED)
    (found,) = tree.remove("replicas/r1/metadata_version").why()
    steps = found.alternatives[0].steps if found.alternatives else found.steps
    assert {(each.replica, each.value) for each in steps if each.replica != "r2"} == {
        ("r1", "SYSTEM RESTART REPLICA db.t"),
        ("r3", "SYSTEM START REPLICATED SENDS db.t"),
    }


@pytest.mark.parametrize(("time", "is_old"), [("22:13:00", False), ("21:00:00", True)])
def test_an_old_reason_may_come_from_a_stopped_queue(time, is_old):
    (found,) = Tree().behind(**FETCHES_STOPPED | {"last_postpone_time": f"2023-11-14 {time}"}).why()
    assert ("STOP REPLICATION QUEUES on r2" in found.explanation) == is_old


def with_verified(tree, replica, part, is_damaged):
    snapshot, row = tree.snapshot(), {"database": "db", "table": "t", "name": part, "is_damaged": is_damaged}
    snapshot.servers.append(ServerReport(replica, verified=[] if is_damaged is None else [row]))
    return snapshot


def open_queries(report):
    """Return the replica and the query of each open question, and whether the steps are harmless either way."""
    facts = (each for each in report["unknown_facts"] if not each["is_cured_otherwise"])
    return [(each["replica"], each["query"], each["is_harmless_otherwise"]) for each in facts]


@pytest.mark.parametrize(
    ("is_damaged", "has_other_copy", "exit_code", "to_check"),
    [(True, False, 1, ""), (False, False, 0, ""), (None, False, 3, "r1"), (True, True, 3, "r3"), (None, True, 0, "")],
)
def test_the_only_copy_of_a_part_to_fetch(rehearse, is_damaged, has_other_copy, exit_code, to_check):
    tree = Tree(replicas=("r1", "r2", "r3")[: 2 + has_other_copy]).behind(**FETCHES_STOPPED)
    tree = tree.parts("r3", "all_1_1_0") if has_other_copy else tree
    report = rehearse(with_verified(tree, "r1", "all_1_1_0", is_damaged), confirm=())
    lost = [("all", 1, 1)] if exit_code == 1 else []
    assert (report["exit_code"], ranges(report, "lost")) == (exit_code, lost)
    queries = [(to_check, "CHECK TABLE db.t PART 'all_1_1_0'", True)] if to_check else []
    assert open_queries(report) == queries


@pytest.mark.parametrize(
    ("is_damaged", "replicas", "exit_code"), [(None, 2, 3), (True, 2, 1), (False, 2, 0), (None, 3, 0)]
)
def test_dropping_a_replica_relies_on_the_files_of_the_last_one(rehearse, is_damaged, replicas, exit_code):
    tree = Tree(replicas=("r1", "r2", "r3")[:replicas]).stop("r1")
    snapshot = with_verified(tree, "r2", "all_0_0_0", is_damaged)
    report = rehearse(snapshot, "--sql", DROP_R1, confirm=["loaded-parts"])
    lost = [("all", 0, 0)] if exit_code == 1 else []
    assert (report["exit_code"], ranges(report, "lost")) == (exit_code, lost)
    queries = [("r2", "CHECK TABLE db.t PART 'all_0_0_0'", False)] if exit_code == 3 else []
    assert open_queries(report) == queries


def test_a_restart_does_not_vouch_for_the_copy_that_a_recreated_replica_fetches(rehearse):
    create = "CREATE TABLE t (k UInt64) ENGINE = ReplicatedMergeTree('/tables/01/t', '{replica}') ORDER BY k"
    steps = ("--start", "r1", "--replica", "r2", "--sql", f"SYSTEM SYNC REPLICA t; DROP TABLE t SYNC; {create}")
    settled = ("table-at-start", "stored-parts", "definition", "loaded-parts")
    report = rehearse(Tree().stop("r1"), *steps, confirm=settled)
    assert open_queries(report) == [("r1", "CHECK TABLE db.t PART 'all_0_0_0'", False)]


@pytest.mark.parametrize(
    ("tree", "arguments", "advice"),
    [
        (Tree().behind(**FETCHES_STOPPED), (), "harm no intact row"),
        (stranded("all_1_1_0"), (), "harm no intact row"),
        (Tree().stop("r1"), ("--sql", DROP_R1), "Find out before you run the steps"),
    ],
)
def test_the_printed_options_settle_an_inconclusive_rehearsal(tmp_path, tree, arguments, advice):
    save(tree.snapshot(), file := tmp_path / "snapshot.jsonl")
    command = ("rehearse", "--snapshot", file, "--seeds", 1, "--details", *arguments)
    result = chsim(*command)
    assert (result.exit_code, advice in result.stdout) == (3, True)
    options = result.stdout.rpartition("repeat the rehearsal with ")[2].splitlines()[0].split()
    result = chsim(*command, *options)
    assert (result.exit_code, "Confirmed:" in result.stdout) == (0, True)


def test_a_confirmation_applies_to_its_replica_only(rehearse):
    report = rehearse(Tree().behind(**FETCHES_STOPPED), confirm=["parts-to-fetch:r2"])
    assert conditions(report) == {("parts-to-fetch", "r1")}


def test_each_start_is_proposed_once(rehearse):
    tree = Tree().behind(**FETCHES_STOPPED).parts("r2", "all_2_2_0").queue("r1", get("all_2_2_0"), **FETCHES_STOPPED)
    tree.queue("r2", mutate("all_0_0_0", "all_0_0_0_5"), postpone_reason="merges and mutations are cancelled now")
    report = rehearse(tree.mutation(commands=KEEPS_ROWS))
    steps = [(each["replica"], each["value"]) for each in report["steps"]]
    assert (report["verdict"], len(steps), len(set(steps))) == ("cured", 10, 10)


def test_a_repeated_start_hides_no_proposed_step(rehearse, monkeypatch):
    start, fetch = Step(Type.START_SERVER, "r1"), Step(Type.START_FETCHES, "r2", ("db", "t"))
    monkeypatch.setattr(TableRehearsal, "proposed_steps", lambda self: [fetch, start, fetch])
    tree = Tree().parts("r1", "all_1_1_0").stop("r1").queue("r2", get("all_1_1_0"))
    report = rehearse(tree, "--start", "r1", "--start", "r1")
    assert [step["replica"] for step in report["steps"]] == ["r1", "r2", "r2"]


def test_no_verdict_if_the_stall_is_not_reproduced(rehearse):
    report = rehearse(Tree().behind(), "--sql", "SYSTEM START FETCHES")
    assert (report["verdict"], report["exit_code"], report["is_reproduced"]) == ("no-verdict", 3, False)
    assert "cannot reproduce" in report["reasons"][0]


def test_no_verdict_if_one_of_two_stalls_is_not_reproduced(rehearse):
    tree = Tree(replicas=("r1", "r2", "r3")).behind().stop("r3").queue("r3", get("all_1_1_0"))
    report = rehearse(tree, "--sql", "SYSTEM DROP REPLICA 'r3'")
    assert report["with_intervention"]["queues_drain"]
    assert report["verdict"] == "no-verdict"
    assert "no-visible-cause on r2" in report["reasons"][0]


def test_a_full_disk_survives_a_restart_but_another_exception_may_not(rehearse):
    restart = ("--sql", "SYSTEM RESTART REPLICA t")
    full = Tree().behind(last_exception="Cannot reserve 1 GiB, not enough space", **FAILED)
    assert rehearse(full, *restart)["verdict"] == "not-cured"
    assert rehearse(full)["verdict"] == "cured"
    other = Tree().behind(last_exception="Something else", **FAILED)
    assert rehearse(other, *restart)["verdict"] == "no-verdict"
    assert rehearse(other, "--sql", "SYSTEM START FETCHES")["verdict"] == "not-cured"


@pytest.mark.parametrize(
    ("where", "verdict"),
    [
        ("database = 'db' AND table = 't'", "cured"),
        ("command LIKE '%throwIf%'", "inconclusive"),  # it can match the mutations of other tables
        ("is_done", "not-cured"),
    ],
)
def test_kill_mutation_selects_by_the_real_command(rehearse, where, verdict):
    tree = Tree(replicas=("r1",)).mutation(commands="DELETE WHERE throwIf(k)")
    tree.queue("r1", mutate("all_0_0_0", "all_0_0_0_5"), last_exception="Value passed to throwIf", **FAILED)
    report = rehearse(tree, "--sql", f"KILL MUTATION WHERE {where}")
    assert (report["without_intervention"]["mutations_finish"], report["verdict"]) == (False, verdict)


def test_an_alter_and_its_mutation_run_when_the_replica_returns(rehearse):
    tree = stranded("all_1_1_0").mutation(alter_version=1).queue("r1", alter(1)).stop("r2").queue("r2", alter(1))
    report = rehearse(tree)
    assert not report["without_intervention"]["mutations_finish"]
    assert conditions(report) == {*R1_IS_INTACT, ("table-at-start", "r2")}


def test_attaching_again_is_no_cure_for_a_mutation(rehearse):
    tree = Tree(replicas=("r1",)).mutation()
    tree.queue("r1", mutate("all_0_0_0", "all_0_0_0_5"), postpone_reason="merges and mutations are cancelled now")
    report = rehearse(tree, "--sql", "ALTER TABLE t DETACH PARTITION ID 'all'; ALTER TABLE t ATTACH PARTITION ALL")
    assert report["with_intervention"]["mutations_finish"]
    assert report["reasons"] == ["The attached rows skip mutation 0000000000 (DELETE WHERE k)."]
    assert report["verdict"] == "no-verdict"


def test_evading_a_failing_merge_is_no_cure(rehearse):
    tree = Tree(replicas=("r1",)).parts("r1", *(f"all_{n}_{n}_0" for n in range(1, 8)))
    sources = (f"all_{n}_{n}_0" for n in range(8))
    tree.queue("r1", merge(*sources, "all_0_7_1"), last_exception="Memory limit exceeded", **FAILED)
    sql = "ALTER TABLE t DETACH PARTITION ID 'all'; ALTER TABLE t ATTACH PARTITION ID 'all'"
    report = rehearse(tree, "--sql", sql)
    assert (report["verdict"], report["reasons"]) == (
        "no-verdict",
        ["The merge that fails on r1 may be assigned again."],
    )


def test_attach_would_deduplicate_identical_parts(rehearse):
    tree = Tree(replicas=("r1",)).put("replicas/r1/parts/all_1_1_0", header()).queue("r1", get("all_0_1_1"))
    report = rehearse(
        tree, "--sql", "ALTER TABLE t DETACH PARTITION ID 'all'; ALTER TABLE t ATTACH PARTITION ID 'all'"
    )
    assert (report["verdict"], "are identical" in report["reasons"][0]) == ("no-verdict", True)


def test_an_insert_between_the_reads_of_parts_and_log_is_not_lost(rehearse):
    tree = Tree().behind(**FETCHES_STOPPED)
    tree.age = 0
    assert rehearse(tree.put("log/log-0000000000", get("all_2_2_0")))["verdict"] == "cured"


@pytest.mark.parametrize(
    ("age", "created", "is_lost"), [(7200, 0, True), (7200, 9, True), (1, 3, True), (1, 0, True), (1, 9, False)]
)
def test_an_entry_from_before_the_read_of_the_parts_does_not_hide_a_lost_part(rehearse, age, created, is_lost):
    tree = Tree().behind(**FETCHES_STOPPED).put("replicas/r1/parts", pzxid=5)
    tree.age = age
    report = rehearse(tree.put("log/log-0000000000", get("all_2_2_0"), czxid=created))
    assert ranges(report, "lost") == ([("all", 2, 2)] if is_lost else [])
    assert (report["exit_code"] != 0) == is_lost


def test_a_replica_that_may_not_lead_refuses_partition_commands(rehearse):
    tree = Tree().behind(**FETCHES_STOPPED)
    tree.servers["r2"]["replicas"][0]["is_leader"] = 0
    report = rehearse(tree, "--sql", "ALTER TABLE t DETACH PARTITION ID 'all'")
    assert "not a leader" in report["with_intervention"]["failed_step"]


def test_a_running_server_without_the_table_is_known_by_its_other_tables(rehearse):
    tree = Tree().stop("r2").report("r2", "mutations")
    tree.servers["r2"] = {
        "replicas": [{"database": "db", "table": "u", "zookeeper_path": "/u", "replica_name": "r2"}]
    }
    report = rehearse(tree, "db.t")
    assert (report["steps"][0]["value"], conditions(report)) == ("ATTACH TABLE db.t", {("detached-table", "r2")})


def test_the_exception_of_a_source_that_went_offline_is_not_imposed(rehearse):
    tree = Tree().behind(last_exception="Connection refused", **FAILED).stop("r1")
    assert conditions(rehearse(tree)) == R1_IS_INTACT


def test_a_fetch_that_a_stop_has_cancelled_is_not_a_failure(rehearse):
    tree = Tree().behind(**FETCHES_STOPPED).parts("r1", "all_2_2_0")
    tree.age = 0
    tree.queue("r2", get("all_2_2_0"), last_exception="Fetching of part was cancelled", is_currently_executing=1)
    assert rehearse(tree)["verdict"] == "cured"


def test_a_mutation_that_has_just_begun_to_fail_keeps_failing(rehearse):
    tree = Tree(age=0).behind(**FETCHES_STOPPED).mutation(commands=KEEPS_ROWS)
    tree.queue("r1", mutate("all_0_0_0", "all_0_0_0_5"), last_exception="Value passed to throwIf", num_tries=2)
    assert rehearse(tree, "--sql", "SYSTEM START FETCHES", "--replica", "r2")["verdict"] == "not-cured"


def test_steps_and_entries_of_old_releases_are_translated(rehearse):
    assert {kind for kind, _ in conditions(rehearse(CASES / "reported/truncate-offline.jsonl.gz"))} == {
        "table-at-start"
    }
    tree = Tree().put("replicas/r1/parts/all_1_1_0").put("block_numbers/all", cversion=4)
    tree.put("replicas/r1/parts/all_1_1_0/columns", "c").put("replicas/r1/parts/all_1_1_0/checksums", "s")
    report = rehearse(tree)
    assert (report["steps"][1]["target"][-9:], report["verdict"]) == ("checksums", "cured")


def test_a_lock_is_held_until_its_server_stops(rehearse):
    tree = Tree().put("block_numbers/all/block-0000000001", "/tables/01/t/temp/x", ephemeral_owner=2)
    tree.mutation(commands=KEEPS_ROWS)
    assert rehearse(tree, "--sql", "SYSTEM RESTART REPLICA t", "--replica", "r2")["verdict"] == "not-cured"
    assert rehearse(tree)["verdict"] == "cured"


@pytest.mark.parametrize(
    ("folder", "verdict"), [("all_0_0_0", "rows-lost-or-duplicated"), ("all_9_9_0", "no-verdict")]
)
def test_attach_partition_also_adds_what_was_detached_before(rehearse, folder, verdict):
    tree = stranded("all_1_1_0").report("r2", "detached_parts", name=folder, partition_id="all")
    report = rehearse(tree, "--start", "r1", "--replica", "r2", "--sql", "ALTER TABLE t ATTACH PARTITION ID 'all'")
    assert report["verdict"] == verdict


@pytest.mark.parametrize(
    "sql",
    [
        "ALTER TABLE t DELETE WHERE k = 1",
        "ALTER TABLE t ADD COLUMN x UInt8",
        "ALTER TABLE t REPLACE PARTITION ID 'all' FROM other",
        "INSERT INTO t VALUES (1, 2)",
        "INSERT INTO t SELECT * FROM other",
        "OPTIMIZE TABLE t FINAL DEDUPLICATE",
        "SYSTEM RESTART REPLICA other",
    ],
)
def test_no_verdict_for_a_statement_that_needs_the_real_data(rehearse, sql):
    report = rehearse(stranded("all_1_1_0"), "--start", "r1", "--sql", sql)
    assert report["verdict"] == "no-verdict"
    assert "Step 2 cannot be rehearsed" in report["reasons"][0]


def test_no_verdict_if_znodes_cannot_be_read(rehearse):
    report = rehearse(stranded("all_1_1_0").deny("replicas/r1/parts"), "--sql", DROP_R1)
    assert (report["verdict"], report["with_intervention"]) == ("no-verdict", None)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--sql", "SYSTEM SINK"], "--sql"),
        (["--sql", ""], "no statement"),
        (["--replica", "r9"], "no replica r9"),
        (["--replica", "r1", "--sql", "SYSTEM START MERGES"], "--start r1"),
        (["--start", "r2"], "already running"),
        (["--confirm", "files"], "parts-to-fetch"),
        (["--confirm", "parts-to-fetch:r9"], "no replica r9"),
        (["--confirm", "parts-to-fetch:"], "omit the colon"),
        (["nothing"], "no znodes found"),
        (["--html", "/no/such/folder/a.html"], "does not exist"),
    ],
)
def test_usage_errors(tmp_path, arguments, message):
    save(stranded("all_1_1_0").snapshot(), file := tmp_path / "snapshot.jsonl")
    result = chsim("rehearse", "--snapshot", file, *arguments)
    assert (result.exit_code, message in result.stderr) == (2, True), result.stderr


def test_the_only_stalled_table_is_chosen_and_has_a_timeline(tmp_path):
    file, page = tmp_path / "snapshot.jsonl", tmp_path / "timeline.html"
    save(stranded("all_1_1_0").snapshot(Tree("/tables/01/u", "u")), file)
    result = chsim("rehearse", "--snapshot", file, "--sql", "SYSTEM DROP REPLICA 'r1' -- <b>", "--html", page)
    assert "partition all, block 1: only on the disk of r1" in result.stdout
    assert "ROWS LOST" in result.stdout
    assert all(each in page.read_text() for each in ("ROWS LOST", "GET_PART all_1_1_0", "\\u003cb>"))
    save(stranded("all_1_1_0").snapshot(Tree("/tables/02/t").stop("r1")), file)
    result = chsim("rehearse", "t", "--snapshot", file)
    assert (result.exit_code, "/tables/01/t and /tables/02/t" in result.stderr) == (2, True)
