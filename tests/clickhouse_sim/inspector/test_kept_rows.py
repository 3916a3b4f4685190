"""Outdated znodes, wrong macros and detached rows: the first remedy keeps the rows, and nothing hides their loss.

The cures for one table are scripted incidents, in cases/rollbacks.py and cases/macros.py.
"""

import re
import uuid

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.steps import Type
from clickhouse_sim.inspector.diagnosis.waits.explanations import Question
from clickhouse_sim.inspector.sources.snapshot_file import load
from clickhouse_sim.inspector.sources.system_tables import server_report
from clickhouse_sim.simulation.scenarios.sql import in_greenlet, start_ddl_workers, wait
from replica.protocol.topology import Topology
from tests.support.cluster import _Servers, play
from tests.support.incidents import requested_detach
from tests.support.incidents.cases import macros, rollbacks
from tests.support.incidents.cases.unshared import R1, R2
from tests.support.incidents.registry import DROP_DETACHED, LOOK, chosen
from tests.support.incidents.site import ModelSite
from tests.support.paths import ROOT

BOTH = "r1", "r2"


def recorded(name):
    return Diagnosis(load(ROOT / f"tests/data/inspector/{name}.jsonl.gz"), 5).root_causes()


def attached(steps):
    """Return the parts that the steps attach to a side table."""
    return [step.name for step in steps if step.type is Type.ATTACH_PART and step.table[0] == "chsim_backup"]


def test_a_rollback_is_one_finding_without_force_restore_data():
    (found,) = recorded("model-rollback")
    assert (found.kind, found.alternatives) == ("znodes-outdated", ())
    assert "1,200 rows" in found.evidence
    assert (found.steps[0].type, {step.action for step in found.steps[1:-1]}) == (Type.PAUSE_INSERTS, {"sql"})


@pytest.mark.parametrize(
    "name", ["model-rollback-after", "model-rollback-then-inserts", "incidents/rollback-then-inserts"]
)
def test_every_detached_block_is_offered_whatever_the_active_parts_are_called(name):
    (found,) = recorded(name)
    assert (found.severity, found.kind, found.steps) == ("warning", "rows-detached", ())
    assert {f"202601_{n}_{n}_0" for n in range(2, 12)} < set(attached(chosen(found, LOOK).steps))


def test_a_rollback_promises_all_rows():
    (found,) = recorded("incidents/rollback")
    assert (found.kind, "force_restore_data" in repr(found.steps)) == ("znodes-outdated", False)
    assert "expect 1,200 rows from SELECT count() FROM default.ro" in found.rows


def test_an_interrupted_restore_starts_again_from_the_replica_with_all_rows():
    (found,) = recorded("incidents/restore-crash")
    plan = chosen(found, "" if found.steps else "If the rows on r2")
    assert [step.replica for step in plan.steps if step.type is Type.RESTORE_REPLICA] == ["r2", "r1"]
    assert ("400 rows on r2 and 100 rows on r1" in found.evidence, "expect 400 rows" in plan.rows) == (True, True)


def test_rows_that_a_restore_has_left_out_are_no_all_clear():
    (found,) = recorded("incidents/restore-crash-after")
    assert (found.severity, found.kind, found.steps) == ("warning", "rows-detached", ())
    missing, copies = found.evidence.split("Block numbers cannot show")
    assert re.findall(r"detached/(\w+)", missing) == ["202601_1_1_0", "202601_2_2_0", "202601_3_3_0"]
    assert re.findall(r"detached/(\w+)", copies) == ["202601_0_0_0"]


def test_unshared_tables_have_an_option_for_each_server():
    (found,) = recorded("incidents/plain-events")
    assert (found.kind, found.steps) == ("table-not-replicated", ())
    assert sorted(each.condition for each in found.alternatives) == [R1, R2]


def test_the_macros_of_a_server_that_exits_are_checked_first():
    (found,) = recorded("wrong-macro")
    assert "shard = 02 and replica = o1" in found.alternatives[0].condition


# --- the model ---------------------------------------------------------------------------------------------------


def on_model(test):
    def run():
        play(lambda cluster: in_greenlet(lambda: test(ModelSite(cluster))))

    return pytest.mark.slow(run)


