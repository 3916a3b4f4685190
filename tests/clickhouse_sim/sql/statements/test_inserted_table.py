"""CREATE TABLE as servers show it: what an INSERT carries and its partitions stay, all else is stepped over."""

from __future__ import annotations

import pytest

from clickhouse_sim.sql.statements.insert.inserted_table import parse_inserted_table
from replica.api.commands import ColumnDefinition
from replica.api.errors import ClickHouseError
from replica.definition.metadata.table_structure import TableStructure

SHOWN = r"""
CREATE TABLE d.a UUID '00000000-0000-4000-8000-000000000001' ON CLUSTER '{cluster}'
(
    `id` UInt64 COMMENT 'the id, it\'s' CODEC(Delta(8), ZSTD(3)),
    `s` LowCardinality(String) DEFAULT 'x, y' CODEC(ZSTD(1)),
    `s3` String TTL d + toIntervalDay(1),
    `d` DateTime('UTC'),
    `m` UInt64 MATERIALIZED id * 2 CODEC(T64),
    `al` String ALIAS concat(s, 'a'),
    `e` UInt8 EPHEMERAL,
    `e2` UInt8 EPHEMERAL 3,
    `n` Nullable(Int32) STATISTICS(tdigest, minmax),
    `t` Tuple(
        a UInt8,
        b String),
    `nn.x` Array(UInt8),
    `arr` Array(Array(UInt8)) SETTINGS (max_compress_block_size = 16777216),
    `q\`uo 'te` String DEFAULT '\\',
    INDEX i s TYPE bloom_filter(0.01) GRANULARITY 4,
    INDEX i2 (id, s) TYPE minmax GRANULARITY 1,
    CONSTRAINT c CHECK id > 0,
    CONSTRAINT c2 ASSUME id < 10,
    PROJECTION p
    (
        SELECT
            s,
            count()
        GROUP BY s
    )
)
ENGINE = ReplicatedReplacingMergeTree('/clickhouse/{shard}/a', '{replica}', d)
PARTITION BY (toYYYYMM(d), s)
PRIMARY KEY (id)
ORDER BY (id, cityHash64(id), s)
SAMPLE BY id
TTL d + toIntervalDay(1) WHERE id > 3, d + toIntervalDay(2) TO DISK 'default', d + toIntervalDay(5) RECOMPRESS CODEC(ZSTD(5))
SETTINGS index_granularity = 8192, allow_nullable_key = 1, storage_policy = 'default', min_bytes_for_wide_part = 0
COMMENT 'hello'
"""  # noqa: E501


def test_a_table_with_everything() -> None:
    table = parse_inserted_table(SHOWN)
    assert [(each.name, each.default) for each in table.columns] == [
        ("id", None),
        ("s", "'x, y'"),
        ("s3", None),
        ("d", None),
        ("n", None),
        ("t", None),
        ("nn.x", None),
        ("arr", None),
        ("q`uo 'te", r"'\\'"),
    ]
    assert (table.partition_by, table.zookeeper_path) == ("(toYYYYMM(d), s)", "/clickhouse/{shard}/a")
    assert (table.settings, table.uuid) == ({"allow_nullable_key": "1"}, "00000000-0000-4000-8000-000000000001")
    assert TableStructure.from_definition(table).schema.names[0] == "id"


@pytest.mark.parametrize(
    ("engine", "path"),
    [
        *((f"{kind}MergeTree", "") for kind in ("", "Replicated", "Shared", "Summing", "Aggregating", "Coalescing")),
        *(("MergeTree()", ""), ("ReplacingMergeTree(v, a)", ""), ("VersionedCollapsingMergeTree(v, a)", "")),
        *(("SummingMergeTree((a, v))", ""), ("GraphiteMergeTree('rollup')", ""), ("ReplicatedMergeTree()", "")),
        *(("ReplicatedMergeTree('/t', 'r')", "/t"), ("ReplicatedSummingMergeTree('/t', 'r', (a, v))", "/t")),
        ("SharedReplacingMergeTree('/t', '{replica}', v)", "/t"),
    ],
)
def test_all_of_the_family_have_the_same_ids(engine: str, path: str) -> None:
    table = parse_inserted_table(f"ATTACH TABLE t (a Int8, v UInt8, PRIMARY KEY a) ENGINE = {engine} ORDER BY a DESC")
    assert (table.columns, table.zookeeper_path) == (
        (ColumnDefinition("a", "Int8"), ColumnDefinition("v", "UInt8")),
        path,
    )


def test_computed_columns_are_kept_only_if_ids_depend_on_them() -> None:
    table = parse_inserted_table(
        "CREATE TABLE t (a DEFAULT 5, e Int8 EPHEMERAL, m Int8 MATERIALIZED a + e, "
        "other String MATERIALIZED dictGet('d', 'x', a)) PARTITION BY m"
    )
    assert [(each.name, each.type) for each in table.columns] == [("a", "UInt8"), ("e", "Int8"), ("m", "Int8")]
    assert TableStructure.from_definition(table).schema.ordinary.names == ("a",)


def test_words_of_the_grammar_are_fine_names_of_columns() -> None:
    text = "`index` FixedString(3), `projection` Array(UInt8) CODEC(NONE), `constraint` UInt8, ttl Int8 NOT NULL"
    table = parse_inserted_table(f"CREATE TABLE t ({text}, comment Int8 NULL) ENGINE MergeTree ORDER BY tuple()")
    assert [(each.name, each.type) for each in table.columns] == [
        ("index", "FixedString(3)"),
        ("projection", "Array(UInt8)"),
        ("constraint", "UInt8"),
        ("ttl", "Int8"),
        ("comment", "Nullable(Int8)"),
    ]


@pytest.mark.parametrize(
    ("text", "name", "part"),
    [
        ("CREATE TABLE t (a Int8) ENGINE = Buffer", "UNKNOWN_STORAGE", "Buffer"),
        ("CREATE TABLE t (a Int8) ENGINE = MergeTree ORDER BY a ORDER BY a", "SYNTAX_ERROR", "(ORDER)"),
        ("CREATE TABLE t (a Int8) ENGINE = MergeTree nonsense", "SYNTAX_ERROR", "nonsense"),
        ("CREATE TABLE t (a Int8, a Int8) ENGINE = MergeTree", "DUPLICATE_COLUMN", "a"),
        ("CREATE TABLE t (a Int8", "SYNTAX_ERROR", "never closed"),
        ("CREATE TABLE t () ENGINE = MergeTree", "SYNTAX_ERROR", "column"),
        ("CREATE TABLE", "SYNTAX_ERROR", "identifier"),
        ("SELECT 1", "BAD_ARGUMENTS", "one CREATE TABLE statement, found 0"),
    ],
)
def test_what_is_wrong_is_named(text: str, name: str, part: str) -> None:
    with pytest.raises(ClickHouseError) as caught:
        parse_inserted_table(text)
    assert caught.value.name == name
    assert part in caught.value.message
