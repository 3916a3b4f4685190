"""Columns that only the engine interprets, and the numbers of joined blocks, on replica processes."""

from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest

from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from replica.api.commands import InsertOptions, InsertStatus
from replica.dedup.chunk_number import with_chunk_number
from tests.support.chsim import Chsim

pytestmark = pytest.mark.slow

ENGINE = "ENGINE = ReplicatedMergeTree('/tables/{table}', '{replica}') ORDER BY k"


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    folder = tmp_path_factory.mktemp("types") / "cluster"
    try:
        Chsim(folder).records("up", "--replicas", "2")
        yield folder
    finally:
        Chsim(folder).run("down")


def test_values_are_deduplicated_fetched_and_merged(folder: Path) -> None:
    chsim = Chsim(folder)
    columns = "k UInt8, j JSON, d Dynamic DEFAULT k / 2, u AggregateFunction(uniq, UInt8)"
    chsim.sql(f"CREATE TABLE t ({columns}) {ENGINE}")
    row = """(1, '{"a":{"b":3},"x":1.0,"y":"z"}', toDate(1), arrayReduce('uniqState', [1, 2]))"""
    inserts = [chsim.records("sql", f"INSERT INTO t VALUES {row}", "--replica", name) for name in ("r1", "r2")]
    assert [block["status"] for (block,) in inserts] == ["stored", "duplicate"]
    chsim.sql("INSERT INTO t (k) VALUES (2); OPTIMIZE TABLE t FINAL DEDUPLICATE")
    chsim.records("sql", "SYSTEM SYNC REPLICA t", "--replica", "r2")
    select = "SELECT j.a.b::UInt8, dynamicType(j.x), dynamicType(d), finalizeAggregation(u), _part_offset FROM t"
    rows = [tuple(each.values()) for each in chsim.records("sql", select, "--replica", "r2")]
    assert rows == [(3, "Float64", "Date", 2, 0), (0, "None", "Float64", 0, 1)]


def test_a_block_is_known_by_its_chunk_number(folder: Path) -> None:
    Chsim(folder).sql(f"CREATE TABLE n (k Int64) {ENGINE}")
    rows = pa.table({"k": [1]})
    _, address = Cluster(ClusterFolder(folder)).chosen_replica("r1")
    with EndpointClient(address) as client, client.insert("default", "n", rows.schema, InsertOptions()) as insert:
        statuses = [insert.send(block).status for block in (with_chunk_number(rows, b"2"), rows, rows)]
    assert statuses == [InsertStatus.STORED, InsertStatus.STORED, InsertStatus.DUPLICATE]