def cure(site, *kinds):
    found = site.diagnosis().root_causes()
    assert [each.kind for each in found] == list(kinds), found
    for each in found:
        assert each.steps, each.remedy
        site.execute(each.steps)
    site.sleep(70)
    return found[0]


def drop_copies(site):
    for found in site.diagnosis().root_causes():
        assert (found.kind, found.steps) == ("rows-detached", ()), found
        site.execute(chosen(found, DROP_DETACHED).steps)
    assert site.diagnosis().root_causes() == []


def assert_healthy(site, tables, rows):
    drop_copies(site)
    for name in site.running:
        for table_name in tables:
            assert site.sql(name, f"SELECT k FROM {table_name} ORDER BY k") == [(key,) for key in rows]


def start(site, name):
    ModelSite.start(site, name)
    wait(start_ddl_workers(site.cluster.world, lambda name: _Servers(site.cluster, name), uuid.uuid4))


def with_database(site, engine):
    for name in BOTH:
        start(site, name)
        site.sql(name, "CREATE DATABASE d ENGINE = Replicated('/d', '{shard}', '{replica}')")
    site.sql("r1", f"CREATE TABLE d.t (k Int8) ENGINE = {engine} ORDER BY k")
    for name in BOTH:
        site.sql(name, "INSERT INTO d.t VALUES (1)")
    site.settle()


def two_shards(site, **names):
    """r1 has the rows 1 to 3 of shard 01, and r2 the rows 11 to 15 of shard 02."""
    site.cluster.topology = Topology.uniform(2, 1)
    for server, shard, keys in (("r1", "01", range(1, 4)), ("r2", "02", range(11, 16))):
        macros.set_macros(site, server, shard, names.get(server, ""))
        site.start(server)
        site.sql(server, f"CREATE TABLE t (k UInt64, v String) ENGINE = {macros.ENGINE}")
        site.settle(server)
        site.insert(server, *keys)


def assert_shards_are_intact(site):
    assert site.diagnosis().root_causes() == []
    assert (site.keys("r1"), site.keys("r2")) == ([1, 2, 3], [11, 12, 13, 14, 15])


@on_model
def test_one_remedy_restores_all_tables(site):
    site.filled()
    for name in BOTH:
        site.sql(name, f"CREATE TABLE u (k UInt64) ENGINE = ReplicatedMergeTree('/u', '{name}') ORDER BY k")
    site.sql("r1", "INSERT INTO u VALUES (1), (2)")
    site.settle()
    restore = rollbacks.backup(site)
    site.insert("r2", 3, 4, 5)
    site.sql("r2", "INSERT INTO u VALUES (3), (4), (5)")
    site.settle()
    restore()
    assert {each.cause for each in site.diagnosis().explanations(Question())} == {"znodes-outdated"}
    cure(site, "znodes-outdated")
    assert_healthy(site, "tu", range(1, 6))


@on_model
def test_a_table_of_a_replicated_database_is_not_detached(site):
    with_database(site, "ReplicatedMergeTree")
    restore = rollbacks.backup(site)
    site.sql("r1", "INSERT INTO d.t VALUES (2), (3)")
    site.settle()
    restore(restart=False)
    assert "DETACH" not in cure(site, "znodes-outdated").remedy
    assert_healthy(site, ["d.t"], [1, 2, 3])


@on_model
def test_a_distributed_table_is_created_although_a_database_has_recovered(site):
    with_database(site, "ReplicatedMergeTree")
    site.filled()
    for name in BOTH:
        site.sql(name, "CREATE TABLE front AS t ENGINE = Distributed(default, default, t)")
    site.stop("r2")
    site.start = lambda name: start(site, name)
    site.lose_volume("r2")
    site.sleep(70)
    site.sql("r1", "SYSTEM DROP DATABASE REPLICA '01|r2' FROM DATABASE d; SYSTEM DROP REPLICA 'r2' FROM DATABASE d")
    site.sql("r1", "SYSTEM DROP REPLICA 'r2' FROM TABLE t")
    site.sql("r2", "CREATE DATABASE d ENGINE = Replicated('/d', '{shard}', '{replica}')")
    site.sleep(70)
    cure(site, "table-missing")
    assert_healthy(site, ["front"], [1, 2])


