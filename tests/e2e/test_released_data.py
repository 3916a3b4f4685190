"""Data written by each release opens intact, and data of a later release is left alone."""

import json
import shutil
import subprocess

import pytest

from clickhouse_sim.ingest.partition_log import open_log
from clickhouse_sim.inspector.sources import snapshot_file
from clickhouse_sim.testing import ThrowawayCluster
from tests.support.chsim import Chsim
from tests.support.paths import DATA

pytestmark = pytest.mark.slow


@pytest.fixture
def release():
    return "9ab3d30"


@pytest.fixture
def chsim(tmp_path, release):
    subprocess.run(["tar", "xzf", DATA / "released" / f"{release}-data.tar.gz"], cwd=tmp_path, check=True)
    chsim = Chsim(tmp_path / "cluster")
    yield chsim
    chsim.run("down")


def values(chsim, replica, sql):
    return [row["x"] for row in chsim.records("sql", "--replica", replica, sql) if "x" in row]


def test_cluster_folder(chsim):
    chsim.records("up")
    queued_fetch = "SYSTEM SYNC REPLICA visits; SELECT sum(user) AS x FROM visits"
    assert values(chsim, "r2", queued_fetch) == [11]
    steps = {
        "INSERT INTO visits VALUES ('2026-10-01',1,'/a',['x'],1.5,0); SELECT sum(user) AS x FROM visits": 11,
        "ALTER TABLE visits ATTACH PARTITION 202609; SELECT sum(user) AS x FROM visits": 15,
        "INSERT INTO visits (day, user) VALUES ('2026-10-05',16); SELECT sum(user) AS x FROM users": 31,
        "OPTIMIZE TABLE visits FINAL; SELECT sum(n) AS x FROM visits": 2,
        "INSERT INTO notes VALUES (7); SELECT count() AS x FROM notes": 1,
        "ALTER TABLE visits RENAME COLUMN n TO m; SELECT sum(m) AS x FROM visits": 2,
        "ALTER TABLE notes ADD COLUMN added UInt8 DEFAULT 5; SELECT sum(added) AS x FROM notes": 5,
    }
    assert values(chsim, "r1", ";".join(steps)) == list(steps.values())


@pytest.mark.parametrize("release", ["431e004"])
def test_databases_mutations_views_and_a_snapshot(chsim, tmp_path):
    chsim.records("up")
    queued_mutation = "SYSTEM SYNC REPLICA shop.orders; SELECT note AS x FROM shop.orders ORDER BY note"
    assert values(chsim, "r2", queued_mutation) == ["none", "none", "seen"]
    assert values(chsim, "r2", "SYSTEM SYNC REPLICA shop.latest; SELECT sum(id) AS x FROM shop.open") == [2]
    distributed = """
        INSERT INTO shop.orders_all SETTINGS distributed_foreground_insert = 1 VALUES (3, '2026-11-02', 'open', 4, 1);
        SELECT toUInt32(sum(amount)) AS x FROM shop.orders_all;
        SELECT toUInt32(sumMerge(total)) AS x FROM shop.totals
    """
    assert values(chsim, "r1", distributed) == [35, 35]
    queue = chsim.records("queue", "--snapshot", str(tmp_path / "snapshot.jsonl.gz"))
    assert "MUTATE_PART" in {entry["type"] for entry in queue}


@pytest.mark.parametrize("release", ["6328b15"])
def test_shards_a_send_queue_and_a_ddl_task(chsim):
    chsim.records("up")
    queued_insert = """
        SYSTEM FLUSH DISTRIBUTED hits; SYSTEM SYNC REPLICA ON CLUSTER shop hits_local; SELECT sum(n) AS x FROM hits
    """
    assert values(chsim, "r1", queued_insert) == [15]
    assert values(chsim, "r4", "SELECT count() AS x FROM late") == [0]  # r4 was stopped when it was created
    assert values(chsim, "r1", "SELECT getMacro('region') AS x") == ["eu"]
    entities = "SELECT concat(dictGet(name_of, 'name', 1), ' ', twice(2), ' ', 5 IN allowed) AS x"
    assert values(chsim, "r1", entities) == ["one 4 1"]
    assert values(chsim, "r2", "SELECT v AS x FROM locks") == [7]


@pytest.mark.parametrize("release", ["6328b15"])
def test_a_snapshot_with_a_ddl_queue_and_reports_of_verify(chsim, tmp_path):
    checked = chsim.run("check", "--snapshot", str(tmp_path / "snapshot.jsonl.gz"), "--format", "jsonl")
    assert "r4" in checked.stdout
    merged = chsim.run("merge-reports", str(tmp_path / "report-1.json"), str(tmp_path / "report-2.json"))
    assert merged.returncode == 1
    assert "1 duplicated, 3 exactly once" in merged.stdout


