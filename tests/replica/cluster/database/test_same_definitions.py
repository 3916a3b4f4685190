"""A table is the same on its initiator, on a follower, and on a replica that builds it from the stored metadata."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

import pytest

from tests.support.cluster import let_run
from tests.support.farm_database import NO_WAIT, Farm, hives

ORDERED = "ENGINE = MergeTree ORDER BY a"
ODD = r"`it's a/b.%é \`_\\`"
SOURCE = hives("MergeTree", "farm.hives")
FILL = "INSERT INTO hives VALUES (7, 31)"
THROUGH_SOURCE = f"{FILL}; SELECT * FROM t"
INSERT_A = "INSERT INTO t (a) VALUES (3); SELECT * FROM t"


@dataclass(frozen=True)
class Case:
    """r1 runs `ddl` with `options`, and then `probe` must return `row` on every replica."""

    ddl: str
    probe: str
    row: str
    options: dict[str, object] = field(default_factory=dict)
    table: str = "t"


def merging(engine, row):
    ddl = f"CREATE TABLE t (a UInt8, sign Int8, v UInt8) ENGINE = Replicated{engine} ORDER BY a"
    return Case(ddl, "INSERT INTO t VALUES (1, 1, 5), (1, -1, 5), (1, 1, 2); SELECT v FROM t FINAL", row)


def from_default(ddl, probe, row):
    """The session's database is `default`, where `wild` has the row (9, 12)."""
    return Case(ddl, probe, row, {"database": "default"})


