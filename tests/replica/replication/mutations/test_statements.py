"""What mutation statements accept, refuse and report."""

import pytest

from clickhouse_sim.endpoints.servers import LocalReplica
from replica.api.commands import Mutate
from replica.api.errors import ClickHouseError, NetworkError
from tests.support.cluster import let_run

TABLE = """
    CREATE TABLE t (k UInt8, v UInt8 DEFAULT 9, m UInt8 MATERIALIZED k, INDEX i k TYPE minmax)
    ENGINE = ReplicatedMergeTree PARTITION BY k ORDER BY k
    SETTINGS enable_block_number_column = 1, enable_block_offset_column = 1;
    INSERT INTO t VALUES (1, 1), (2, 2)"""
ROWS = "SELECT k, v FROM t ORDER BY k"


@pytest.fixture
async def cluster(cluster):
    await cluster.start("r1", "r2")
    await cluster.sql(TABLE)
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "rows"),
    [
        ("ALTER TABLE t CLEAR COLUMN v IN PARTITION 2", [(1, 1), (2, 9)]),
        ("ALTER TABLE t MATERIALIZE INDEX i", [(1, 1), (2, 2)]),
        ("DELETE FROM t WHERE v = 1", [(2, 2)]),
        ("UPDATE default.t SET v = v + 5 IN PARTITION 2 WHERE 1", [(1, 1), (2, 7)]),
        ("DELETE FROM t WHERE t.v = 1", [(2, 2)]),
        ("ALTER TABLE t UPDATE v = default.t.v + t.m WHERE t.k = 2", [(1, 1), (2, 4)]),
        ("ALTER TABLE t UPDATE v = b WHERE (k + 1 AS a) > 2 AND (a * 10 AS b) > 0", [(1, 1), (2, 30)]),
        ("ALTER TABLE t UPDATE v = (m + 5 AS a) WHERE k = 1", [(1, 6), (2, 2)]),
        ("ALTER TABLE t DELETE WHERE now() > 0 SETTINGS allow_nondeterministic_mutations = 1", []),
    ],
)
async def test_the_other_replica_gets_the_result(cluster, statement, rows):
    await cluster.sql(f"SET mutations_sync = 2, alter_sync = 2; {statement}", "r1")
    assert await cluster.sql(ROWS, "r2") == rows


async def test_an_invalid_mutation_is_not_recorded(cluster):
    for action, name in {
        "UPDATE v = rand() WHERE 1": "BAD_ARGUMENTS",
        "DELETE WHERE k IN (SELECT k FROM t)": "BAD_ARGUMENTS",
        "UPDATE k = 1 WHERE 1": "CANNOT_UPDATE_COLUMN",
        "UPDATE m = 1 WHERE 1": "CANNOT_UPDATE_COLUMN",
        "DELETE WHERE missing": "UNKNOWN_IDENTIFIER",
        "DELETE WHERE other.k = 1": "UNKNOWN_IDENTIFIER",
        "DELETE WHERE _block_number = 1": "NOT_IMPLEMENTED",
    }.items():
        with pytest.raises(ClickHouseError) as raised:
            await cluster.sql(f"ALTER TABLE t {action}")
        assert raised.value.name == name, action
    assert await cluster.sql("SELECT count() FROM system.mutations") == [(0,)]


async def test_a_lost_response_says_where_to_look(cluster, monkeypatch):
    execute = LocalReplica.execute

    def lose_response(replica, command):
        rows = execute(replica, command)
        if isinstance(command, Mutate):
            raise NetworkError("connection reset")
        return rows

    monkeypatch.setattr(LocalReplica, "execute", lose_response)
    with pytest.raises(NetworkError, match=r"(?i)unknown.*system\.mutations"):
        await cluster.sql("ALTER TABLE t UPDATE v = v + 1 WHERE 1 SETTINGS mutations_sync = 1")
    assert await cluster.sql(ROWS) == [(1, 2), (2, 3)]


async def test_only_an_updated_nested_column_needs_equal_lengths(cluster):
    await cluster.sql(
        "ALTER TABLE t ADD COLUMN n.x Array(UInt8) DEFAULT [1], ADD COLUMN n.y Array(UInt8) DEFAULT [1, 2]"
    )
    await cluster.sql("ALTER TABLE t UPDATE v = 0 WHERE 1 SETTINGS mutations_sync = 1")
    with pytest.raises(ClickHouseError, match="equal lengths"):
        await cluster.sql("ALTER TABLE t UPDATE `n.x` = [5] WHERE 1 SETTINGS mutations_sync = 1")


@pytest.mark.parametrize("engine", ["Memory", "MergeTree ORDER BY ()"])
async def test_a_column_with_the_name_of_the_table_is_not_a_qualifier(cluster, engine):
    await cluster.sql(
        f"CREATE TABLE u (u Tuple(x UInt8), x UInt8) ENGINE = {engine}; INSERT INTO u VALUES (tuple(1), 2)", "r1"
    )
    await cluster.sql("ALTER TABLE u UPDATE x = u.x + 10 WHERE default.u.x = 2 SETTINGS mutations_sync = 1", "r1")
    assert await cluster.sql("SELECT x FROM u", "r1") == [(11,)]


