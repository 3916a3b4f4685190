"""The same request gets the same block ids from `read_insert_data` and from a MergeTree table of the engine."""

import io
from pathlib import Path

import pytest

from clickhouse_sim.formats.insert_data import read_insert_data
from clickhouse_sim.sql.query.selected import selected_blocks
from replica.api.commands import ColumnDefinition
from replica.dedup.block_id import block_id, insert_extension
from replica.dedup.chunk_number import chunk_number
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.port import Connection
from replica.definition.sql_engine.rows import column_list, create_table
from replica.schema import TableSchema

pytestmark = pytest.mark.chdb

FORMATS = [
    *("Native", "RowBinary", "RowBinaryWithNamesAndTypes", "Values", "CSV", "TSVWithNames", "JSONEachRow"),
    *("JSONCompactEachRow", "JSON", "JSONColumns", "Parquet", "Arrow", "ArrowStream"),
]
COLUMNS = {
    "k": ("UInt32", "number"),
    "s": ("LowCardinality(String)", "toString(number % 3)"),
    "n": ("Nullable(Int16)", "if(number % 3 = 1, NULL, number % 3 - 1)"),
    "z": ("Nullable(String)", "['a', NULL, 'bc'][number % 3 + 1]"),
    "m": ("Map(String, Array(Date))", "map('a', [toDate(number)])"),
    "t": ("DateTime64(2, 'Asia/Tokyo')", "number"),
    "u": ("AggregateFunction(sum, UInt64)", "initializeAggregation('sumState', number)"),
    "q": ("AggregateFunction(uniq, UInt64)", "initializeAggregation('uniqState', number)"),
}
SCHEMA = TableSchema.from_definitions(ColumnDefinition(name, text) for name, (text, _) in COLUMNS.items())


def body(format: str, names: str, rows: int, chunk_rows: int = 65_409) -> bytes:
    columns = ", ".join(f"CAST({COLUMNS[name][1]} AS {COLUMNS[name][0]}) AS {name}" for name in names)
    with connect() as connection:
        connection.set({"max_block_size": str(chunk_rows), "output_format_json_validate_utf8": "0"})
        return connection.query(f"SELECT {columns} FROM numbers({rows})", format).data


def table_folder(connection: Connection) -> Path:
    """Return the folder of the temporary table `t`. A search of the disk would race with merges."""
    name = "SELECT '_tmp_' || toString(uuid) FROM system.tables WHERE is_temporary AND name = 't'"
    part = connection.query(f"SELECT path FROM system.parts WHERE table = ({name}) LIMIT 1", "RawBLOB").data
    return Path(part.decode()).parent


def logged(data: bytes, format: str, names: str, settings: dict[str, str], schema: TableSchema = SCHEMA) -> list[str]:
    with connect() as connection:
        engine = "MergeTree ORDER BY () SETTINGS non_replicated_deduplication_window = 100"
        create_table(connection, "t", column_list(schema), engine)
        connection.set(settings)
        if format == "SELECT":
            connection.query(f"INSERT INTO t {data.decode()}")
        else:
            connection.load(f"INSERT INTO t ({', '.join(names) or '*'})", format, [data])
        logs = sorted((table_folder(connection) / "deduplication_logs").iterdir())
        return [line.split("\t")[2] for log in logs for line in log.read_text().splitlines()]


def computed(
    data: bytes, format: str, names: str, settings: dict[str, str], schema: TableSchema = SCHEMA
) -> list[str]:
    if format == "SELECT":
        with connect() as connection:
            connection.set(settings)
            blocks = list(selected_blocks(connection, data.decode(), schema, list(names), settings, strict=False))
    else:
        blocks = read_insert_data(io.BytesIO(data), format, schema, list(names), settings, {}, strict=False)
    token = settings.get("insert_deduplication_token", "")
    return [block_id("all", insert_extension(b, schema, chunk_number(b) or n, token)) for n, b in enumerate(blocks)]


def assert_same_ids(data: bytes, format: str, names: str, **settings: object) -> None:
    texts = {"async_insert": "0"} | {name: str(value) for name, value in settings.items()}
    schema = TableSchema(tuple(each for each in SCHEMA.columns if each.name in f"k{names or 'snzmt'}"))
    assert computed(data, format, names, texts, schema) == logged(data, format, names, texts, schema) != []


@pytest.mark.parametrize("format", FORMATS)
def test_small_inserts(format: str) -> None:
    assert_same_ids(body(format, "ksnzmt", 7), format, "", async_insert=1)
    assert_same_ids(body(format, "ts", 7, 3), format, "ts")
    assert_same_ids(body(format, "k", 7, 3), format, "k", insert_deduplication_token="it's")


@pytest.mark.parametrize("name", "uq")
def test_aggregate_states(name: str) -> None:
    assert_same_ids(body("Native", name, 7), "Native", name)


@pytest.mark.parametrize("format", ["Native", "RowBinary", "Values", "CSV", "Parquet", "Arrow"])
@pytest.mark.parametrize(
    "settings",
    [
        {"max_insert_block_size": 2},
        {"max_insert_block_size": 2, "min_insert_block_size_rows": 5},
        {"max_insert_block_size": 2, "min_insert_block_size_rows": 0, "min_insert_block_size_bytes": 0},
        {"max_insert_block_size": 2, "min_insert_block_size_bytes": 100},
        {"min_insert_block_size_rows": 4, "min_insert_block_size_bytes": 0},
        {"min_insert_block_size_rows": 0, "min_insert_block_size_bytes": 100},
        {"max_insert_block_size": 4, "min_insert_block_size_rows": 4, "use_strict_insert_block_limits": "true"},
    ],
    ids=lambda settings: "-".join(map(str, settings.values())),
)
def test_block_size_settings(format: str, settings: dict[str, object]) -> None:
    assert_same_ids(body(format, "kst", 17, 3), format, "kst", **settings)


def test_chunks_of_unequal_size() -> None:
    data = b"".join(body("Native", "k", rows) for rows in (1, 9, 2, 2, 5, 1, 4, 7, 1))
    assert_same_ids(data, "Native", "k", min_insert_block_size_rows=5)


@pytest.mark.slow
@pytest.mark.parametrize("rows", [70_000, 1_200_000])
@pytest.mark.parametrize("format", ["Native", "RowBinary", "Values", "CSV", "JSONEachRow", "Parquet", "Arrow"])
def test_large_inserts(format: str, rows: int) -> None:
    assert_same_ids(body(format, "k", rows), format, "k", input_format_parquet_preserve_order=1)


def test_a_queued_insert_has_the_id_of_its_rows_in_one_chunk() -> None:
    """The embedded engine has no queue, so the reference is the synchronous insert that a flush is equal to."""
    chunked, whole = body("Native", "k", 9, 2), body("Native", "k", 9)
    assert computed(chunked, "Native", "k", {}) == logged(whole, "Native", "k", {})
    assert_same_ids(chunked, "Native", "k", async_insert=1, async_insert_max_data_size=10)


@pytest.mark.parametrize(
    ("select", "settings"),
    [
        ("numbers(5) ORDER BY ALL", {}),
        ("numbers(200000) ORDER BY ALL", {}),
        ("numbers(1200000)", {"insert_deduplication_token": "x"}),
        ("numbers(17) ORDER BY ALL", {"max_block_size": 2, "min_insert_block_size_rows": 5}),
    ],
)
def test_insert_select(select: str, settings: dict[str, object]) -> None:
    assert_same_ids(f"SELECT number FROM {select}".encode(), "SELECT", "k", **settings)
