"""Generated rows enter their table, stay in it, and reach its views."""

from collections.abc import Iterator

import pytest

from clickhouse_sim.throwaway.cluster import ThrowawayCluster
from clickhouse_sim.verify.injection.live_writer import LiveWriter, made_up_rows
from clickhouse_sim.verify.statements.definitions import definitions_in
from clickhouse_sim.verify.statements.typical_rows import typical_inserts


@pytest.fixture(scope="module")
def server() -> Iterator[ThrowawayCluster]:
    with ThrowawayCluster(1) as cluster:
        yield cluster


def fill(server: ThrowawayCluster, schema: str, *firsts: int) -> None:
    server.reset(schema=schema)
    dump = server.sql("SELECT create_table_query FROM system.tables WHERE database = 'default'")
    for first in firsts or [1]:
        for insert in typical_inserts("default.t", definitions_in(sql for (sql,) in dump), first):
            server.sql(f"SET async_insert = 0, distributed_foreground_insert = 1; {insert}")


def test_every_ordinary_type_gets_a_value_that_differs_from_its_neighbour(server: ThrowawayCluster) -> None:
    types = [
        *(
            "UInt8",
            "Int64",
            "UInt256",
            "Float32",
            "Decimal(4, 2)",
            "String",
            "FixedString(2)",
            "UUID",
            "IPv4",
            "IPv6",
        ),
        *(
            "Date",
            "DateTime('Asia/Tokyo')",
            "DateTime64(9)",
            "LowCardinality(Nullable(String))",
            "Array(Array(UUID))",
        ),
        *("Map(String, Array(UInt8))", "Tuple(a UInt8, b String)", "JSON(a UInt8)"),
        "SimpleAggregateFunction(max, DateTime)",
    ]
    columns = ", ".join(f"a{at} {text}, b{at} {text}" for at, text in enumerate(types))
    others = "n Nested(x UInt8, y String), s AggregateFunction(uniq, UInt8), e Enum('a', 'b'), flag Bool"
    fill(server, f"CREATE TABLE t ({columns}, {others}) ENGINE = MergeTree ORDER BY a0")
    differences = ", ".join(f"min(toString(a{at}) != toString(b{at}))" for at in range(len(types)))
    assert server.sql(f"SELECT {differences} FROM t") == [(1,) * len(types)]
    assert server.sql("SELECT count(), uniqExact(e), uniqExact(flag) FROM t ARRAY JOIN n") == [(3, 2, 2)]


@pytest.mark.parametrize(
    "table",
    [
        "(k UInt8, v UInt8, gone UInt8) ENGINE = ReplacingMergeTree(v, gone) ORDER BY k",
        "(k UInt8, v UInt8, gone UInt8) ENGINE = ReplicatedReplacingMergeTree('/t', 'r', v, gone) ORDER BY k",
        "(k String, sign Int8, v UInt8) ENGINE = VersionedCollapsingMergeTree(sign, v) ORDER BY k",
        "(k UUID, tenant String) ENGINE = ReplacingMergeTree PARTITION BY tenant ORDER BY (tenant, k)",
        "(k UInt8, ms Int64) ENGINE = MergeTree PARTITION BY toDate(ms / 1000) ORDER BY k "
        "TTL toDateTime(intDiv(ms, 1000)) + INTERVAL 1 HOUR",
        "(ns Int64, at DateTime MATERIALIZED fromUnixTimestamp64Nano(ns)) ENGINE = MergeTree ORDER BY ns "
        "TTL at + INTERVAL 1 HOUR",
        "(id FixedString(36), at DateTime MATERIALIZED UUIDv7ToDateTime(toUUID(id))) ENGINE = ReplacingMergeTree "
        "PARTITION BY toDate(at) ORDER BY id TTL at + INTERVAL 1 HOUR",
        "(v Array(Float32), code String, doc String, tags Array(String), CONSTRAINT c CHECK length(v) = 5 "
        "AND length(code) = 4 AND isValidJSON(doc) AND arrayAll(t -> t IN ('a'), tags)) ORDER BY v",
        "(k UInt8, expires DateTime) ENGINE = MergeTree ORDER BY k TTL expires",
        "(raw String EPHEMERAL, k UUID MATERIALIZED toUUIDOrZero(raw)) ENGINE = ReplacingMergeTree ORDER BY k",
        "(k UInt32, s String, CONSTRAINT c CHECK s IN ('a', 'b') AND k > 999) ENGINE = ReplacingMergeTree ORDER BY k",
    ],
)
def test_rows_of_two_calls_survive_a_merge_in_one_partition(server: ThrowawayCluster, table: str) -> None:
    fill(server, f"CREATE TABLE t {table}", 1, 11)
    server.sql("OPTIMIZE TABLE t FINAL")
    final = "FINAL" if "ingMergeTree" in table else ""
    assert server.sql(f"SELECT count(), uniqExact(_partition_id) FROM t {final}") == [(6, 1)]


@pytest.mark.slow
def test_a_row_reaches_each_view_through_a_distributed_table_and_a_chain(server: ThrowawayCluster) -> None:
    filters = [
        "kind = 'buy' AND n BETWEEN 3 AND 4",
        "kind IN ('a', 'b') AND NOT n",
        "tags['os'] = 'linux' AND mapContains(tags, 'arch')",
        "JSONExtractString(body, 'user', 'plan') = 'paid'",
        "lower(kind) LIKE 'err%' OR n = 0",
        "has(list, 'x') AND body = ''",
        "path = 'home'",
    ]
    schema = """
        CREATE TABLE local (k UInt8, n UInt8, kind String, body String, tags Map(String, String), list Array(String),
            doc JSON, path String MATERIALIZED toString(doc.page.path)) ENGINE = MergeTree ORDER BY k;
        CREATE TABLE t AS local ENGINE = Distributed(default, default, local);
        CREATE TABLE middle (label String) ENGINE = Null;
        CREATE TABLE reached (view UInt8) ENGINE = MergeTree ORDER BY view;
        CREATE MATERIALIZED VIEW first TO middle AS SELECT kind AS label FROM local WHERE n = 7;
        CREATE MATERIALIZED VIEW second TO reached AS SELECT 100 AS view FROM middle WHERE label = 'deep';
    """
    for at, condition in enumerate(filters):
        schema += f"CREATE MATERIALIZED VIEW v{at} TO reached AS SELECT {at} AS view FROM local WHERE {condition};"
    fill(server, schema)
    assert server.sql("SELECT DISTINCT view FROM reached ORDER BY view") == [
        (at,) for at in (*range(len(filters)), 100)
    ]


def test_the_live_writer_makes_up_rows_for_a_table_that_keeps_none(server: ThrowawayCluster) -> None:
    schema = """
        CREATE TABLE t (kind String, at DateTime, note Nullable(String), tags Map(String, String)) ENGINE = Null;
        CREATE MATERIALIZED VIEW v ORDER BY at AS SELECT * FROM t WHERE kind = 'it''s' AND note IS NULL
    """
    server.reset(schema=schema)
    dump = server.sql("SELECT create_table_query FROM system.tables WHERE database = 'default'")
    writer = LiveWriter({"CLICKHOUSE_URLS": server.url})
    rows = made_up_rows(writer.sample("default.t"), definitions_in(sql for (sql,) in dump))
    assert writer.insert(rows, 0) == ""
    assert server.sql("SELECT kind, length(tags), at BETWEEN now() - 3600 AND now() FROM v") == [("it's", 1, 1)]
