"""Rows that the SQL engine rejects fail their statement, and are never dropped silently."""

import pytest

from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.engine import connect


@pytest.mark.parametrize("engine", ["CollapsingMergeTree(s)", "ReplacingMergeTree(k, d)"])
def test_an_invalid_sign_or_deletion_flag_fails_the_insert(cluster, replicated, engine):
    cluster.sql(f"CREATE TABLE t (k UInt8, s Int8, d UInt8) ENGINE = {replicated}{engine} ORDER BY k")
    with pytest.raises(ClickHouseError, match="Incorrect data") as raised:
        cluster.sql("INSERT INTO t VALUES (1, 0, 2), (2, 1, 0)")
    assert raised.value.code == 117


@pytest.mark.parametrize("blocks", [[b"0\n"], [b"1\n" * 70_000, b"0\n", b"1\n" * 70_000]], ids=["only", "middle"])
def test_a_failed_write_fails_the_load(blocks):
    with connect() as connection:
        connection.query("CREATE TEMPORARY TABLE t (n UInt8, CONSTRAINT positive CHECK n > 0) ENGINE = Memory")
        with pytest.raises(ClickHouseError):
            connection.load("INSERT INTO t SETTINGS min_insert_block_size_rows = 1", "CSV", blocks)


def test_a_large_insert_is_merged_as_one_part_in_order(cluster):
    cluster.sql("CREATE TABLE t (k UInt8, v UInt64) ENGINE = ReplacingMergeTree ORDER BY k")
    cluster.sql("INSERT INTO t SELECT number % 2, number FROM numbers(200000)")
    assert cluster.sql("SELECT v FROM t") == [(199_998,), (199_999,)]
