"""Every stored type survives the way from the engine into a part and back."""

import pyarrow as pa
import pytest

from replica.api.commands import ColumnDefinition
from replica.definition.expression.defaults import complete
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import column_list, create_table, insert_rows, select_rows
from replica.schema import TableSchema
from replica.storage.parts.part_codec import ParquetCodec

VALUES = {
    "UInt64": "18446744073709551615",
    "Int128": "-5",
    "UInt256": "7",
    "Float32": "-0.",
    "BFloat16": "-1.5",
    "Bool": "true",
    "Decimal(5, 2)": "-1.25",
    "Decimal(76, 20)": "'-1.25'",
    "Date": "'2149-06-06'",
    "Date32": "'1900-01-01'",
    "DateTime('Asia/Tokyo')": "4294967295",
    "DateTime64(1, 'Asia/Tokyo')": "'1950-01-01 00:00:00.5'",
    "DateTime64(7)": "'2250-01-01 00:00:00.1234567'",
    "Time": "'-100:00:01'",
    "Time64(2)": "'100:00:01.25'",
    "String": "repeat('\\xff\\n', 200)",
    "FixedString(16)": "'a'",
    "UUID": "'00112233-4455-6677-8899-aabbccddeeff'",
    "IPv4": "'1.2.3.4'",
    "IPv6": "'1::2'",
    "Enum8('a' = -5, 'b' = 7)": "'b'",
    "LowCardinality(Nullable(String))": "'x'",
    "LowCardinality(UUID)": "'00112233-4455-6677-8899-aabbccddeeff'",
    "Tuple()": "tuple()",
    "Tuple(a UInt8, A Enum8('a' = 1), `a.b` String)": "(1, 'a', 'c')",
    "Polygon": "[[(1, 2)]]",
    "Variant(Array(String), Array(UInt8), Enum8('a' = 1), Time)": "[1]",
    "Variant(LowCardinality(String), Map(String, UInt8), Tuple(Enum8('a' = 1), Date))": "map('a', 1)",
    "SimpleAggregateFunction(groupUniqArrayArray(5), Array(UInt8))": "[1]",
    "JSON": """'{"a": 1.0, "b": {"c": [1, "x"]}}'""",
    "JSON(max_dynamic_paths=1, `a.b` UInt8, SKIP REGEXP 'x[)]')": """'{"a": {"b": 1}, "c": 2, "d": 3}'""",
    "Dynamic": "toFloat32(1)",
    "AggregateFunction(uniq, UInt8)": "initializeAggregation('uniqState', 1)",
    "AggregateFunction(sumMap, Array(UInt8), Array(UInt8))": "initializeAggregation('sumMapState', [1], [2])",
    "AggregateFunction(quantilesExact(0.5, 0.9), UInt8)": "initializeAggregation('quantilesExactState(0.5, 0.9)', 1)",
    "QBit(Float32, 2)": "[1., 2.]",
    "Geometry": "(1, 2)::Point",
    "IntervalDay": "toIntervalDay(3)",
}


def schema_of(columns: dict[str, str]) -> TableSchema:
    return TableSchema.from_definitions(ColumnDefinition(*each) for each in columns.items())


@pytest.mark.sample(25)
@pytest.mark.parametrize("beside", ["UInt8", "Time"], ids=["Arrow", "RowBinary"])
@pytest.mark.parametrize("name", VALUES)
def test_values_and_defaults_survive(name: str, beside: str) -> None:
    optional = f"Nullable({name})" if schema_of({"a": name}).columns[0].type.can_be_nullable else name
    nested = {"a.b": f"Array({optional})", "$a": f"Map(String, Tuple(x {name}, y Array({name})))"}
    schema = schema_of({"k": beside, "a": name, "A": optional, **nested})
    with connect() as connection:
        for table in ("source", "copy"):
            create_table(connection, table, column_list(schema))
        assert select_rows(connection, "SELECT * FROM source", schema) == schema.arrow_schema.empty_table()
        value = f"CAST({VALUES[name]} AS {name})"
        connection.query(f"INSERT INTO source SELECT 1, {value} AS v, v, [v, v], map('k', (v, [v]))")
        connection.query("SET max_threads = 1; INSERT INTO source (k) VALUES (2)")
        rows = select_rows(connection, "SELECT * FROM source", schema)
        connection.query("INSERT INTO source (k) VALUES (2)")
        rows = pa.concat_tables([rows, complete(rows.select(["k"])[1:], schema)])
        stored = ParquetCodec().decode(ParquetCodec().encode(rows))
        insert_rows(connection, "copy", stored[:1], schema)
        insert_rows(connection, "copy", stored[1:], schema)
        # The encoding of a JSON value lists its paths in no fixed order.
        shown = "toString(tuple(*)), JSONAllPathsWithTypes(a)" if name == "JSON" else "*"
        copy, source = (connection.query(f"SELECT {shown} FROM {each}", "RowBinary") for each in ("copy", "source"))
        assert copy.data == source.data
        assert copy.rows == 3


@pytest.mark.parametrize("name", ["Int64", "Time64(0)"])
def test_row_order_is_kept(name: str) -> None:
    schema = schema_of({"n": name})
    rows = pa.table([range(200_000, 0, -1)], schema=schema.arrow_schema)
    with connect() as connection:
        create_table(connection, "t", column_list(schema))
        insert_rows(connection, "t", pa.Table.from_batches(rows.to_batches(7000)), schema)
        assert select_rows(connection, "SELECT * FROM t SETTINGS max_threads = 1", schema) == rows


@pytest.mark.parametrize("name", ["Date32", "Nullable(Date32)", "LowCardinality(Date32)", "Array(Date32)"])
@pytest.mark.parametrize("day", [2_932_896, 1_700_000_000, -1_000_000])
def test_a_date_outside_the_calendar_is_kept(name: str, day: int) -> None:
    schema, value = schema_of({"d": name}), f"toDate32('1970-01-01') + {day}"
    with connect() as connection:
        create_table(connection, "t", column_list(schema))
        select = f"SELECT CAST({f'[{value}]' if 'Array' in name else value} AS {name}) AS d"
        insert_rows(connection, "t", select_rows(connection, select, schema), schema)
        assert connection.query("SELECT d FROM t", "RowBinary").data.endswith(day.to_bytes(4, "little", signed=True))
