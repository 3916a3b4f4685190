"""OPTIMIZE TABLE: its grammar, and `chsim sql` with it."""

from __future__ import annotations

from typing import Any

import pytest

from clickhouse_sim.sql.statements.alter.optimize import Optimization
from clickhouse_sim.sql.statements.parse import parse_statements
from replica.api.commands import ColumnDefinition, OptimizeTable
from replica.api.errors import BadArguments, CannotAssignOptimize, ClickHouseError, NoSuchColumnInTable
from replica.schema import TableSchema
from tests.support.cli_cluster import CliCluster
from tests.support.cluster import Cluster

SCHEMA = TableSchema.from_definitions([ColumnDefinition(name, "UInt8") for name in ("a", "b", "c")])


def parsed(text: str) -> Optimization:
    (statement,) = parse_statements(text)
    assert isinstance(statement, Optimization)
    return statement


@pytest.mark.parametrize(
    ("text", "command"),
    [
        ("OPTIMIZE TABLE t", OptimizeTable("default", "t")),
        ("optimize table db.`a t` final;", OptimizeTable("db", "a t", final=True)),
        ("OPTIMIZE TABLE t PARTITION 202401", OptimizeTable("default", "t", partition="202401")),
        (
            "OPTIMIZE TABLE t PARTITION (202401, 'a,b') FINAL",
            OptimizeTable("default", "t", partition="(202401, 'a,b')", final=True),
        ),
        ("OPTIMIZE TABLE t PARTITION tuple() FINAL", OptimizeTable("default", "t", partition="tuple()", final=True)),
        ("OPTIMIZE TABLE t PARTITION ID '2024-01'", OptimizeTable("default", "t", partition_id="2024-01")),
        ("OPTIMIZE TABLE t DEDUPLICATE", OptimizeTable("default", "t", deduplicate=True)),
        (
            "OPTIMIZE TABLE t PARTITION ID 'all' FINAL DEDUPLICATE BY a, `b c`",
            OptimizeTable("default", "t", "", "all", True, True, ("a", "b c")),
        ),
    ],
)
def test_statements(text: str, command: OptimizeTable) -> None:
    assert parsed(text) == Optimization(command)


@pytest.mark.parametrize(
    ("by", "columns"),
    [
        ("*", ("a", "b", "c")),
        ("* EXCEPT (a, c)", ("b",)),
        ("* EXCEPT b", ("a", "c")),
    ],
)
def test_a_star_is_the_columns_of_the_table(by: str, columns: tuple[str, ...]) -> None:
    statement = parsed(f"OPTIMIZE TABLE t DEDUPLICATE BY {by}")
    assert statement.over(SCHEMA) == OptimizeTable("default", "t", deduplicate=True, deduplicate_by=columns)


def test_a_star_that_leaves_nothing_and_one_without_an_unknown_column() -> None:
    with pytest.raises(BadArguments, match="no column"):
        parsed("OPTIMIZE TABLE t DEDUPLICATE BY * EXCEPT (a, b, c)").over(SCHEMA)
    with pytest.raises(NoSuchColumnInTable):
        parsed("OPTIMIZE TABLE t DEDUPLICATE BY * EXCEPT (d)").over(SCHEMA)


