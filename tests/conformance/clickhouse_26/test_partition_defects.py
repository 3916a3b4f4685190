"""Partition commands that lose parts on ClickHouse, and on the model.

The simulator makes an exception for each; see clickhouse_sim/simulation/properties/partition_defects.py.
"""

import pytest

from tests.conformance.clickhouse_26.faults.clusters import SIDES, holds_within, started
from tests.support.clickhouse_26 import require_reference

pytestmark = [pytest.mark.slow, pytest.mark.real_time]

TABLE = "CREATE TABLE {0} (k UInt8) ENGINE = ReplicatedMergeTree('/DB/{0}', '{{replica}}') ORDER BY k"


@pytest.fixture(scope="module", params=SIDES)
def cluster(request, tmp_path_factory):
    require_reference()
    with started(request.param, tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster


def create(cluster, database):
    cluster.create(database, ";".join(map(TABLE.format, "tu")).replace("DB", database))


def has_lost_a_part(cluster, database, table):
    sql = f"SELECT lost_part_count FROM system.replicas WHERE database = '{database}' AND table = '{table}'"
    return holds_within(60, lambda: cluster.r2.ask(sql).text == "1")


def test_a_late_replace_loses_its_parts_if_the_source_is_gone(cluster):
    create(cluster, "late")
    cluster.r1.query("INSERT INTO late.t VALUES (1)")
    cluster.r1.query("INSERT INTO late.u VALUES (2)")
    assert cluster.recover("late") == []
    cluster.r1.arm("commit", "late-request", under="/late/", heal_after=None)
    assert cluster.r1.ask("ALTER TABLE late.t REPLACE PARTITION tuple() FROM late.u").error == 999
    assert holds_within(30, cluster.r1.is_writable, "late")
    for replica in cluster.replicas:
        replica.query("DROP TABLE late.u SYNC")
    cluster.r1.proxy.heal()
    assert has_lost_a_part(cluster, "late", "t")
    assert cluster.recover("late") == []
    assert cluster.rows("late") == {"r1": {"t": []}, "r2": {"t": []}}


@pytest.mark.parametrize("arrives_first", [True, False])
def test_a_replace_that_is_repeated_until_it_succeeds_loses_nothing(cluster, arrives_first):
    database = f"repeated{arrives_first:d}"
    replace = f"ALTER TABLE {database}.t REPLACE PARTITION tuple() FROM {database}.u"
    create(cluster, database)
    cluster.r1.query(f"INSERT INTO {database}.t VALUES (1)")
    cluster.r1.query(f"INSERT INTO {database}.u VALUES (2)")
    assert cluster.recover(database) == []
    cluster.r1.arm("commit", "late-request", under=f"/{database}/", heal_after=None)
    assert cluster.r1.ask(replace).error == 999
    assert holds_within(30, cluster.r1.is_writable, database)
    if arrives_first:
        cluster.r1.proxy.deliver_late()
    cluster.r1.query(replace)
    for replica in cluster.replicas:
        replica.query(f"DROP TABLE {database}.u SYNC")
    assert cluster.recover(database) == []
    assert cluster.rows(database) == {"r1": {"t": ["2"]}, "r2": {"t": ["2"]}}


def test_a_failed_move_loses_the_source_part_that_no_other_replica_has(cluster):
    create(cluster, "moved")
    cluster.r2.query("SYSTEM STOP FETCHES moved.u")
    cluster.r1.query("INSERT INTO moved.u VALUES (2)")
    cluster.r1.arm("u.entry", "drop-request", under="/moved/", heal_after=0)
    assert cluster.r1.ask("ALTER TABLE moved.u MOVE PARTITION tuple() TO TABLE moved.t").error == 999
    on_disk = "SELECT sum(rows) FROM system.parts WHERE database = 'moved' AND table = 'u'"
    assert holds_within(60, lambda: cluster.r1.ask(on_disk).text == "0")
    cluster.r2.query("SYSTEM START FETCHES moved.u")
    assert has_lost_a_part(cluster, "moved", "u")
    assert cluster.rows("moved")["r2"] == {"t": ["2"], "u": []}
