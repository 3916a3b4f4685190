"""A first choice changes no answer. Each condition of the rule has a case on either side of it."""

from datetime import UTC, datetime

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot
from clickhouse_sim.inspector.sources.snapshot_file import load, save
from clickhouse_sim.inspector.sources.system_tables import PART_HASH, server_report
from tests.support.inspected import HEAD, NOW, OLD, Tree, chsim, get, merge, mutate
from tests.support.paths import ROOT

PATH, TABLE = "/tables/01/t", ("db", "t")
CREATE = "CREATE TABLE db.t (`k` UInt64) ENGINE = ReplicatedMergeTree('/tables/01/t', '{replica}') ORDER BY k"
LET_RUN = "To let it run"


def at(second):
    """Return the time so many seconds after 2023-11-14 20:13:20."""
    return f"{datetime.fromtimestamp(NOW - OLD + second, UTC):%F %T}"


def cause(snapshot):
    (found,) = (found for found in Diagnosis(snapshot).root_causes() if found.kind != "no-tables")
    return found


def options(found):
    return {option.condition: [step.value for step in option.steps] for option in found.alternatives}


# --- lag or a drop -----------------------------------------------------------------------------------------------


def part(name, second, rows=10, active=1):
    return "parts", {"name": name, "rows": rows, "active": active, "modification_time": at(second), PART_HASH: name}


def directory(name, second):
    return "detached_parts", {"name": name, "modification_time": at(second)}


def without_znodes(**replicas):
    reports, own = [], {"database": "db", "table": "t"}
    for name, rows in replicas.items():
        status = own | {"zookeeper_path": PATH, "replica_name": name, "is_readonly": 1}
        tables = {"replicas": [status], "parts": [], "detached_parts": [], "detached_tables": []}
        for table, row in rows:
            tables[table].append(own | row)
        reports.append(server_report(name, tables))
    return Snapshot(NOW, servers=reports)


FIRST, SECOND = part("1_0_0_0", 10), part("1_1_1_0", 20)
MERGED = part("2_0_1_1", 50, rows=20)

# The parts on r1, and those on r2.
LAG = {
    "a newer part": ([FIRST, SECOND], [FIRST]),
    "an empty part of older rows": ([FIRST, SECOND], [FIRST, part("2_0_0_1", 5, rows=0)]),
    "a broken directory": ([FIRST, SECOND], [FIRST, directory("broken_1_1_1_0", 30)]),
    "a newer partition": ([FIRST, part("2_0_0_0", 11)], [FIRST]),
    "a merge of newer parts": (
        [FIRST, MERGED, part("2_0_0_0", 30, active=0), part("2_1_1_0", 40, active=0)],
        [FIRST],
    ),
}
DROPS = {
    "an older part": ([FIRST, SECOND], [SECOND]),
    "an older part of the same second": ([FIRST, part("1_1_1_0", 10)], [part("1_1_1_0", 10)]),
    "an empty covering part": ([FIRST, SECOND], [FIRST, part("1_1_1_1", 30, rows=0)]),
    "a detached directory": ([FIRST, SECOND], [FIRST, directory("1_1_1_0", 30)]),
    "a partition that is not newer": ([FIRST, part("2_0_0_0", 10)], [FIRST]),
    "a merged part without sources": ([FIRST, MERGED], [FIRST]),
    "a merge of older parts": ([FIRST, MERGED, part("2_0_0_0", 5, active=0), part("2_1_1_0", 40, active=0)], [FIRST]),
}


@pytest.mark.parametrize("name", LAG)
def test_a_replica_that_lags_takes_the_rows_of_the_best(name):
    r1, r2 = LAG[name]
    found = cause(without_znodes(r1=r1, r2=r2))
    assert [step.replica for step in found.steps if step.type is Type.RESTORE_REPLICA] == ["r1", "r2"]