@on_model
def test_a_stopped_server_starts_after_the_znodes_of_all_tables_are_dropped(site):
    """A start would detach its newer parts. The plans of the two tables differ in length."""
    with_database(site, "ReplicatedMergeTree")
    site.filled()
    restore = rollbacks.backup(site)
    for name in ("t", "d.t"):
        site.sql("r2", f"INSERT INTO {name} (k) VALUES (3), (4), (5)")
    site.settle()
    site.stop("r2")
    restore(restart=False)
    site.edits.append(lambda snapshot: rollbacks.read_stopped_disks(site, snapshot, ("default", "d")))
    (steps,) = (found.steps for found in site.diagnosis().root_causes() if found.kind == "znodes-outdated")
    types = [step.type for step in steps]
    assert types[types.index(Type.START_SERVER) :] == [Type.START_SERVER, Type.RESUME_INSERTS]
    site.start = lambda name: start(site, name)
    site.execute(steps)
    plans = (choice.steps for found in site.diagnosis().root_causes() for choice in (found, *found.alternatives))
    assert any(plan and plan[0].type is Type.PAUSE_INSERTS for plan in plans)  # so the inserts stay paused
    site.sleep(70)
    cure(site, "znodes-missing")
    assert_healthy(site, ["t"], [1, 2, 3, 4, 5])
    assert_healthy(site, ["d.t"], [1, 3, 4, 5])


def test_a_send_to_an_outdated_table_is_its_symptom():
    snapshot = load(ROOT / "tests/data/inspector/model-rollback.jsonl.gz")
    queue = {"database": "db", "table": "d", "data_files": 1, "error_count": 20, "last_exception": "Code: 242."}
    snapshot.servers[0].rows.update(server_report("", {"distribution_queue": [queue]}).rows)
    (found,) = Diagnosis(snapshot, 5).root_causes()
    assert "send-queue-failing" in {symptom.kind for symptom in found.also}


@on_model
def test_a_view_with_another_uuid_on_each_server_is_rebuilt(site):
    """The names of its inner tables differ."""
    site.filled()
    engine = "ENGINE = ReplicatedMergeTree('/v', '{replica}') ORDER BY k"
    for number, name in enumerate(BOTH, 1):
        view = f"v UUID '{uuid.UUID(int=number)}'"
        site.sql(name, f"CREATE MATERIALIZED VIEW {view} {engine} AS SELECT k FROM t")
    site.stop("r2")
    site.lose_volume("r2")
    site.sleep(70)
    cure(site, "table-definition-missing")
    site.insert("r2", 3)
    site.settle()
    assert_healthy(site, ["v"], [3])


@on_model
def test_the_inner_table_of_a_view_is_not_detached(site):
    for name in BOTH:
        start(site, name)
    site.filled()
    engine = "ENGINE = ReplicatedMergeTree('/v', '{replica}') ORDER BY k"
    for name in BOTH:
        site.sql(name, f"CREATE MATERIALIZED VIEW v {engine} AS SELECT k FROM t")
    restore = rollbacks.backup(site)
    site.sql("r1", "INSERT INTO t (k) VALUES (3), (4), (5)")
    site.settle()
    restore(restart=False)
    cure(site, "znodes-outdated")
    assert_healthy(site, ["v"], [3, 4, 5])


@pytest.mark.slow
@pytest.mark.parametrize("done", range(1, 8))
@pytest.mark.parametrize("build", [rollbacks.servers_kept_running, rollbacks.lagging])
def test_an_interrupted_remedy_is_continued(build, done):
    def test(site):
        build(site)
        site.execute(site.diagnosis().root_causes()[0].steps[:done])
        site.sleep(70)
        for _ in range(3):
            for found in site.diagnosis().root_causes():
                assert found.kind in ("znodes-outdated", "znodes-missing", "rows-detached"), found
                site.execute(found.steps)
            site.sleep(70)
        assert_healthy(site, "t", rollbacks.ALL)

    play(lambda cluster: in_greenlet(lambda: test(ModelSite(cluster))))


