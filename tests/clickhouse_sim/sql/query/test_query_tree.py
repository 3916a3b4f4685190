"""A query keeps its syntax tree, which staging must neither change nor parse again."""

from dataclasses import replace

import pyarrow as pa

from clickhouse_sim.sql.query.results import result
from clickhouse_sim.sql.query.select import parse_select
from clickhouse_sim.sql.query.sources.sources import GivenSource
from clickhouse_sim.sql.text.references import TableName
from replica.api.commands import ColumnDefinition
from replica.schema import TableSchema

SCHEMA = TableSchema.from_definitions([ColumnDefinition("k", "Int64")])
TABLES = GivenSource({TableName("shop", "t"): (pa.table({"k": [1, 2]}), SCHEMA)})


def test_a_query_runs_repeatedly_without_being_parsed_again(monkeypatch):
    query = parse_select("SELECT sum(shop.t.k) FROM shop.t")
    monkeypatch.delattr(result, "parse")
    assert [query.result(TABLES).answer().rows for _ in range(2)] == [((3,),)] * 2


def test_a_query_with_replaced_text_runs_that_text():
    query = replace(parse_select("SELECT sum(k) FROM shop.t"), sql="SELECT max(k) FROM shop.t")
    assert query.result(TABLES).answer().rows == ((2,),)
