"""The ends of each Parquet and Arrow type's range are stored as the engine reads them, or refused."""

import uuid
from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from clickhouse_sim.formats.files import read_blocks
from clickhouse_sim.formats.inference.columns import infer_schema
from clickhouse_sim.formats.reading import Reading
from clickhouse_sim.formats.staging import Staging
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import arrow_stream, describe
from replica.schema import Column, TableSchema, parse_type

FIRST_DAY, LAST_DAY = -719_528, 2_932_896  # 0000-01-01 and 9999-12-31
FAR = [datetime(9999, 12, 31, 23, 59, 59, 999_999, UTC), datetime(1, 1, 1, 12, tzinfo=UTC), None]


@pytest.fixture
def write(tmp_path):
    def write(values, format="Parquet", **options):
        path, rows = tmp_path / f"rows.{'parquet' if format == 'Parquet' else 'arrow'}", pa.table({"v": values})
        if format == "Parquet":
            pq.write_table(rows, path, **options)
        else:
            path.write_bytes(arrow_stream(rows))
        return path

    return write


def read(path, type_name=None):
    """Return the schema, which is inferred if there is no type, and the rows."""
    if type_name:
        schema = TableSchema((Column("v", parse_type(type_name)),))
    else:
        schema = infer_schema(path, Reading(10), print)
    return schema, pa.concat_tables(read_blocks(path, schema, Reading(10)))


def read_by_engine(path, format, schema):
    with connect() as connection:
        return Staging(connection).parse([path.read_bytes()], format, schema)


@pytest.fixture
def int96(write):
    return lambda values: write(values, use_deprecated_int96_timestamps=True, store_schema=False)


@pytest.mark.parametrize("type_name", [None, "Nullable(DateTime64(6))"])
def test_int96_keeps_its_year(int96, type_name):
    assert read(int96(FAR), type_name)[1]["v"].to_pylist() == FAR


def test_int96_keeps_its_year_inside_containers(int96):
    values = [[("k", {"n": 1, "at": FAR})]]
    arrow = pa.map_(pa.string(), pa.struct({"n": pa.int8(), "at": pa.list_(pa.timestamp("us", "UTC"))}))
    [[(_, found)]] = read(int96(pa.array(values, arrow)))[1]["v"].to_pylist()
    assert found == {"n": 1, "at": FAR}


def test_int96_keeps_its_nanoseconds(int96):
    values = pa.array([1, -1, 9 * 10**18 + 1], pa.timestamp("ns", "UTC"))
    assert read(int96(values))[1]["v"].combine_chunks() == values


@pytest.mark.parametrize("type_name", ["DateTime", "DateTime64(9)", "Date"])
def test_int96_that_the_column_cannot_hold_is_refused(int96, type_name):
    with pytest.raises(ClickHouseError, match="Row 1: 9999-12-31"):
        read(int96([datetime(9999, 12, 31)]), type_name)


def test_int96_that_no_type_holds_is_refused(tmp_path):
    rows = pa.table({"far": FAR[:1], "fine": pa.array([1], pa.timestamp("ns"))})
    pq.write_table(rows, tmp_path / "rows.parquet", use_deprecated_int96_timestamps=True)
    with pytest.raises(ClickHouseError, match="no type holds both"):
        read(tmp_path / "rows.parquet")