@pytest.mark.parametrize("release", ["c567d96"])
def test_a_replicated_database_with_a_replica_behind(chsim):
    chsim.records("up")
    queued_ddl = """
        SYSTEM SYNC DATABASE REPLICA fleet; SYSTEM SYNC REPLICA fleet.port; SYSTEM SYNC REPLICA fleet.ship;
        SELECT concat(any(name), ' ', (SELECT sum(tons) FROM fleet.ship)) AS x FROM fleet.port
    """
    assert values(chsim, "r2", queued_ddl) == ["x 35"]


@pytest.mark.parametrize("release", ["c567d96"])
def test_a_cloud_deployment_deduplicates_a_retry(chsim, tmp_path):
    shutil.rmtree(tmp_path / "cluster")
    (tmp_path / "cloud").rename(tmp_path / "cluster")
    chsim.records("up")
    retry = """
        INSERT INTO t VALUES (4); SYSTEM SYNC REPLICA t;
        SELECT concat(sum(id), ' ', toUInt8(getSetting('cloud_mode'))) AS x FROM t
    """
    assert values(chsim, "r2", retry) == ["4 1"]


@pytest.mark.parametrize("release", ["c567d96"])
def test_a_snapshot_with_a_replicated_database_and_reports_with_coverage(chsim, tmp_path):
    checked = chsim.run("check", "--snapshot", str(tmp_path / "snapshot.jsonl.gz"), "--format", "jsonl")
    assert "r2" in checked.stdout
    merged = chsim.run("merge-reports", str(tmp_path / "report-1.json"), str(tmp_path / "report-2.json"))
    assert merged.returncode == 1
    assert "FAILED: 6 duplicated" in merged.stdout


@pytest.mark.parametrize("release", ["123838c"])
def test_queued_fetches_of_a_replacing_table(chsim):
    chsim.records("up")
    queued_fetches = "SYSTEM SYNC REPLICA yard.crate; SELECT kind AS x FROM yard.crate FINAL ORDER BY kind"
    assert values(chsim, "r2", queued_fetches) == ["box", "box", "drum"]


@pytest.mark.parametrize("release", ["123838c"])
def test_a_snapshot_with_the_disks_and_tables_of_servers(chsim, tmp_path):
    path = tmp_path / "snapshot.jsonl.gz"
    queue = chsim.records("queue", "--snapshot", str(path))
    assert sum("fetches are cancelled" in str(entry) for entry in queue) == 3
    servers = snapshot_file.load(path).servers
    assert [disk["name"] for server in servers for disk in server.rows["disks"]] == ["default", "default"]
    assert [table["name"] for server in servers for table in server.rows["tables"]] == ["crate", "crate"]


@pytest.mark.parametrize("release", ["123838c"])
def test_reports_with_alike_cells(chsim, tmp_path):
    reports = [str(tmp_path / "report-1.json"), str(tmp_path / "report-2.json")]
    merged = chsim.run("merge-reports", *reports)
    assert merged.returncode == 0
    assert "PASSED: the same rows as without faults in 117 cells" in merged.stdout
    coverage = json.loads(chsim.run("merge-reports", "--format", "json", *reports).stdout)["coverage"]
    assert ("too-many-parts", "lost-request") in {(row["fault"], row["alike"]) for row in coverage}


@pytest.mark.parametrize("release", ["3412c19"])
def test_a_table_that_was_created_from_a_file(chsim):
    chsim.records("up")
    queued_fetch = "SYSTEM SYNC REPLICA agents; SELECT code AS x FROM agents ORDER BY code"
    assert values(chsim, "r2", queued_fetch) == ["007", "008", "009"]


@pytest.mark.parametrize("release", ["3412c19"])
def test_a_snapshot_from_one_url_and_reports_with_services(chsim, tmp_path):
    queue = chsim.records("queue", "--snapshot", str(tmp_path / "snapshot.jsonl.gz"))
    assert sum("fetches are cancelled" in str(entry) for entry in queue) == 1
    reports = [str(tmp_path / "report-1.json"), str(tmp_path / "report-2.json")]
    merged = chsim.run("merge-reports", *reports)
    assert merged.returncode == 0
    assert "PASSED: the same rows as without faults in 4 cells" in merged.stdout
    assert json.loads(chsim.run("merge-reports", "--format", "json", *reports).stdout)["services"] == []


