"""Retries of inserts into a table with a view, the same for the real engine and for ours: equal numbers of rows."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from clickhouse_sim.sql.statements.parse import parse_statements
from replica.api.commands import Engine, InsertOptions
from replica.api.rows import InsertBlock, Scan
from tests.support.cluster import Cluster, definition, rows
from tests.support.sql_session import SqlSession

pytestmark = pytest.mark.chdb

SELECTS = (
    "SELECT k, v FROM {}",
    "SELECT sum(k) AS k FROM {}",
    "SELECT k, v FROM {} WHERE k > 1",
    "SELECT k + 1 AS k, v FROM {} WHERE k > 2",
)
TOKENS = ("", "", "a", "b")
BLOCKS = ((1,), (1, 2), (3, 4))
SEQUENCES = 30


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[object]:
    session = pytest.importorskip("chdb.session").Session(str(tmp_path_factory.mktemp("engine")))
    session.query("CREATE DATABASE d ENGINE = Atomic")
    yield session
    session.close()


@pytest.mark.sample(10)
@pytest.mark.parametrize("seed", range(SEQUENCES))
async def test_table_and_target_have_as_many_rows_as_in_clickhouse(real: object, cluster: Cluster, seed: int) -> None:
    chance = random.Random(seed)
    windows = {name: chance.choice((0, 2, 100)) for name in ("t", "big")}
    select = chance.choice(SELECTS)
    server = (await cluster.start("r1")).server

    def query(sql: str) -> str:
        return str(real.query(sql, "TSV")).strip()  # type: ignore[attr-defined]

    for name, window in windows.items():
        setting = {"non_replicated_deduplication_window": str(window)}
        plain = definition(
            table=name,
            engine=Engine.MERGE_TREE,
            partition_by="",
            zookeeper_path="",
            replica_name="",
            settings=setting,
        )
        await server.execute(plain)
        query(
            f"CREATE TABLE d.{name}{seed} (k UInt64, v String) ENGINE = MergeTree ORDER BY k "
            f"SETTINGS non_replicated_deduplication_window = {window}"
        )
    (view,) = parse_statements(f"CREATE MATERIALIZED VIEW mv TO big AS {select.format('t')}")
    await server.execute(view)  # type: ignore[arg-type]
    query(f"CREATE MATERIALIZED VIEW d.mv{seed} TO d.big{seed} AS {select.format(f'd.t{seed}')}")
    for _ in range(8):
        block, token, behind = chance.choice(BLOCKS), chance.choice(TOKENS), chance.choice((True, True, False))
        options = InsertOptions(
            insert_deduplication_token=token, deduplicate_blocks_in_dependent_materialized_views=behind
        )
        await server.insert(InsertBlock("default", "t", options, 0, rows(*block)))
        values = ", ".join(f"({key}, '{key}')" for key in block)
        query(
            f"INSERT INTO d.t{seed} SETTINGS insert_deduplication_token = '{token}', async_insert = 0, "
            f"deduplicate_blocks_in_dependent_materialized_views = {int(behind)} VALUES {values}"
        )
        for name in windows:
            ours = (await server.scan(Scan("default", name))).num_rows
            assert ours == int(query(f"SELECT count() FROM d.{name}{seed}")), (name, select, windows, options)


async def test_a_view_is_read_with_its_own_types(real: object, cluster: Cluster) -> None:
    sql = SqlSession((await cluster.start("r1")).server)
    await sql("CREATE DATABASE d")
    selected = "SELECT k, toString(k) AS e, toDate(k) AS t, k AS n, sum(k) AS s FROM d.source GROUP BY k"
    statements = [
        "CREATE TABLE d.source (k UInt16) ENGINE = Memory",
        "CREATE TABLE d.target (k String, e Enum8('300' = 1), t DateTime, n Nullable(UInt64), "
        "s SimpleAggregateFunction(sum, UInt64)) ENGINE = ReplacingMergeTree ORDER BY k",
        f"CREATE MATERIALIZED VIEW d.derived TO d.target AS {selected}",
        f"CREATE MATERIALIZED VIEW d.declared TO d.target (k UInt32, n UInt8) AS {selected}",
        "INSERT INTO d.source VALUES (300)",
        *(
            f"SELECT *, * APPLY toTypeName FROM d.{view} {final}"
            for view in ("derived", "declared")
            for final in ("", "FINAL")
        ),
        "DESCRIBE d.derived",
        "CREATE TABLE d.copied (v String) ENGINE = Memory",
        "CREATE TABLE d.ticks (k UInt16) ENGINE = Memory",
        "CREATE MATERIALIZED VIEW d.reader TO d.copied AS "
        "SELECT concat(e, ' ', toString(t), ' ', toString(n)) AS v FROM d.ticks JOIN d.derived USING k",
        "INSERT INTO d.ticks VALUES (300)",
        "SELECT * FROM d.copied",
        "ALTER TABLE d.derived MODIFY QUERY SELECT toInt32(k) AS k FROM d.source",
        "SELECT k, toTypeName(k) FROM d.derived FINAL",
    ]
    for statement in statements:
        assert await sql(statement) == str(real.query(statement, "TSV")), statement  # type: ignore[attr-defined]
