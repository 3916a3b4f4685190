"""`session_timezone` in the definitions and defaults of tables. The expected values are chdb's."""

from datetime import date

import pyarrow as pa
import pytest

from replica.api.errors import NotImplementedInModel
from replica.definition.expression.compile import compile_expression
from replica.definition.expression.dates import OF_DAYS
from replica.definition.expression.engine_evaluator import compile_in_engine
from replica.schema import Column, TableSchema, conform, parse_type
from tests.support.cli_cluster import CliCluster

TOKYO = "SET session_timezone = 'Asia/Tokyo'"


@pytest.fixture(scope="module")
def server():
    with CliCluster(1) as cluster:
        cluster.sql("CREATE TABLE existing (k UInt8) ENGINE = MergeTree ORDER BY k")
        yield cluster


@pytest.mark.parametrize(
    "sql",
    [
        "CREATE TABLE t (c DateTime) ENGINE = MergeTree PARTITION BY toDate(c) ORDER BY c",
        "CREATE TABLE t (c Array(Nullable(DateTime64(3)))) ENGINE = Memory",
        "CREATE TABLE t (c DEFAULT now()) ENGINE = Memory",
        "CREATE TABLE t ENGINE = Memory AS SELECT now() AS c",
        "ALTER TABLE existing ADD COLUMN c DateTime",
    ],
)
def test_a_column_cannot_take_the_sessions_zone(server, sql):
    with pytest.raises(NotImplementedInModel, match="session_timezone is not supported for the new column c"):
        server.sql(f"{TOKYO}; {sql}")


def test_a_column_with_a_certain_zone_is_created(server):
    server.sql(f"{TOKYO}; CREATE TABLE named (c DateTime('Asia/Tokyo'), d Date) ENGINE = Memory")
    server.sql(f"{TOKYO}; CREATE TABLE unset (c DateTime) ENGINE = Memory SETTINGS session_timezone = ''")
    server.sql("SET session_timezone = 'Etc/UTC'; CREATE TABLE same (c DateTime) ENGINE = Memory")
    for table, hour in (("named", 9), ("unset", 0), ("same", 0)):
        assert server.sql(f"INSERT INTO {table} (c) VALUES (0); SELECT toHour(c) FROM {table}") == [(hour,)]


def test_defaults_on_an_old_part_use_the_settings_of_the_query(server):
    server.sql(
        "CREATE TABLE old (k UInt8, t DateTime) ENGINE = MergeTree ORDER BY k; INSERT INTO old VALUES (1, 72000);"
        "ALTER TABLE old ADD COLUMN own UInt8 DEFAULT toHour(t), "
        "ADD COLUMN hour UInt8 DEFAULT toHour(toDateTime(k)), ADD COLUMN z DateTime DEFAULT '2025-01-01 00:00:00';"
        "CREATE TABLE everywhere AS old ENGINE = Distributed(default, default, old)"
    )
    for table in ("old", "everywhere"):
        select = f"SELECT own, hour, toUInt32(z) FROM {table}"
        assert server.sql(f"{TOKYO}; {select}") == [(20, 9, 1735657200)]
        assert server.sql(select) == [(20, 0, 1735689600)]
        assert server.sql(f"{select} LIMIT 1 SETTINGS session_timezone = 'Asia/Dubai'") == [(20, 4, 1735675200)]
    assert server.sql(f"{TOKYO}; OPTIMIZE TABLE old FINAL; SELECT hour FROM old") == [(0,)]


@pytest.mark.parametrize("function", ["toDate", *(each.name for each in OF_DAYS)])
def test_keys_agree_with_the_engine_on_the_day_before_1970(function):
    schema = TableSchema((Column("t", parse_type("DateTime('America/New_York')")),))
    block, text = conform(pa.table({"t": [0, 17_999, 18_000]}), schema), f"{function}(t)"
    expected = compile_in_engine(text, schema).compute(block)
    assert compile_expression(text, schema).compute(block).values.tolist() == expected.values.tolist()


@pytest.mark.parametrize("type_text", ["DateTime('Asia/Tokyo')", "DateTime64(3, 'Asia/Tokyo')"])
def test_a_date_is_midnight_in_the_columns_zone(type_text):
    schema = TableSchema((Column("t", parse_type(type_text)),))
    assert conform(pa.table({"t": [date(1970, 1, 2)]}), schema)["t"][0].as_py().timestamp() == 15 * 3600