@pytest.mark.parametrize("name", DROPS)
def test_rows_that_may_have_been_dropped_are_left_to_the_operator(name):
    r1, r2 = DROPS[name]
    found = cause(without_znodes(r1=r1, r2=r2))
    assert (found.steps, list(options(found))) == ((), [f"If the rows on {each} are right" for each in ("r1", "r2")])
    assert "If it has dropped them, they come back." in found.alternatives[0].risk
    assert "This gives up" in found.alternatives[1].risk
    assert "no safe remedy" not in found.remedy


def test_the_first_choice_names_the_partitions_and_rows_that_appear():
    found = cause(without_znodes(r1=[FIRST, SECOND, part("2_0_0_0", 30, rows=5)], r2=[FIRST]))
    assert "r2 gets 15 rows in partition 1 and 2." in found.rows
    assert found.rows in found.remedy
    assert " gets " not in cause(without_znodes(r1=[FIRST], r2=[FIRST])).rows


def diverged():
    return without_znodes(r1=[FIRST, SECOND], r2=[FIRST, part("2_0_0_0", 30, rows=3), part("2_1_1_0", 100, rows=4)])


@pytest.mark.parametrize(("renamed", "is_safe"), [("1_0_0_0", True), ("1_1_1_0", False)])
def test_a_restore_is_safe_once_the_older_namesake_in_detached_is_renamed(renamed, is_safe):
    rule = Diagnosis(without_znodes(r1=[FIRST, directory("1_0_0_0", 5), directory("1_1_1_0", 5)])).rule
    rename = Step(Type.RENAME_DETACHED, "r1", TABLE, renamed, f"ignored_{renamed}")
    review = rule.review([rename, Step(Type.RESTORE_REPLICA, "r1", TABLE)])
    doubt = "r1 would attach an older 1_0_0_0 from detached/, so this can lose rows."
    assert review.losses == (() if is_safe else (doubt,))


def test_diverged_replicas_are_compared_by_partition():
    found = cause(diverged())
    assert found.steps == ()
    assert "in partition 1: r1 has 10 rows in 1_1_1_0, written 2023-11-14 20:13:40 UTC." in found.evidence
    assert (
        f"in partition 2: r2 has 7 rows in 2_0_0_0 and 2_1_1_0, written {at(30)} to {at(100)} UTC" in found.evidence
    )


RECORDED = ("model-rollback-then-inserts", "incidents/keeper-lost-after-restore", "incidents/plain-events")


@pytest.mark.parametrize("name", ["", "incidents/restore-crash", *RECORDED])
def test_no_printed_step_joins_rows(name):
    snapshot = load(ROOT / f"tests/data/inspector/{name}.jsonl.gz") if name else diverged()
    choices = (choice for found in Diagnosis(snapshot, 5).root_causes() for choice in (found, *found.alternatives))
    statements = [step.value for choice in choices for step in choice.steps]
    assert statements
    assert [text for text in statements if text.startswith("INSERT") or "EXCEPT" in text] == []
    assert [text for text in statements if "ATTACH PART" in text and "TABLE chsim_backup." not in text] == []


# --- pending commands --------------------------------------------------------------------------------------------

START_MERGES = "SYSTEM START MERGES db.t"
STOPPED = {"postpone_reason": "because merges and mutations are cancelled now", "last_postpone_time": at(OLD - 1)}


def kill(number):
    return f"KILL MUTATION WHERE database = 'db' AND table = 't' AND mutation_id = '{number:010}'"


def held(commands):
    return (
        Tree(replicas=["r1"]).mutation(commands=commands).queue("r1", mutate("all_0_0_0", "all_0_0_0_5"), **STOPPED)
    )


def review(tree, *types):
    return Diagnosis(tree.snapshot()).rule.review([Step(each, "r2", TABLE) for each in types], PATH)


