"""What an INSERT stores of what it is given, and so what its id is made of: each case as ClickHouse 26.9 has it.

A case is a statement and plain literals that mean the same. With the marker `real` the engine is asked as well.
"""

from __future__ import annotations

import io
from collections.abc import Iterator
from typing import Any, NamedTuple

import pyarrow as pa
import pytest

from clickhouse_sim.sql.query.view_select import ViewEngine
from clickhouse_sim.sql.servers import OneServer
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.statements.insert.insert import inserted_blocks
from clickhouse_sim.sql.statements.insert.target import schema_of
from clickhouse_sim.sql.statements.parse import parse_statements
from replica.api.commands import ColumnDefinition, DescribeTable
from replica.api.errors import ValueIsOutOfRangeOfDataType
from replica.schema import TableSchema, conform


class Case(NamedTuple):
    """Into a table `t` of one column `a`; `s` is another one, with the rows `source`."""

    type: str
    statement: str
    means: str
    source_type: str = "UInt8"
    source: str = "(0)"


BERLIN, TOKYO = "DateTime('Europe/Berlin')", "DateTime('Asia/Tokyo')"
HALF_PAST_TWO_TWICE = "(1729989000), (1729992600)"
COPY = "SELECT a FROM s"
CASES = [
    Case(BERLIN, 'FORMAT JSONEachRow {"a":1729992600}', "('2024-10-27 02:30:00+01:00')"),
    Case(BERLIN, "VALUES ('2024-03-31 02:30:00')", "('2024-03-31 01:30:00')"),
    Case("DateTime", "VALUES (1546300800), (7)", "('2019-01-01 00:00:00'), ('1970-01-01 00:00:07')"),
    Case("DateTime", "FORMAT CSV 1546300800", "('2019-01-01 00:00:00')"),
    Case("DateTime64(3)", "FORMAT CSV 1546300800123", "('2019-01-01 00:00:00.123')"),
    Case("Tuple()", 'FORMAT JSONEachRow {"a":[]}', "(())"),
    Case("Date", "VALUES (19000)", "('2022-01-08')"),
    Case("String", "VALUES (1.50), (1e2), (0x10), (1e21)", "('1.5'), ('100'), ('16'), ('1e21')"),
    Case("String", r"VALUES ('a\eb\Nc')", r"('a\x1bbc')"),
    Case("Array(String)", r"VALUES (['a\Nb\q'])", r"(['ab\\q'])"),
    Case("String", 'FORMAT CSV\n a b\t\n " c , "" " \nd "e" \n', """('a b'), (' c , " '), ('d "e"')"""),
    Case("Float64", "(*) VALUES (.5) (-.5)", "(0.5), (-0.5)"),
    Case("UInt8", 'FORMAT JSONEachRow {"a":1} {"a":2},{"a":3};', "(1), (2), (3)"),
    Case("Int32", COPY, "(2), (-2)", "Float64", "(2.7), (-2.7)"),
    Case("Int32", "SELECT toInt32(a) AS a FROM s", "(2), (-1)", "Float64", "(2.7), (-1.5)"),
    Case("Int64", "SELECT CAST(a AS Int64) AS a FROM s", "(2), (0)", "Decimal(9, 2)", "(2.70), (-0.5)"),
    Case("Int64", "SELECT toInt64(a) AS a FROM s", "(9007199254740993)", "String", "('9007199254740993')"),
    Case(TOKYO, COPY, "('2024-01-02 08:00:00')", "DateTime", "('2024-01-01 23:00:00')"),
    Case(TOKYO, COPY, "('2024-01-01 00:00:00')", "Date", "('2024-01-01')"),
    Case("DateTime", "SELECT toStartOfDay(a) AS a FROM s", "(1704034800)", TOKYO, "('2024-01-01 05:00:00')"),
    Case("DateTime", "SELECT b AS a FROM (SELECT a AS b FROM s)", "(1704034800)", TOKYO, "(1704034800)"),
    Case("DateTime", COPY, "(1704034800)", "DateTime64(9, 'Asia/Tokyo')", "('2024-01-01 00:00:00.999999999')"),
    Case("DateTime64(1)", COPY, "('2024-01-01 00:00:00.9')", "DateTime64(3)", "('2024-01-01 00:00:00.987')"),
    Case("Date", COPY, "('2024-01-01')", TOKYO, "('2024-01-01 05:00:00')"),
    Case("String", COPY, "('2024-01-01 05:00:00')", TOKYO, "('2024-01-01 05:00:00')"),
    *(
        Case(data_type, "SELECT * FROM s", values, data_type, values)
        for data_type, values in {
            BERLIN: HALF_PAST_TWO_TWICE,
            f"Array(Nullable({TOKYO}))": "(['2024-01-01 05:00:00', NULL]), ([])",
            "DateTime64(9, 'Asia/Tokyo')": "('2024-01-01 00:00:00.123456789')",
            "Array(String)": r"(['\xff', 'é'])",
            "Map(String, Tuple(String, UInt8))": r"({'\xfe': ('\xff', 1)}), ({})",
            "Map(String, UInt8)": r"({'\xfe': 1, '\xfe': 2})",
            "Array(Tuple())": "([(), ()]), ([])",
            "UInt128": f"({2**128 - 1})",
            "Int128": f"({-(2**127)}), ({2**127 - 1})",
            "Array(UInt128)": f"([{2**128 - 1}])",
            "LowCardinality(Nullable(Time))": "('01:02:03'), (NULL)",
        }.items()
    ),
]


