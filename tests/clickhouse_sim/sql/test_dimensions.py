"""A column of an AggregatingMergeTree that is neither a key nor an aggregate. ClickHouse refuses it since 26.7."""

import pytest

from clickhouse_sim.testing import ThrowawayCluster
from replica.api.errors import BadArguments

CREATE = "CREATE TABLE {} (k UInt8, d UInt8, v SimpleAggregateFunction(sum, UInt64)) ENGINE = {}".format
LOOSE = "ReplicatedAggregatingMergeTree ORDER BY k"
SETTING = "allow_dimensions_outside_sorting_key"


async def test_only_a_new_table_is_refused(cluster):
    await cluster.start("r1")
    for sql in (
        CREATE("t", LOOSE),
        CREATE("t", "AggregatingMergeTree ORDER BY k"),
        f"CREATE MATERIALIZED VIEW t ENGINE = {LOOSE} AS SELECT k, d, sumState(v) AS s FROM source GROUP BY k, d",
    ):
        await cluster.sql(CREATE("IF NOT EXISTS source", "AggregatingMergeTree PARTITION BY d ORDER BY k"))
        with pytest.raises(BadArguments, match=SETTING):
            await cluster.sql(sql)
    await cluster.sql(CREATE("t", f"{LOOSE} SETTINGS {SETTING} = 1"))
    await cluster.sql(f"ALTER TABLE t RESET SETTING {SETTING}")  # now it is stored as by an earlier release
    await cluster.stop("r1")
    await cluster.start("r1")
    await cluster.writable()
    await cluster.sql(CREATE("IF NOT EXISTS t", LOOSE))
    await cluster.sql(CREATE("strict", f"AggregatingMergeTree ORDER BY (k, d) SETTINGS {SETTING} = 0"))
    for table in ("t", "strict"):
        await cluster.sql(f"ALTER TABLE {table} ADD COLUMN e UInt8")
        await cluster.sql(f"INSERT INTO {table} VALUES (1, 1, 1, 1); INSERT INTO {table} VALUES (1, 1, 2, 1)")
        await cluster.sql(f"OPTIMIZE TABLE {table} FINAL")
        assert await cluster.sql(f"SELECT v FROM {table} FINAL") == [(3,)]


@pytest.mark.parametrize(
    ("version", "config"),
    [
        ("25.8", ""),
        ("current", f"<merge_tree><{SETTING}>1</{SETTING}></merge_tree>"),
        ("current", "<profiles><default><compatibility>26.3</compatibility></default></profiles>"),
    ],
)
def test_an_earlier_release_or_the_configuration_allows_it(tmp_path, version, config):
    servers = "<remote_servers><c><shard><replica><host>a</host></replica></shard></c></remote_servers>"
    (file := tmp_path / "config.xml").write_text(f"<clickhouse>{servers}{config}</clickhouse>")
    with ThrowawayCluster(clickhouse_version=version, config=[file]) as cluster:
        cluster.sql(CREATE("t", LOOSE))
        assert cluster.sql("EXISTS t") == [(1,)]