def _ends():
    for bits in (8, 16, 32, 64):
        yield pa.array([-(2 ** (bits - 1)), 2 ** (bits - 1) - 1], f"int{bits}")
        yield pa.array([0, 2**bits - 1], f"uint{bits}")
    yield pa.array([-65504.0, 6e-8]).cast(pa.float16())
    yield pa.array([-3.4028234e38, 1e-45, float("inf")], pa.float32())
    yield pa.array([-1.7976931348623157e308, 5e-324, float("-inf")])
    for decimal, digits in ((pa.decimal32, 9), (pa.decimal64, 18), (pa.decimal128, 38), (pa.decimal256, 76)):
        yield pa.array([Decimal(f"{sign}{'9' * digits}e-2") for sign in "+-"], decimal(digits, 2))
    yield pa.array([FIRST_DAY, LAST_DAY], pa.date32())
    for unit, ticks in (("s", 1), ("ms", 10**3), ("us", 10**6), ("ns", 10**9)):
        day = 86_400 * ticks
        moments = [max(FIRST_DAY * day, 1 - 2**63), -1, min((LAST_DAY + 1) * day, 2**63) - 1]
        yield pa.array(moments, pa.timestamp(unit))
        yield pa.array(moments, pa.timestamp(unit, "Asia/Tokyo"))
        yield pa.array([0, day - 1], pa.time32(unit) if ticks <= 1000 else pa.time64(unit))
        yield pa.array([-(2**63), 2**63 - 1], pa.duration(unit))
    yield pa.array([False, True])
    yield pa.array([b"", b"\0\xff"])
    yield pa.array([b"\0\0", b"\xff\xff"], pa.binary(2))
    yield pa.array([uuid.UUID(int=1).bytes, uuid.UUID(int=2**128 - 2).bytes], pa.uuid())


@pytest.mark.slow
@pytest.mark.parametrize("format", ["Parquet", "ArrowStream"])
@pytest.mark.parametrize("values", list(_ends()), ids=lambda values: str(values.type))
def test_the_ends_of_a_type_are_read_as_by_the_engine(write, values, format):
    path = write(values, format)
    schema, rows = read(path)
    assert rows == read_by_engine(path, format, schema)
    if format == "ArrowStream":
        with connect() as connection:
            [(_, name)] = describe(connection, f"SELECT * FROM format({format}, x'{path.read_bytes().hex()}')")
        found = schema.column("v").type.text
        assert parse_type(name).with_nullable(False).text in (found, found.replace(", 'UTC'", ""))


@pytest.mark.parametrize(
    ("values", "type_name", "stored"),
    [
        (pa.array([86_399_999_999_999], pa.time64("ns")), "Time64(9)", 86_399_999_999_999),
        (pa.array([86_399_999_999_999], pa.time64("ns")), "Time", 86_399),
        (pa.array([127]), "Time64(3)", 127_000),
        (pa.array([date(9999, 12, 31)], pa.date64()), "Date32", date(9999, 12, 31)),
        (pa.array([60.0]).cast(pa.float16()), "DateTime", datetime(1970, 1, 1, 0, 1, tzinfo=UTC)),
        (pa.array([uuid.UUID(int=1).bytes], pa.uuid()), "String", str(uuid.UUID(int=1)).encode()),
    ],
)
def test_a_value_keeps_its_meaning_in_another_type(write, values, type_name, stored):
    assert read(write(values, "ArrowStream"), type_name)[1]["v"].to_pylist() == [stored]


@pytest.mark.parametrize(
    ("values", "type_name"),
    [
        (pa.array([LAST_DAY + 1], pa.date32()), None),
        (pa.array([[FIRST_DAY - 1]], pa.list_(pa.date32())), None),
        (pa.array([FIRST_DAY * 86_400 - 1], pa.timestamp("s")), None),
        (pa.array([2**63 - 1], pa.timestamp("ms")), "DateTime64(0)"),
        (pa.array([2**63 - 1], pa.timestamp("ms")), "String"),
        (pa.array([date(9999, 12, 31)], pa.date64()), "DateTime64(3)"),
        (pa.array([date(9999, 12, 31)], pa.date64()), "String"),
        (pa.array([3_600_000]), "Time"),
        (pa.array([1e300]), "Time64(3)"),
        (pa.array([1e300]), "Date32"),
        (pa.array([0.5]), "Bool"),
        (pa.array([{"b": 1, "aa": 2}]), "Tuple(a UInt8, b UInt8)"),
        (pa.array([2**63 - 1], pa.duration("s")), "DateTime"),
        (pa.array([86_399], pa.time32("s")), "Date"),
        (pa.array([b"\xff"], pa.binary(1)), "Decimal(9, 2)"),
    ],
)
def test_a_value_that_would_be_wrapped_or_clamped_is_refused(write, values, type_name):
    with pytest.raises(ClickHouseError, match=r"Row 1: .* in column 'v'"):
        read(write(values, "ArrowStream"), type_name)