async def test_a_lightweight_update_is_visible_when_it_returns(cluster):
    await cluster.sql("ALTER TABLE t MODIFY SETTING enable_block_number_column = 1, enable_block_offset_column = 1")
    await cluster.sql("UPDATE t SET v = 7 WHERE k = 1", "r1")
    assert await cluster.sql(ROWS, "r1") == [(1, 7), (2, 2)]


@pytest.mark.slow
async def test_a_condition_of_any_type_selects_the_rows_where_it_is_not_zero(cluster):
    await cluster.sql(
        """SET allow_suspicious_low_cardinality_types = 1;
        CREATE TABLE c (k UInt8, b Bool, n Nullable(Bool), l LowCardinality(UInt8), v UInt8)
        ENGINE = Memory; INSERT INTO c VALUES (0, false, NULL, 0, 0), (1, true, true, 2, 0)""",
        "r1",
    )
    expected = dict.fromkeys(("b", "n", "l", "toBool(k)", "b AND true"), "[0,1]")
    expected |= {"true": "[1,1]", "false": "[0,0]", "NULL": "[0,0]", "NOT b": "[1,0]", "NOT n": "[0,0]"}
    found = {}
    for condition in expected:
        await cluster.sql(f"ALTER TABLE c UPDATE v = 0 WHERE 1; ALTER TABLE c UPDATE v = 1 WHERE {condition}", "r1")
        [(found[condition],)] = await cluster.sql("SELECT toString(groupArray(v)) FROM c", "r1")
    assert found == expected
    await cluster.sql("ALTER TABLE c DELETE WHERE k * 256", "r1")
    assert await cluster.sql("SELECT k FROM c", "r1") == [(0,)]


async def test_the_session_time_zone_applies_to_strings_next_to_a_time_column(cluster):
    """The expected values are those of ClickHouse 26.11."""
    noon = "'2024-05-01 12:00:00'"
    conditions = {
        f"t = {noon}": "a",
        f"{noon} = fine": "b",
        f"z.t BETWEEN {noon} AND {noon}": "c",
        f"utc = {noon}": "x",
        f"t IN ({noon})": "y",
        "toHour(t) = 12": "z",
    }
    actions = ", ".join(f"UPDATE s = s || '{mark}' WHERE {each}" for each, mark in conditions.items())
    await cluster.sql(
        f"""CREATE TABLE z (t DateTime, fine Nullable(DateTime64(3)), utc DateTime('UTC'), s String)
        ENGINE = ReplicatedMergeTree ORDER BY ();
        INSERT INTO z SELECT '2024-05-01 03:00:00' AS t, t, t, '';
        SET session_timezone = 'Asia/Tokyo', mutations_sync = 2;
        ALTER TABLE z {actions}, UPDATE fine = '2024-05-01 09:00:00.5' WHERE 1"""
    )
    assert await cluster.sql("SELECT s, toString(fine, 'UTC') FROM z", "r2") == [("abc", "2024-05-01 00:00:00.500")]


async def test_clear_column_is_an_alter_that_mutations_sync_does_not_wait_for(cluster):
    await cluster.sql("SYSTEM STOP REPLICATION QUEUES t", "r2")
    await cluster.sql("ALTER TABLE t CLEAR COLUMN v IN PARTITION 2 SETTINGS mutations_sync = 2", "r1")
    assert await cluster.sql(ROWS, "r1") == [(1, 1), (2, 9)]
    assert await cluster.sql("SELECT metadata_version FROM system.tables WHERE name = 't'", "r1") == [(1,)]
    with pytest.raises(ClickHouseError) as raised:
        await cluster.sql("ALTER TABLE t CLEAR COLUMN v", "r2")
    assert raised.value.name == "CANNOT_ASSIGN_ALTER"


async def test_a_cleared_column_follows_a_later_default(cluster):
    await cluster.sql("ALTER TABLE t CLEAR COLUMN v IN PARTITION 2; ALTER TABLE t MODIFY COLUMN v DEFAULT 7", "r1")
    assert await cluster.sql(ROWS, "r1") == [(1, 1), (2, 7)]


async def test_the_initiator_computes_constants_for_all_replicas(cluster):
    await cluster.sql(
        """SET mutations_execute_nondeterministic_on_initiator = 1, mutations_execute_subqueries_on_initiator = 1;
        ALTER TABLE t UPDATE v = (SELECT sum(k) FROM t) WHERE now() > 0 SETTINGS mutations_sync = 2""",
        "r1",
    )
    assert await cluster.sql(ROWS, "r2") == [(1, 3), (2, 3)]
    for action in ("UPDATE v = rand() WHERE 1", "DELETE WHERE k IN (SELECT 1)"):
        settings = (
            "mutations_execute_nondeterministic_on_initiator = 1, mutations_execute_subqueries_on_initiator = 1"
        )
        with pytest.raises(ClickHouseError, match="deterministic"):
            await cluster.sql(f"ALTER TABLE t {action} SETTINGS {settings}")


async def test_a_drop_wakes_the_cleanup_which_forgets_the_block_of_an_emptied_part(cluster):
    await cluster.sql("ALTER TABLE t DELETE WHERE k = 1 SETTINGS mutations_sync = 2", "r1")
    await cluster.sql("ALTER TABLE t DROP PARTITION 2", "r1")
    await let_run(3)
    await cluster.sql("INSERT INTO t VALUES (1, 1), (2, 2)", "r1")
    assert await cluster.sql(ROWS, "r1") == [(1, 1), (2, 2)]
