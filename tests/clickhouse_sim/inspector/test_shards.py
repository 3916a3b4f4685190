"""Send queues and part moves in `why`, `check` and the page. Their remedies are in incidents/cases/shards.py."""

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity
from clickhouse_sim.inspector.diagnosis.shards.send_queue_checks import refused_sends
from clickhouse_sim.inspector.diagnosis.waits.explanations import Question
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot
from clickhouse_sim.inspector.sources.system_tables import server_report
from clickhouse_sim.inspector.ui.views import overview
from clickhouse_sim.simulation.scenarios.sql import in_greenlet
from tests.support.incidents.cases import shards
from tests.support.incidents.site import ModelSite


def with_queue(**row):
    row = {"database": "d", "table": "t", "data_path": "/store/shard2_all_replicas/", **row}
    return Diagnosis(Snapshot(0, servers=[server_report("s", {"distribution_queue": [row]})]))


def kinds(diagnosis):
    return [(each.severity, each.kind) for each in diagnosis.findings() if each.kind != "no-tables"]


def test_the_state_of_a_send_queue_decides_the_finding():
    assert kinds(with_queue(error_count=50, last_exception="old", is_blocked=1)) == []
    assert kinds(with_queue(data_files=2, error_count=1, last_exception="x")) == [("warning", "send-queue-failing")]
    assert kinds(with_queue(data_files=2, error_count=10, last_exception="x")) == [("error", "send-queue-failing")]
    assert kinds(with_queue(broken_data_files=1)) == [("error", "send-queue-broken")]
    (waiting,) = with_queue(data_files=2).explanations(Question())
    assert (waiting.verdict, waiting.cause, waiting.replica) == ("waiting", "send-queue-pending", "s")
    assert "2 files of acknowledged rows for shard 2" in waiting.explanation


def test_an_old_directory_name_shows_no_password():
    path = "/data/d/t/user:hunter2@host:9000/"
    diagnosis = with_queue(data_files=1, data_path=path, last_exception=f"While sending {path}1.bin")
    assert "hunter2" not in repr((diagnosis.findings(), diagnosis.snapshot))


def test_unread_send_queues_are_named():
    snapshot = Snapshot(0, servers=[ServerReport("old", {"replicas": []})])
    assert "the send queues of old" in Diagnosis(snapshot).unchecked()


def test_queues_outside_the_scope_and_of_detached_tables_are_named():
    snapshot = with_queue(data_files=1).snapshot
    snapshot.scope, snapshot.servers[0].rows["detached_tables"] = "local", [{"database": "d", "table": "gone"}]
    phrases = Diagnosis(snapshot).unchecked()
    assert {"the send queues of d.t, which hold rows", "any send queues of the detached d.gone"} <= set(phrases)


async def test_a_stalled_move_and_the_mutation_behind_it(cluster):
    def run(site):
        shards.destination_is_down(site)
        site.sql("r1", "SYSTEM START MERGES")
        site.sleep(2)
        assert "part-move-running" in [each.cause for each in site.diagnosis().explanations(Question())]
        site.sleep(60)
        page = overview(site.diagnosis())
        assert [[each["replicas"] for each in table["shards"]] for table in page["shards"]] == [[["r1"], ["r2"]]]
        assert [(each["part"], each["state"]) for each in page["part_moves"]] == [("all_0_0_0", "SYNC_DESTINATION")]
        site.sql("r1", "ALTER TABLE t MODIFY SETTING part_moves_between_shards_enable = 0")
        site.start("r2")
        site.sql("r1", "ALTER TABLE t DELETE WHERE k = 1", mutations_sync=0)
        site.sleep(600)
        assert {each.cause for each in site.diagnosis().explanations(Question())} == {
            "part-move-stuck",
            "part-pinned",
        }

    await in_greenlet(lambda: run(ModelSite(cluster)))


def limit_parts(site):
    site.sql("r2", "SYSTEM STOP MERGES; ALTER TABLE t MODIFY SETTING parts_to_throw_insert = 12")
    for number in range(12):
        site.sql("r2", f"INSERT INTO t VALUES (1, '{number}')")


def detach_table(site):
    site.sql("r2", "DETACH TABLE t")


@pytest.mark.parametrize(("fault", "kind"), [(limit_parts, "too-many-parts"), (detach_table, "table-detached")])
async def test_a_refused_send_is_a_symptom_of_the_shard(cluster, fault, kind):
    def run(site):
        shards.two_shards(site)
        fault(site)
        site.sql("r1", "INSERT INTO d VALUES (3, 'second')")
        site.sleep(60)
        (found,) = site.diagnosis().root_causes()
        assert found.kind == kind
        assert "send-queue-failing" in {symptom.kind for symptom in found.also}
        site.execute(found.steps)
        site.sleep(60)
        assert site.diagnosis().root_causes() == []
        assert 3 in site.keys("r2")

    await in_greenlet(lambda: run(ModelSite(cluster)))


def test_a_refusal_is_not_blamed_on_another_table():
    definition = "CREATE TABLE d.t ENGINE = Distributed('c', 'd', 'local')"
    snapshot = with_queue().snapshot
    snapshot.servers[0].rows["tables"] = [{"database": "d", "name": "t", "create_table_query": definition}]

    def finding(kind, table, evidence=""):
        return Finding(Severity.ERROR, kind, table, "", "s", evidence, "", "", "")

    crowded, full = finding("too-many-parts", "d.other"), finding("disk-full", "")
    assert refused_sends([finding("send-queue-failing", "d.t", "Code: 252."), crowded, full], snapshot) == {}
    send = finding("send-queue-failing", "d.t", "Code: 243.")
    assert refused_sends([send, crowded, full], snapshot) == {id(send): full}


@pytest.mark.parametrize(("scope", "found"), [("d.local", 1), ("local", 1), ("d.t", 1), ("d.other", 0)])
def test_the_check_of_a_local_table_has_the_queues_that_hold_its_rows(scope, found):
    snapshot = with_queue(data_files=1, is_blocked=1).snapshot
    definition = "CREATE TABLE d.t (k UInt8) ENGINE = Distributed(c, d, local)"
    table = {"database": "d", "name": "t", "engine": "Distributed", "create_table_query": definition}
    snapshot.scope, snapshot.servers[0].rows["tables"] = scope, server_report("s", {"tables": [table]}).rows["tables"]
    assert kinds(Diagnosis(snapshot)).count(("warning", "send-queue-stopped")) == found