def test_a_held_delete_can_be_cancelled_or_run():
    found = cause(held("DELETE WHERE k > 600").snapshot())
    assert (found.steps, "mutation 0000000000: DELETE WHERE k > 600\n" in found.remedy) == ((), True)
    assert options(found)["To cancel mutation 0000000000"] == [kill(0)]
    assert START_MERGES in options(found)[LET_RUN]


def test_a_held_mutation_that_keeps_the_rows_is_released():
    assert cause(held("MATERIALIZE INDEX i").snapshot()).steps[0].value == START_MERGES
    assert cause(held("MATERIALIZE INDEX i, DELETE WHERE k").snapshot()).steps == ()


@pytest.mark.parametrize(("partition", "is_held"), [("all", True), ("empty", False)])
def test_a_held_drop_is_released_only_if_it_takes_no_rows(partition, is_held):
    tree = Tree(replicas=["r1"]).put("log/log-0000000000", f"{HEAD}drop\n{partition}_0_9_999999999\n")
    found = cause(tree.report("r1", "merges").snapshot())
    assert (bool(found.steps), LET_RUN in options(found)) == (not is_held, is_held)
    assert ("db.t: DROP PARTITION ID 'all'" in found.remedy) == is_held


@pytest.mark.parametrize(("expiry", "is_held"), [(OLD - 60, True), (OLD + 86400, False)])
def test_merges_are_started_unless_a_ttl_has_expired(expiry, is_held):
    tree = Tree(replicas=["r1"]).parts("r1", "all_1_1_0")
    for root in ("", "replicas/r1/"):
        tree.put(f"{root}metadata", "primary key: k\nttl: d + toIntervalDay(1)\n")
    for name in ("all_0_0_0", "all_1_1_0"):
        tree.report("r1", "parts", name=name, active=1, rows=1, delete_ttl_info_min=at(expiry))
    found = cause(tree.queue("r1", merge("all_0_0_0", "all_1_1_0", "all_0_1_1"), **STOPPED).snapshot())
    assert (bool(found.steps), LET_RUN in options(found)) == (not is_held, is_held)
    assert ("db.t: TTL d + toIntervalDay(1)" in found.remedy) == is_held
    assert review(tree, Type.CREATE_TABLE).is_safe == (not is_held)  # a new replica has no stop


def failing(commands, exception):
    tree = Tree(replicas=["r1"]).mutation(commands=commands, alter_version=0 if "MODIFY" in commands else -1)
    return tree.queue("r1", mutate("all_0_0_0", "all_0_0_0_5"), last_exception=exception, num_tries=20)


def test_a_failing_mutation_is_killed_unless_a_delete_waits_behind_it():
    tree = failing(
        "DELETE WHERE toUInt8(v) = 1", "while executing 'FUNCTION toUInt8(v :: 0) -> toUInt8(v) UInt8 : 1'"
    )
    assert [step.value for step in cause(tree.snapshot()).steps] == [kill(0)]
    found = cause(tree.mutation(6, number=1, commands="DELETE WHERE k > 600").snapshot())
    assert (found.steps, options(found)[LET_RUN]) == ((), [kill(0)])
    assert options(found)["To cancel mutation 0000000001"] == [kill(1)]


@pytest.mark.parametrize("creation", [Type.CREATE_TABLE, Type.CREATE_BY_HAND])
def test_a_new_replica_would_run_the_delete_that_the_others_hold(creation):
    (command,) = review(held("DELETE WHERE k > 600"), creation).commands
    assert command.name == "mutation 0000000000"
    assert review(held("MATERIALIZE INDEX i"), creation).is_safe


def test_a_restart_would_lift_the_stop_that_holds_a_delete():
    tree = Tree().mutation().remove("replicas/r1/parts/all_0_0_0").parts("r1", "all_0_0_0_5")
    tree.put("replicas/r1/mutation_pointer", "0000000000")
    (command,) = review(tree, Type.RESTART_REPLICA).commands
    assert (command.text, command.cancel) == (
        "db.t, mutation 0000000000: DELETE WHERE k -- it has already run on r1",
        None,
    )
    assert review(tree, Type.START_FETCHES).is_safe
    assert review(tree.stop("r2"), Type.START_SERVER).is_safe  # its stops have ended with its process
    assert review(Tree(), Type.RESTART_REPLICA).is_safe