@pytest.mark.slow
@pytest.mark.parametrize("statement", requested_detach.STATEMENTS)
def test_a_requested_detach_is_silent(statement):
    play(lambda cluster: in_greenlet(lambda: requested_detach.assert_silent(ModelSite(cluster), statement)))


@on_model
def test_a_directory_has_the_date_of_its_move(site):
    site.filled()
    moved = []
    for part in ("all_0_0_0", "all_1_1_0"):
        site.sleep(100)
        moved.append(site.now())
        site.sql("r1", f"ALTER TABLE t DETACH PART '{part}'")
    site.stop("r1")
    site.sleep(100)
    site.start("r1")
    dates = site.sql("r1", "SELECT toUnixTimestamp(modification_time) FROM system.detached_parts ORDER BY name")
    assert [date for (date,) in dates] == pytest.approx(moved, abs=2)


@on_model
def test_no_step_detaches_the_merge_of_later_inserts(site):
    rollbacks.sources_of_the_merged_part_are_gone(site)
    site.insert("r1", 11)
    site.settle()
    site.optimize()
    site.sleep(1000)  # until the insert's own znodes are gone
    (found,) = site.diagnosis().root_causes()
    assert (found.kind, found.steps) == ("rows-detached", ())


@pytest.mark.slow
@pytest.mark.parametrize("merges", [False, True])
def test_rows_that_were_inserted_again_are_not_attached_after_a_restart(merges):
    """Without a date, a directory seems to have been moved at the last start."""

    def test(site):
        rollbacks.forced(site)
        site.sql("r1", "INSERT INTO t (k) VALUES (3), (4), (5), (6), (7)")
        site.settle()
        if merges:
            site.optimize()
        site.sleep(1000)
        for name in BOTH:
            site.stop(name)
            site.start(name)
        site.sleep(70)
        (found,) = site.diagnosis().root_causes()
        assert (found.kind, found.steps) == ("rows-detached", ())

    play(lambda cluster: in_greenlet(lambda: test(ModelSite(cluster))))


@on_model
def test_a_table_that_is_detached_with_its_znodes_is_attached(site):
    site.filled()
    for name in BOTH:
        site.sql(name, "DETACH TABLE t")
    cure(site, "table-detached", "table-detached")
    assert_healthy(site, "t", [1, 2])


@on_model
def test_the_znodes_of_another_shard_are_left_alone(site):
    two_shards(site, r1="a", r2="a")
    site.stop("r2")
    macros.set_macros(site, "r2", "01", "a")
    site.start("r2")
    site.sleep(70)
    site.repairs["macro-mismatch"] = lambda: macros.set_macros(site, "r2", "02", "a")
    assert "set shard to 02" in cure(site, "macro-mismatch").remedy
    assert_shards_are_intact(site)


@on_model
def test_swapped_macros_are_no_rollback(site):
    two_shards(site)
    site.sql("r1", "OPTIMIZE TABLE t FINAL")
    site.sql("r2", "OPTIMIZE TABLE t FINAL")
    site.sleep(1000)
    for name in BOTH:
        site.stop(name)
    for server, shard, replica in (("r1", "02", "r2"), ("r2", "01", "r1")):
        macros.set_macros(site, server, shard, replica)
        site.start(server)
    site.sleep(70)
    found = site.diagnosis().root_causes()
    assert [each.kind for each in found] == ["macro-mismatch"] * 2
    for each, (server, shard) in zip(found, [("r1", "01"), ("r2", "02")], strict=True):
        assert f"of {server}, set shard to {shard} and replica to {server}" in each.remedy
        site.repairs["macro-mismatch"] = lambda server=server, shard=shard: macros.set_macros(site, server, shard)
        site.execute(each.steps)
    site.sleep(70)
    assert_shards_are_intact(site)


@on_model
def test_a_dropped_replica_is_not_taken_for_one_that_is_down(site):
    macros.dropped_while_another_is_down(site)
    site.edits.clear()
    site.sleep(70)
    assert {each.kind for each in site.diagnosis().root_causes()} == {"replica-inactive", "znodes-missing"}