CASES = {
    "odd names": Case(
        f"CREATE TABLE {ODD} ({ODD} Int8) ENGINE = MergeTree ORDER BY {ODD}; ALTER TABLE {ODD} ADD COLUMN `_` Int8",
        f"INSERT INTO {ODD} VALUES (1, 2); SELECT * FROM {ODD}",
        "1 2",
        table=ODD,
    ),
    "comments and codecs": Case(
        rf"""CREATE TABLE t (a UInt32 COMMENT 'it''s\nhosts: []' CODEC(Delta, ZSTD(3)), b String DEFAULT 'é{{shard}}')
        {ORDERED} COMMENT 'ATTACH TABLE _ \\ UUID'""",
        INSERT_A,
        "3 é{shard}",
    ),
    "computed columns": Case(
        f"CREATE TABLE t (a Int8, e Int8 EPHEMERAL 4, m MATERIALIZED a + e, l ALIAS m * 2) {ORDERED}",
        "INSERT INTO t VALUES (3); SELECT m, l FROM t",
        "7 14",
    ),
    "TTL": Case(
        f"CREATE TABLE t (a Int8, d Date, b Int8 TTL d + 1) {ORDERED} TTL d + INTERVAL 1 DAY WHERE a = 1",
        "INSERT INTO t VALUES (1, '1999-01-01', 5), (2, '1999-01-01', 5); OPTIMIZE TABLE t FINAL; SELECT a, b FROM t",
        "2 0",
    ),
    "types": Case(
        f"CREATE TABLE t (a INT, n Nested(x Int8, y TEXT), e Enum('p', 'q'), u Tuple(k Int8), j JSON) {ORDERED}",
        INSERT_A,
        "3 [] [] p (0) {}",
    ),
    "projection, index, constraint": Case(
        """CREATE TABLE t (a UInt8, b Int8, PROJECTION p (SELECT b, count() GROUP BY b), INDEX i b TYPE minmax,
        CONSTRAINT c CHECK a > 0) ENGINE = ReplicatedMergeTree PARTITION BY a % 2 PRIMARY KEY a ORDER BY (a, b)
        SAMPLE BY a SETTINGS index_granularity = 64""",
        INSERT_A,
        "3 0",
    ),
    "nullable by default": Case(
        f"CREATE TABLE t (a Int8 NOT NULL, b Int8) {ORDERED}", INSERT_A, r"3 \N", {"data_type_default_nullable": 1}
    ),
    "suspicious types": Case(
        f"CREATE TABLE t (a Int8 CODEC(LZ4, LZ4), b LowCardinality(Int8)) {ORDERED}",
        INSERT_A,
        "3 0",
        {"allow_suspicious_codecs": 1, "allow_suspicious_low_cardinality_types": 1},
    ),
    "altered": Case(
        f"""CREATE TABLE t (a Int8, b Int8) {ORDERED}; ALTER TABLE t MODIFY COLUMN b Int32 DEFAULT 6 CODEC(LZ4);
        ALTER TABLE t MODIFY SETTING merge_with_ttl_timeout = 5; ALTER TABLE t MODIFY COMMENT 'new'""",
        INSERT_A,
        "3 6",
    ),
    "function of the initiator": Case(
        f"""CREATE FUNCTION twice AS x -> 2 * x; CREATE TABLE t (a Int8, b Int8 DEFAULT twice(a)) {ORDERED};
        ALTER TABLE t ADD COLUMN c Int8 DEFAULT twice(b)""",
        INSERT_A,
        "3 6 12",
    ),
    "Replacing": merging("ReplacingMergeTree(v)", "5"),
    "Summing": merging("SummingMergeTree((v, sign))", "12"),
    "Collapsing": merging("CollapsingMergeTree(sign)", "2"),
    "VersionedCollapsing": merging("VersionedCollapsingMergeTree(sign, v)", "2"),
    "Aggregating": Case(
        f"""{SOURCE}; CREATE MATERIALIZED VIEW t ENGINE = ReplicatedAggregatingMergeTree ORDER BY hive
        AS SELECT hive, maxState(kilos) AS most FROM hives GROUP BY hive""",
        f"{FILL}; SELECT maxMerge(most) FROM t",
        "31",
    ),
    "Memory": Case("CREATE TABLE t (a Int8) ENGINE = Memory COMMENT 'c'", INSERT_A, "3"),
    "Log": Case("CREATE TABLE t (a Int8) ENGINE = Log", INSERT_A, "3"),
    "Null": Case("CREATE TABLE t (a Int8) ENGINE = Null", "INSERT INTO t VALUES (3); SELECT count() FROM t", "0"),
    "Set": Case("CREATE TABLE t (a Int8) ENGINE = Set", "INSERT INTO t VALUES (3); SELECT 3 IN t, 4 IN t", "1 0"),
    "Join": Case(
        "CREATE TABLE t (a UInt8, b Int8) ENGINE = Join(ANY, LEFT, a)",
        "INSERT INTO t VALUES (3, 4); SELECT joinGet(t, 'b', 3)",
        "4",
    ),
    "KeeperMap": Case("CREATE TABLE t (a Int8, b Int8) ENGINE = KeeperMap('/map') PRIMARY KEY a", INSERT_A, "3 0"),
    "Merge": Case(f"{SOURCE}; CREATE TABLE t ENGINE = Merge(currentDatabase(), '^hi')", THROUGH_SOURCE, "7 31"),
    "Alias": Case(f"{SOURCE}; CREATE TABLE t ENGINE = Alias(hives)", THROUGH_SOURCE, "7 31"),
    "Distributed": Case(
        f"{SOURCE}; CREATE TABLE t AS hives ENGINE = Distributed(farm, farm, hives)",
        f"{FILL}; SELECT DISTINCT * FROM t",
        "7 31",
    ),
    "replaced": Case(f"{hives(name='t')}; CREATE OR REPLACE TABLE t {ORDERED} EMPTY AS SELECT 1 AS a", INSERT_A, "3"),
    "view": Case(f"{SOURCE}; CREATE VIEW t AS (SELECT hive + 1, * FROM hives) COMMENT 'c'", THROUGH_SOURCE, "8 7 31"),
    "parameterized view": Case("CREATE VIEW t AS SELECT {p:Int8} + 1", "SELECT * FROM t(p = 4)", "5"),
    "view with a target": Case(
        f"""{SOURCE}; CREATE TABLE sink (a Int64) {ORDERED}; CREATE MATERIALIZED VIEW t TO sink AS SELECT hive AS a
        FROM hives; ALTER TABLE t MODIFY QUERY SELECT kilos AS a FROM hives""",
        THROUGH_SOURCE,
        "31",
    ),
    "view in memory": Case(
        f"{SOURCE}; CREATE MATERIALIZED VIEW t ENGINE = Memory AS SELECT * FROM hives", THROUGH_SOURCE, "7 31"
    ),
    "dictionary": Case(
        f"""{SOURCE}; CREATE DICTIONARY t (hive UInt64, kilos UInt32 DEFAULT 5) PRIMARY KEY hive
        SOURCE(CLICKHOUSE(TABLE 'hives' PASSWORD '')) LAYOUT(HASHED()) LIFETIME(MIN 0 MAX 60) COMMENT 'c'""",
        f"{FILL}; SELECT dictGet(t, 'kilos', 7), dictGet(t, 'kilos', 8)",
        "31 5",
    ),
    "default from a dictionary": Case(
        f"""CREATE DICTIONARY z (k UInt64, v Int8) PRIMARY KEY k SOURCE(CLICKHOUSE(QUERY 'SELECT 3 AS k, 8 AS v'))
        LAYOUT(FLAT()) LIFETIME(0); CREATE TABLE t (a UInt64, b Int8 DEFAULT dictGet('z', 'v', a)) {ORDERED}""",
        INSERT_A,
        "3 8",
    ),
    "other session: view": from_default("CREATE VIEW farm.t AS SELECT * FROM wild", "SELECT * FROM t", "9 12"),
    "other session: Merge": from_default(
        "CREATE TABLE farm.t AS wild ENGINE = Merge(currentDatabase(), '^wild')", "SELECT * FROM t", "9 12"
    ),
    "other session: ALTER": from_default(
        f"""CREATE TABLE farm.old (a Int8) {ORDERED}; RENAME TABLE farm.old TO farm.t; TRUNCATE farm.t;
        DELETE FROM farm.t WHERE a = 1; ALTER TABLE farm.t ADD COLUMN b Int8 DEFAULT 2""",
        INSERT_A,
        "3 2",
    ),
    "other session: materialized view": from_default(
        f"""{SOURCE}; CREATE MATERIALIZED VIEW farm.t TO wild AS SELECT * FROM farm.hives;
        ALTER TABLE farm.t MODIFY QUERY SELECT hive, kilos * 2 AS kilos FROM farm.hives""",
        f"{FILL}; SELECT sum(kilos) FROM default.wild",
        "74",
    ),
}


