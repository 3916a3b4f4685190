"""A changed query returns only what ClickHouse may return for the original one."""

import pyarrow as pa
import pytest

from clickhouse_sim.faults.results import cut_short, has_limit, may_break, with_ties_ordered
from clickhouse_sim.sql.query.sources.sources import GivenSource
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.statements.parse import parse_script
from clickhouse_sim.sql.text.references import TableName
from replica.api.commands import ColumnDefinition
from replica.schema import TableSchema

SCHEMA = TableSchema.from_definitions([ColumnDefinition("id", "Int64"), ColumnDefinition("day", "Int64")])
TABLES = GivenSource({TableName("default", "t"): (pa.table({"id": [1, 2, 3, 4], "day": [1, 1, 2, 2]}), SCHEMA)})
VIEWS = {
    TableName("default", "by_day"): "SELECT * FROM t ORDER BY day",
    TableName("default", "v"): "SELECT * FROM by_day",
}


def parsed(sql):
    (statement,) = parse_script(sql, Context())
    return statement


def first_column(statement):
    return [row[0] for row in statement.steps[0].result(TABLES).answer().rows]


@pytest.mark.parametrize(
    ("sql", "expected"),
    [
        ("SELECT id FROM t", [4, 3, 2, 1]),
        ("SELECT * FROM t ORDER BY day", [2, 1, 4, 3]),
        ("SELECT id FROM t ORDER BY day LIMIT 1 BY day", [2, 4]),
        ("SELECT DISTINCT day FROM t", [2, 1]),
        ("SELECT sum(id) FROM (SELECT id FROM t LIMIT 1)", [4]),
        ("SELECT row_number() OVER (ORDER BY day) FROM t ORDER BY id", [2, 1, 4, 3]),
        ("SELECT id FROM t QUALIFY ROW_NUMBER() OVER (PARTITION BY day) = 1 ORDER BY id LIMIT 9", [2, 4]),
        (
            "SELECT 10 * rank() OVER w + row_number() OVER w FROM t WINDOW w AS (ORDER BY day) ORDER BY id",
            [12, 11, 34, 33],
        ),
        ("SELECT sum(id) OVER (ORDER BY day ROWS UNBOUNDED PRECEDING) FROM t ORDER BY id", [3, 2, 10, 7]),
        ("SELECT sum(id) OVER (ORDER BY day) FROM t ORDER BY id", [3, 3, 10, 10]),
        ("SELECT id FROM (SELECT * FROM t ORDER BY day) LIMIT 3", [2, 1, 4]),
        ("SELECT id FROM (SELECT id FROM t ORDER BY id UNION ALL SELECT 9 WHERE 0) LIMIT 2", [4, 3]),
        ("SELECT toUInt8(id) AS n FROM (SELECT id FROM t ORDER BY id) GROUP BY n LIMIT 2", [4, 3]),
        ("WITH t AS (SELECT id FROM default.t) SELECT id FROM t LIMIT 2", [4, 3]),
        ("SELECT id FROM t ORDER BY id UNION ALL SELECT 9 WHERE 0", [4, 3, 2, 1]),
        ("SELECT v.id FROM v WHERE id > 0", [2, 1, 4, 3]),
        ("SELECT id, sum(id) OVER (PARTITION BY day) FROM (SELECT * FROM t ORDER BY id)", [4, 3, 2, 1]),
        ("SELECT day FROM (SELECT *, row_number() OVER (PARTITION BY day) AS n FROM t) WHERE n = 1", [2, 1]),
        ("SELECT default.v.*, default.v.day + 1 FROM default.v", [2, 1, 4, 3]),
        ("SELECT v.id, x.day FROM v AS x", [2, 1, 4, 3]),
        ("SELECT v.id FROM v AS x JOIN v ON v.id = x.id + 1 ORDER BY 1", [2, 3, 4]),
        ("SELECT count() FROM t", [4]),
        ("SELECT sum(id) FROM t GROUP BY ALL", [10]),
        ("SELECT sum(id) FROM t GROUP BY day ORDER BY 1", [3, 7]),
        ("SELECT id FROM t ORDER BY ALL LIMIT 2", [1, 2]),
        ("SELECT day FROM t ORDER BY day LIMIT 1 WITH TIES", [1, 1]),
        ("SELECT id FROM (SELECT id FROM t ORDER BY id) LIMIT 2", [1, 2]),
        ("WITH a AS (SELECT id FROM t ORDER BY id), b AS (SELECT * FROM a) SELECT id FROM b", [1, 2, 3, 4]),
        ("SELECT number FROM system.numbers LIMIT 2", [0, 1]),
    ],
)
def test_only_an_open_order_is_reversed(sql, expected):
    assert first_column(with_ties_ordered(parsed(sql), VIEWS, is_reversed=True)) == expected


@pytest.mark.parametrize(("rows", "expected"), [(0, []), (1, [2])])
def test_a_short_result_is_a_prefix(rows, expected):
    assert first_column(cut_short(parsed("SELECT id FROM t ORDER BY id LIMIT 1, 2"), rows)) == expected


@pytest.mark.parametrize(
    ("rest", "expected"),
    [
        ("WHERE ' LIMIT ' != ''", (False, False)),
        ("ORDER BY day OFFSET 1 ROW FETCH FIRST 2 ROWS ONLY", (True, False)),
        ("SETTINGS limit = 2", (True, False)),
        ("SETTINGS timeout_overflow_mode = 'break'", (False, False)),
        ("SETTINGS timeout_overflow_mode = 'break', max_execution_time = 0.5", (False, True)),
    ],
)
@pytest.mark.parametrize("head", ["", "INSERT INTO u"])
def test_the_queries_with_an_open_result_are_recognized(head, rest, expected):
    statement = parsed(f"{head} SELECT id FROM t {rest}")
    assert (has_limit(statement, {}), may_break(statement)) == expected