# --- the words and steps of single remedies ----------------------------------------------------------------------


@pytest.mark.parametrize(("column", "quoted"), [("unit price", "`unit price`"), ("price", "price")])
def test_a_failing_conversion_is_undone_under_the_name_of_its_column(column, quoted):
    tree = failing(f"MODIFY COLUMN `{column}` UInt8", f"Cannot convert column `{column}` from String to UInt8")
    steps = cause(tree.snapshot()).steps
    assert [step.value for step in steps] == [kill(0), f"ALTER TABLE db.t MODIFY COLUMN {quoted} String"]


@pytest.mark.parametrize(("name", "is_local"), [("r2", True), ("http://r2:8123", False)])
def test_only_a_member_of_a_local_cluster_is_started_by_chsim(name, is_local):
    snapshot = Tree().stop("r2").report("r1", "merges").snapshot()
    snapshot.servers.append(ServerReport(name, error="Connection refused", is_down=is_local))
    found = cause(snapshot)
    assert (found.steps[0].type, "\n  chsim start r2\n" in found.remedy) == (Type.START_SERVER, is_local)


@pytest.mark.parametrize("command", ["check", "why"])
def test_each_statement_stands_whole_on_one_line(tmp_path, command):
    save(held("DELETE WHERE k > 600").snapshot(), file := tmp_path / "snapshot.jsonl")
    lines = chsim(command, "--snapshot", file, "--format", "pretty", COLUMNS="50").stdout.splitlines()
    assert {f"{kill(0)};", f"{START_MERGES};"} <= {line.strip() for line in lines}
    assert max(len(line) for line in lines if "0000000000" not in line and not line.endswith(";")) <= 50


def test_a_broken_part_that_is_healing_is_one_warning():
    name, tree = "202601_0_0_0", Tree().put("block_numbers/202601", cversion=2)
    reason = (
        f"Not executing fetch of part {name} because we still have broken part with that name. "
        "Waiting for the broken part to be removed first"
    )
    tree.age = 60
    tree.parts("r1", name).queue("r2", get(name), postpone_reason=reason, last_postpone_time=at(OLD - 1))
    tree.report("r2", "detached_parts", name=f"broken_{name}", modification_time=at(OLD - 60))
    found = cause(tree.snapshot())
    assert (found.severity, found.kind, found.steps, found.also) == ("warning", "part-healing", (), ())
    tree.report("r2", "detached_parts", name="broken_202602_0_0_0", modification_time=at(OLD - 60))
    assert {each.kind for each in tree.check()} == {"part-healing", "rows-detached"}


@pytest.mark.parametrize(("merged", "is_merging"), [(OLD - 1, True), (0, False)])
def test_merges_that_run_are_not_started(merged, is_merging):
    names = ("all_0_0_0", "all_1_2_1", "all_3_3_0")
    tree = Tree(replicas=["r1"]).parts("r1", *names)
    for name in names:
        tree.report("r1", "parts", name=name, active=1, rows=1, bytes_on_disk=1, modification_time=at(merged))
    definition = f"{CREATE} SETTINGS parts_to_throw_insert = 3, max_parts_to_merge_at_once = 2"
    tree.report("r1", "tables", name="t", engine="ReplicatedMergeTree", create_table_query=definition)
    found = cause(tree.snapshot())
    assert (found.kind, "sets max_parts_to_merge_at_once = 2." in found.evidence) == ("too-many-parts", True)
    assert ("SYSTEM START" in found.remedy, "Merges run" in found.evidence) == (not is_merging, is_merging)