@pytest.mark.sample(5)
@pytest.mark.parametrize("name", CASES)
async def test_initiator_follower_and_late_replica_agree(cluster, caplog, name):
    case = CASES[name]
    farm = await Farm.start(cluster, 1, shards=3, joined=2)
    if "wild" in case.ddl:
        for server in cluster.replicas:
            await farm(f"{hives('MergeTree', 'wild')}; INSERT INTO wild VALUES (9, 12)", server, "default")
    await farm(case.ddl, **case.options)
    await farm.join("r3")
    await farm.restart("r2")
    await farm.sync()
    await farm.agreed(f"SHOW CREATE {case.table}")
    assert await farm.agreed(case.probe) == [case.row]
    assert "is lost" not in caplog.text  # recovery would hide an entry that the follower cannot execute


async def test_a_comment_on_a_lagging_table_keeps_the_stored_columns(cluster):
    farm = await Farm.start(cluster, 2, shards=2, joined=2)
    await farm(f"{hives()}; SYSTEM STOP REPLICATION QUEUES hives", "r2")
    await farm("ALTER TABLE hives ADD COLUMN site String")
    comment = asyncio.create_task(farm("ALTER TABLE hives MODIFY COMMENT 'spring'", "r2"))
    await let_run()
    await farm("SYSTEM START REPLICATION QUEUES hives", "r2")
    await comment
    await farm.join("r3")
    await farm.sync()


async def test_a_recovered_replica_keeps_a_column_comment(cluster):
    farm = await Farm.start(cluster, settings="logs_to_keep = 1")
    await farm(f"{hives()}; SYSTEM STOP REPLICATION QUEUES hives", "r2")
    async with farm.partitioned("r2"):
        await farm("ALTER TABLE hives ADD COLUMN a Int8; ALTER TABLE hives COMMENT COLUMN kilos 'net'", **NO_WAIT)
    await farm("SYSTEM START REPLICATION QUEUES hives", "r2")
    await farm.sync()