def name_of(case: Case) -> str:
    return f"{case.source_type}: {case.statement} into {case.type}"


class Tables:
    """Those of a case, as a client sees them."""

    def __init__(self, case: Case) -> None:
        self._case = case

    def execute(self, command: DescribeTable) -> list[dict[str, str]]:
        data_type = self._case.type if command.table == "t" else self._case.source_type
        return [{"name": "a", "type": data_type, "default_expression": ""}]

    def scan(self, *_: object, **__: object) -> pa.Table:
        return self.block(f"s VALUES {self._case.source}")

    def block(self, insert: str) -> pa.Table:
        (statement,) = parse_statements(f"INSERT INTO {insert}")
        schema = schema_of(self, statement.database, statement.table)
        (block,) = inserted_blocks(statement, schema, OneServer(self), io.BytesIO(), Cancellation())
        return block


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES, ids=name_of)
def test_an_insert_stores_what_it_means(case: Case) -> None:
    tables = Tables(case)
    assert tables.block(f"t {case.statement}") == tables.block(f"t VALUES {case.means}")


@pytest.mark.slow
@pytest.mark.parametrize("case", [case for case in CASES if case.statement.startswith("SELECT")], ids=name_of)
def test_so_does_a_view(case: Case) -> None:
    source, target = (
        TableSchema.from_definitions([ColumnDefinition("a", each)]) for each in (case.source_type, case.type)
    )
    tables = Tables(case)
    for rows in (0, None):  # over none it is tried when it is created
        selected = ViewEngine().select(case.statement, ("default", "s"), tables.scan()[:rows], source, target)
        assert conform(selected, target) == tables.block(f"t VALUES {case.means}")[:rows]


def test_a_computed_time_of_day_that_occurs_twice_keeps_its_instant() -> None:
    tables = Tables(Case(BERLIN, "", "", BERLIN, HALF_PAST_TWO_TWICE))
    assert tables.block("t SELECT max(a) FROM s") == tables.block("t VALUES (1729992600)")


@pytest.mark.parametrize("source", ["Int64", "Float64", "Nullable(Decimal(9, 2))"])
def test_a_selected_number_that_would_wrap_is_refused(source: str) -> None:
    with pytest.raises(ValueIsOutOfRangeOfDataType, match="Row 2: 300"):
        Tables(Case("UInt8", "", "", source, "(1), (300)")).block(f"t {COPY}")


@pytest.fixture(scope="module")
def engine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    session = pytest.importorskip("chdb.session").Session(str(tmp_path_factory.mktemp("engine")))
    session.query("SET allow_suspicious_low_cardinality_types = 1, session_timezone = 'UTC'")
    yield session
    session.close()


@pytest.mark.chdb
@pytest.mark.parametrize("case", CASES, ids=name_of)
def test_so_does_clickhouse(engine: Any, case: Case) -> None:
    def stored(table: str, data_type: str, rows: str) -> bytes:
        engine.query(f"CREATE OR REPLACE TABLE {table} (a {data_type}) ENGINE = Memory")
        engine.query(f"INSERT INTO {table} {rows}")
        return bytes(engine.query(f"SELECT * FROM {table}", "RowBinary").bytes())

    assert stored("s", case.source_type, f"VALUES {case.source}")
    assert stored("t", case.type, case.statement) == stored("t", case.type, f"VALUES {case.means}")
