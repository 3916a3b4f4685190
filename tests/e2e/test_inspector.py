"""`chsim why` and `check` on a running local cluster."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from tests.support.http_cluster import http_cluster, wait_until
from tests.support.inspected import chsim, records

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("inspected")
    with http_cluster(folder) as (_, r1, r2):
        yield folder, r1, r2


def test_a_healthy_table_under_load_gets_no_finding(cluster):
    folder, r1, r2 = cluster
    table = r1.create()

    def load():
        for number in range(30):
            (r1, r2)[number % 2].sql(f"INSERT INTO {table} VALUES ({number}, '')", async_insert=0)
            if number % 10 == 5:
                r1.sql(f"ALTER TABLE {table} UPDATE s = 'x' WHERE k = {number}")

    with ThreadPoolExecutor() as pool:
        loading, is_done = pool.submit(load), False
        while not is_done:
            is_done = loading.done()
            assert records("check", table, "--dir", folder) == []
        loading.result()


def test_the_printed_remedy_works(cluster):
    folder, r1, r2 = cluster
    table = r1.create()
    why = "why", table, "--zookeeper", Cluster(ClusterFolder(folder)).coordinator_address(), "--clickhouse", r2.url
    r2.sql(f"SYSTEM STOP FETCHES {table}")
    r1.sql(f"INSERT INTO {table} VALUES (1, '')")
    wait_until(lambda: [each["cause"] for each in records(*why)] == ["fetches-stopped"])
    r1.sql(f"SYSTEM STOP REPLICATED SENDS {table}")
    r2.sql(f"SYSTEM STOP REPLICATION QUEUES {table}")
    for step in records(*why)[0]["steps"]:
        {"r1": r1, "r2": r2}[step["replica"]].sql(step["value"])
    wait_until(lambda: records(*why) == [])


def test_a_damaged_only_copy_is_lost(cluster):
    folder, r1, r2 = cluster
    table = r1.create()
    r2.sql(f"SYSTEM STOP FETCHES {table}")
    for key in range(3):
        r1.sql(f"INSERT INTO {table} VALUES ({key}, '')")
    wait_until(lambda: [each["cause"] for each in records("why", table, "--dir", folder)] == ["fetches-stopped"])
    intact, damaged, missing = sorted(folder.glob(f"r1/data/data/*/{table.rpartition('.')[2]}/*/data.parquet"))
    damaged.write_bytes(damaged.read_bytes()[::-1])
    missing.unlink()
    result = chsim("rehearse", table, "--seeds", 1, "--dir", folder)
    r1.sql(f"DROP TABLE {table} SYNC")
    assert result.exit_code == 1
    parts = intact.parent, damaged.parent, missing.parent
    assert [f"part {each.name} on r1 is damaged" in result.stdout for each in parts] == [False, True, True]


def test_a_replica_whose_znodes_are_gone_is_not_healthy(cluster):
    folder, r1, r2 = cluster
    table = r1.create()
    r2.sql(f"DETACH TABLE {table}")
    r1.sql(f"SYSTEM DROP REPLICA 'r2' FROM TABLE {table}")
    r2.sql(f"ATTACH TABLE {table}")
    assert [each["kind"] for each in records("check", table, "--dir", folder)] == ["znodes-missing"]
    assert "/replicas/r2 was not found" in chsim("queue", table, "--dir", folder).stderr


def test_a_killed_replica_is_reported_before_its_session_expires(cluster):
    folder, r1, _ = cluster
    table = r1.create()
    chsim("kill", "r2", "--dir", folder)
    r1.sql(f"INSERT INTO {table} VALUES (1, '')")
    assert [(each["kind"], each["replica"]) for each in records("check", table, "--dir", folder)] == [
        ("replica-inactive", "r2")
    ]
    assert chsim("queue", table, "--replica", "r2", "--dir", folder).stderr.startswith("Not all replicas are active")
    assert chsim("rehearse", table, "--seeds", 1, "--dir", folder).exit_code == 0  # the disk of r2 is read
