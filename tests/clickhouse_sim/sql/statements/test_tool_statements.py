"""Statements and settings that migration tools and drivers send."""

from __future__ import annotations

import asyncio

import pytest

from clickhouse_sim.sql.text.script import StatementText, split_script
from replica.api.errors import ClickHouseError, NotImplementedInModel, UnsupportedMethod
from tests.support.cluster import let_run

TABLE = "CREATE TABLE t (k UInt8, v UInt8) ENGINE = ReplicatedMergeTree ORDER BY k"


@pytest.mark.parametrize(
    "statement",
    ["ALTER TABLE t ADD COLUMN c UInt8", "ALTER TABLE t DROP COLUMN v", "TRUNCATE TABLE t", "OPTIMIZE TABLE t FINAL"],
)
async def test_alter_sync_3_waits_for_the_active_replicas_only(cluster, statement):
    await cluster.start("r1", "r2", "r3")
    await cluster.sql(f"{TABLE}; INSERT INTO t VALUES (1, 1)")
    await cluster.settled()
    await cluster.stop("r3")
    await cluster.sql("SYSTEM STOP REPLICATION QUEUES", "r2")
    running = asyncio.create_task(cluster.sql(f"SET alter_sync = 3; {statement}", "r1"))
    await let_run(60)
    assert not running.done()
    await cluster.sql("SYSTEM START REPLICATION QUEUES", "r2")
    await asyncio.wait_for(running, 30)


async def test_a_distributed_table_owns_only_its_send_queue(cluster):
    await cluster.start("r1")
    await cluster.sql(f"{TABLE}; CREATE TABLE d AS t ENGINE = Distributed(default, default, t)")
    await cluster.sql("INSERT INTO t VALUES (1, 1); CREATE VIEW v AS SELECT * FROM t")
    await cluster.sql("TRUNCATE TABLE d; SYSTEM STOP DISTRIBUTED SENDS d; SYSTEM START DISTRIBUTED SENDS")
    assert await cluster.sql("SELECT count() FROM t") == [(1,)]
    assert await cluster.sql("SELECT name FROM system.tables WHERE has_own_data ORDER BY name") == [("d",), ("t",)]
    with pytest.raises(NotImplementedInModel):
        await cluster.sql("ALTER TABLE d DROP PARTITION tuple()")


async def test_a_parameter_name_may_contain_a_dollar_sign(cluster):
    await cluster.start("r1")
    assert await cluster.sql("SET param_a$b = 5, param_$c$ = 6; SELECT {a$b:UInt8}, {$c$:UInt8}") == [(5, 6)]


@pytest.mark.parametrize(
    ("sql", "data"),
    [
        ("WITH 1 AS x INSERT INTO t VALUES", "(7)"),
        ("WITH a AS (SELECT 1) INSERT INTO t FORMAT CSV", "it's"),
        ("WITH 1 AS x INSERT INTO t SELECT * FROM input('k UInt8') FORMAT CSV", "7"),
        ("WITH 1 AS x INSERT INTO t SELECT x AS values FORMAT CSV", None),
        ("WITH 1 AS insert SELECT insert FORMAT CSV", None),
    ],
)
def test_with_may_precede_an_insert_with_data(sql, data):
    assert split_script(f"{sql}\n{data or ''}") == [StatementText(sql, data)]


async def test_a_parameterized_view_keeps_its_placeholders(cluster):
    await cluster.start("r1")
    await cluster.sql(
        f"{TABLE}; INSERT INTO t VALUES (1, 10), (2, 20); SET param_k = 1, param_n = 'p', param_t = 't'; "
        "CREATE VIEW {n:Identifier} AS SELECT v FROM {t:Identifier} WHERE k = {k:UInt8}"
    )
    await cluster.stop("r1")
    await cluster.start("r1")
    assert await cluster.sql("SELECT create_table_query FROM system.tables WHERE name = 'p'") == [
        ("CREATE VIEW default.p AS SELECT v FROM default.t WHERE k = {k:UInt8}",)
    ]
    assert await cluster.sql("SET param_x = 2; SELECT * FROM p(k = {x:UInt8})") == [(20,)]
    assert await cluster.sql("CREATE VIEW o AS SELECT * FROM p(k = 1); SELECT * FROM o") == [(10,)]
    assert await cluster.sql("SELECT name FROM system.columns WHERE table = 'p'") == []
    for sql in ("DESCRIBE p", "INSERT INTO p VALUES (1)", "ALTER TABLE p MODIFY COMMENT 'c'"):
        with pytest.raises(UnsupportedMethod, match="depend on its parameters"):
            await cluster.sql(sql)
    with pytest.raises(ClickHouseError):
        await cluster.sql("SELECT * FROM p")
    await cluster.sql("CREATE OR REPLACE VIEW p AS SELECT {c:Identifier} FROM t ORDER BY k; RENAME TABLE p TO q")
    assert await cluster.sql("SELECT * FROM q(c = 'k')") == [(1,), (2,)]
    with pytest.raises(NotImplementedInModel, match="cannot name a table"):
        await cluster.sql("CREATE VIEW w AS SELECT 1 FROM t, {other:Identifier}")


@pytest.mark.parametrize("columns", ["", "AS system.{}"])
@pytest.mark.parametrize("table", ["one", "macros", "clusters"])
async def test_a_distributed_table_reads_a_system_table(cluster, columns, table):
    await cluster.start("r1")
    await cluster.sql(f"CREATE TABLE d {columns.format(table)} ENGINE = Distributed(default, system, {table})")
    assert await cluster.sql("SELECT * FROM d") == await cluster.sql(f"SELECT * FROM system.{table}") != []


async def test_there_are_no_row_policies(cluster):
    await cluster.start("r1")
    assert await cluster.sql("SHOW POLICIES") == await cluster.sql("SHOW ROW POLICIES ON db.t") == []


async def test_an_aggregating_table_may_have_a_column_outside_its_key(cluster):
    await cluster.start("r1")
    await cluster.sql(
        "CREATE TABLE t (k UInt8, d UInt8, v SimpleAggregateFunction(sum, UInt64)) "
        "ENGINE = ReplicatedAggregatingMergeTree ORDER BY k SETTINGS allow_dimensions_outside_sorting_key = 1"
    )
    await cluster.sql("INSERT INTO t VALUES (1, 1, 1); INSERT INTO t VALUES (1, 1, 2)")
    assert await cluster.sql("SELECT * FROM t FINAL") == [(1, 1, 3)]