@on_model
def test_a_shard_without_znodes_is_not_taken_for_one_that_is_down(site):
    two_shards(site)
    for name in BOTH:
        site.stop(name)
    site.delete_znode("/clickhouse/tables/02")
    site.start("r2")
    site.sleep(70)
    assert {each.kind for each in site.diagnosis().root_causes()} == {"replica-inactive", "znodes-missing"}


@on_model
def test_a_replica_that_is_newer_than_the_backup_does_not_clone(site):
    rollbacks.replica_added_since(site)
    (steps,) = (each.steps for each in site.diagnosis().findings() if each.steps)
    order = [(step.type, step.replica) for step in steps]
    assert order.index((Type.DROP_REPLICA_AT_PATH, "r1")) < order.index((Type.RESTORE_REPLICA, "r2"))


@on_model
def test_a_database_with_a_wrong_macro_is_not_restored(site):
    with_database(site, "MergeTree")
    wrong_macro_in_a_database(site)


@on_model
def test_a_database_and_its_tables_have_one_finding(site):
    with_database(site, "ReplicatedMergeTree")
    wrong_macro_in_a_database(site)


@on_model
def test_an_empty_root_of_a_database_is_deleted_first(site):
    with_empty_root(site)
    assert "its metadata lacks t" in cure(site, "database-replica-dropped").evidence
    assert_healthy(site, ["d.t"], [1])


@on_model
def test_an_earlier_snapshot_shows_an_empty_root_by_its_log(site):
    with_empty_root(site)
    site.edits.append(lambda snapshot: setattr(snapshot.nodes["/d/metadata"], "gap", "not in the snapshot"))
    assert site.diagnosis().root_causes()[0].steps[0].action == "delete-znode"


@on_model
def test_a_server_that_has_joined_the_empty_root_does_not_decide(site):
    with_empty_root(site)
    start(site, "r3")
    site.sql("r3", "CREATE DATABASE d ENGINE = Replicated('/d', '{shard}', '{replica}')")
    (found,) = site.diagnosis().root_causes()
    assert (found.steps, found.alternatives[0].condition) == ((), "If r1 has the newest state of t")
    site.start = lambda name: start(site, name)
    site.execute(found.alternatives[0].steps)
    site.sleep(70)
    assert not any(each.kind.startswith("database-") for each in site.diagnosis().findings())
    assert [site.sql(name, "SELECT count() FROM d.t") for name in site.running] == [[(1,)], [(1,)], [(0,)]]


def wrong_macro_in_a_database(site):
    macros.misconfigured(site, replica="r9")
    site.start = lambda name: start(site, name)
    site.start("r2")
    site.sleep(70)
    assert "set replica to r2" in cure(site, "macro-mismatch").remedy
    assert_healthy(site, ["d.t"], [1])


def with_empty_root(site):
    """ClickHouse 25.5 creates these znodes when it starts without any (DatabaseReplicated.cpp)."""
    with_database(site, "MergeTree")
    mark = site.get_znode("/d")
    for name in BOTH:
        site.stop(name)
    site.delete_znode("/d")
    site.set_znode("/d", mark)
    children = {"log": "", "replicas": "", "counter": "", "metadata": "", "max_log_ptr": "1", "logs_to_keep": "1000"}
    for name, value in children.items():
        site.set_znode(f"/d/{name}", value)
    site.set_znode("/d/counter/cnt-")
    site.delete_znode("/d/counter/cnt-")
    for name in BOTH:
        start(site, name)
    site.sleep(20)


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 2, 3, 5, 6, 8])
def test_the_cure_of_a_rollback_can_be_interrupted(count):
    """After four steps, the table has no znodes and is detached everywhere, so nothing shows that it exists."""

    def test(site):
        rollbacks.servers_restarted(site)
        site.execute(site.diagnosis().root_causes()[0].steps[:count])
        for _ in range(4):
            site.sleep(70)
            for found in site.diagnosis().root_causes()[:1]:
                site.execute(found.steps)
        site.sleep(70)
        assert_healthy(site, "t", rollbacks.ALL)

    play(lambda cluster: in_greenlet(lambda: test(ModelSite(cluster))))