@pytest.mark.parametrize("release", ["f267a9f"])
def test_definitions_that_clickhouse_refuses_and_a_queued_update(chsim):
    chsim.records("up")
    queued_update = "SYSTEM SYNC REPLICA lenient; SELECT sum(grade) AS x FROM lenient"
    assert values(chsim, "r2", f"{queued_update}; SELECT `index` AS x FROM lenient ORDER BY x") == [8, "a", "b"]
    assert values(chsim, "r1", "INSERT INTO lenient VALUES (3, 6, 'c'); SELECT sum(n) AS x FROM totals") == [13]


@pytest.mark.parametrize("release", ["f267a9f"])
def test_a_cluster_with_the_stored_setting_strict(chsim, tmp_path):
    shutil.rmtree(tmp_path / "cluster")
    (tmp_path / "strict").rename(tmp_path / "cluster")
    chsim.records("up")
    assert values(chsim, "r2", "SYSTEM SYNC REPLICA kept; SELECT sum(id) AS x FROM kept") == [9]


@pytest.mark.parametrize("release", ["f267a9f"])
def test_a_snapshot_reports_and_a_scenario_saved_by_play(chsim, tmp_path):
    queue = chsim.records("queue", "--snapshot", str(tmp_path / "snapshot.jsonl.gz"))
    assert "MUTATE_PART" in {entry["type"] for entry in queue}
    merged = chsim.run("merge-reports", str(tmp_path / "report-1.json"), str(tmp_path / "report-2.json"))
    assert merged.returncode == 1
    assert "FAILED: 3 duplicated" in merged.stdout
    played = chsim.run("simulate", "--scenario", str(tmp_path / "saved.txt"))
    assert played.returncode == 0, played.stderr
    assert "all_1_1_0" in played.stdout


@pytest.mark.parametrize("release", ["1c0f82a"])
def test_wide_parts_with_queued_mutations(chsim):
    chsim.records("up")
    assert values(chsim, "r2", "SYSTEM SYNC REPLICA wide; SELECT label AS x FROM wide ORDER BY x") == ["c", "d"]
    merge = "OPTIMIZE TABLE wide FINAL SETTINGS alter_sync = 2; SELECT concat(count(), ' ', sum(id)) AS x FROM wide"
    assert values(chsim, "r1", merge) == ["2 5"]


@pytest.mark.parametrize("release", ["1c0f82a"])
def test_a_snapshot_and_reports_of_a_migration(chsim, tmp_path):
    queue = chsim.records("queue", "--snapshot", str(tmp_path / "snapshot.jsonl.gz"))
    assert "MUTATE_PART" in {entry["type"] for entry in queue}
    merged = chsim.run("merge-reports", str(tmp_path / "report-1.json"), str(tmp_path / "report-2.json"))
    assert merged.returncode == 1
    assert "FAILED: 2 lost" in merged.stdout


def test_the_ledger_of_a_killed_verification_is_cleaned_up(tmp_path):
    with ThrowawayCluster(1) as server:
        server.sql((DATA / "released" / "c567d96-ledger.sql").read_text())
        cleaned = Chsim(tmp_path).run("verify-clean", "--against", server.url, "--database", "own")
        assert cleaned.returncode == 0, cleaned.stderr
        assert server.sql("SELECT name FROM system.databases WHERE name LIKE '%own'") == []


def test_ledger(chsim, tmp_path):
    events = tmp_path / "events.jsonl"
    events.write_text('{"id":"a"}\n{"id":"b"}\n')
    assert chsim.records("dedupe", str(events), "--ledger", str(tmp_path / "ledger.sqlite"), "--capacity", "100") == [
        {"id": "b"}
    ]


def test_partition_log(chsim, tmp_path):
    log = open_log(str(tmp_path / "log.sqlite"))
    assert log.pop("orders", batch=1, lease_seconds=5).deliveries[0].payload["amount"] == 3
    log.close()


@pytest.mark.parametrize("name", ["cluster.json", "r1/data/metadata/default/visits.json"])
def test_a_newer_format_is_refused_and_left_untouched(chsim, tmp_path, name):
    def stored():
        return {
            each: each.read_bytes() for each in [path, *(tmp_path / "cluster/r1/data").rglob("*")] if each.is_file()
        }

    path = tmp_path / "cluster" / name
    path.write_text(json.dumps({**json.loads(path.read_text()), "format_version": 99}))
    before = stored()
    (tmp_path / "cluster/logs/r1.log").write_text("an earlier run\n")
    done = chsim.run("up")
    assert done.returncode == 1
    assert f"{path.name} has format version 99" in done.stderr
    assert "an earlier run" not in done.stderr
    assert str(tmp_path) in done.stderr.splitlines()[-1]
    assert "Traceback" not in done.stderr
    assert stored() == before