@pytest.mark.parametrize(
    ("text", "name", "message"),
    [
        ("OPTIMIZE t", "SYNTAX_ERROR", "failed at position"),
        ("OPTIMIZE TABLE", "SYNTAX_ERROR", "failed at position"),
        ("OPTIMIZE TABLE t PARTITION", "SYNTAX_ERROR", "failed at position"),
        ("OPTIMIZE TABLE t PARTITION FINAL", "SYNTAX_ERROR", "failed at position"),
        ("OPTIMIZE TABLE t PARTITION ID 5", "SYNTAX_ERROR", "failed at position"),
        ("OPTIMIZE TABLE t PARTITION ID ''", "BAD_ARGUMENTS", "empty"),
        ("OPTIMIZE TABLE t PARTITION 1, 2", "SYNTAX_ERROR", "failed at position"),
        ("OPTIMIZE TABLE t PARTITION ALL", "SUPPORT_IS_DISABLED", "PARTITION ALL"),
        ("OPTIMIZE TABLE t FINAL FINAL", "SYNTAX_ERROR", "failed at position"),
        ("OPTIMIZE TABLE t DEDUPLICATE BY", "SYNTAX_ERROR", "failed at position"),
        ("OPTIMIZE TABLE t DEDUPLICATE BY a,", "SYNTAX_ERROR", "failed at position"),
        ("OPTIMIZE TABLE t SETTINGS a = 1", "UNKNOWN_SETTING", "setting a"),
        ("OPTIMIZE TABLE t x", "SYNTAX_ERROR", "failed at position"),
    ],
)
def test_bad_statements(text: str, name: str, message: str) -> None:
    with pytest.raises(ClickHouseError, match=message) as caught:
        parse_statements(text)
    assert caught.value.name == name


def test_only_final_over_no_partitions_is_not_a_noop() -> None:
    optimize = "OPTIMIZE TABLE {} {} SETTINGS optimize_throw_if_noop = 1".format
    with CliCluster(1) as cluster:
        for engine in ("MergeTree", "ReplicatedMergeTree"):
            cluster.sql(f"CREATE TABLE {engine} (a UInt8) ENGINE = {engine} PARTITION BY a ORDER BY a")
            cluster.sql(optimize(engine, "FINAL"))
            for clause in ("", "PARTITION 1", "PARTITION 1 FINAL"):
                with pytest.raises(ClickHouseError) as raised:
                    cluster.sql(optimize(engine, clause))
                assert raised.value.name == "CANNOT_ASSIGN_OPTIMIZE"


async def test_final_fails_if_one_of_several_partitions_cannot_merge(cluster: Cluster) -> None:
    await cluster.start("r1")
    await cluster.sql(
        "CREATE TABLE t (p UInt8, k UInt8) ENGINE = ReplicatedMergeTree('/t', 'r') PARTITION BY p ORDER BY k"
    )
    await cluster.sql("INSERT INTO t VALUES (1, 1), (2, 1)")
    session = await cluster.session()
    lock = await session.create("/t/block_numbers/2/block-", b"", ephemeral=True, sequential=True)
    await cluster.sql("INSERT INTO t VALUES (1, 2), (2, 2)")
    optimize = "OPTIMIZE TABLE t FINAL SETTINGS optimize_throw_if_noop = {}".format
    counts = "SELECT count() FROM system.parts WHERE table = 't' AND active GROUP BY partition ORDER BY partition"
    with pytest.raises(CannotAssignOptimize, match="2_0_0_0 and 2_2_2_0"):
        await cluster.sql(optimize(1))
    await cluster.sql(optimize(0))
    assert await cluster.sql(counts) == [(2,), (2,)], "the other partition is skipped"
    await session.delete(lock)
    await cluster.sql(optimize(1))
    assert await cluster.sql(counts) == [(1,), (1,)]


def test_one_replica_is_asked_and_its_rows_are_shown(served_cluster: Any) -> None:
    engine = "ENGINE = ReplicatedMergeTree('/t', '{replica}') ORDER BY a"
    served_cluster.records("sql", f"CREATE TABLE t (a UInt8, b UInt8) {engine}")
    served_cluster.records("sql", "SYSTEM STOP PULLING REPLICATION LOG t", "--replica", "r1")
    script = "INSERT INTO t VALUES (1, 1), (1, 1), (1, 2); OPTIMIZE TABLE t FINAL DEDUPLICATE BY *"
    _, merge = served_cluster.records("sql", script, "--replica", "r2")
    assert merge == {"partition_id": "all", "new_part": "all_0_0_1", "reason": ""}
    assert served_cluster.records("sql", "SELECT b FROM t ORDER BY b", "--replica", "r2") == [{"b": 1}, {"b": 2}]
