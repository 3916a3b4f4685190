"""Names in a SELECT: an alias goes before a column of that name, in every clause.

What is expected was compared with ClickHouse 18.16 wherever its rule is the same; where the newer analyzer differs
(names with their table, circles of two columns), with its source and its tests of aliases.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from random import Random
from typing import Any

import pyarrow as pa
import pytest

from clickhouse_sim.sql.select import parse_select, scanned
from replica.api.commands import ColumnDefinition
from replica.api.errors import ClickHouseError
from replica.schema import TableSchema

SCHEMA = TableSchema.from_definitions(
    (ColumnDefinition("k", "UInt64"), ColumnDefinition("v", "String"), ColumnDefinition("w", "Int64"))
)
ROWS = pa.table({"k": [1, 2, 3, 4], "v": [b"a", b"b", b"a", b"b"], "w": [10, 20, 30, 40]}, SCHEMA.arrow_schema)

Rows = list[tuple[Any, ...]]

ANSWERS: list[tuple[str, Rows]] = [
    # WHERE
    ("SELECT k + 1 AS k FROM t WHERE k > 2 ORDER BY k", [(3,), (4,), (5,)]),
    ("SELECT t.k + 1 AS k FROM t WHERE k > 2 ORDER BY k", [(3,), (4,), (5,)]),
    ("SELECT k + 1 AS k FROM t WHERE t.k > 2 ORDER BY k", [(4,), (5,)]),
    ("SELECT k + 1 AS k FROM t AS x WHERE x.k > 2 ORDER BY k", [(4,), (5,)]),
    ("SELECT upper(v) AS v FROM t WHERE v = 'a'", []),
    ("SELECT upper(v) AS v FROM t WHERE v = 'A'", [("A",), ("A",)]),
    ("SELECT if(k > 2, 0, k) AS k FROM t WHERE k > 0 ORDER BY k", [(1,), (2,)]),
    ("SELECT 1 AS k FROM t WHERE k = 2", []),
    ("SELECT k AS k FROM t WHERE k > 3", [(4,)]),
    ("SELECT k, q FROM t WHERE (k + 1 AS q) > 3 ORDER BY q", [(3, 4), (4, 5)]),
    ("SELECT k BETWEEN 2 AND 3 AS k, v FROM t WHERE k ORDER BY v", [(1, "a"), (1, "b")]),
    ("SELECT k > 2 AS big, big + 1 AS n FROM t WHERE big OR t.k = 1 ORDER BY n", [(0, 1), (1, 2), (1, 2)]),
    ("SELECT (SELECT max(k) FROM t) AS m, m + 1 AS n, k FROM t WHERE k = m", [(4, 5, 4)]),
    # other columns
    ("SELECT k + 1 AS k, k * 10 AS m FROM t ORDER BY m", [(2, 20), (3, 30), (4, 40), (5, 50)]),
    ("SELECT k * 10 AS m, k + 1 AS k FROM t WHERE m > 40", [(50, 5)]),
    ("SELECT k, k + 1 AS k FROM t WHERE t.k = 1", [(2, 2)]),
    ("SELECT b + 1 AS c, a + 1 AS b, k AS a FROM t WHERE c > 5", [(6, 5, 4)]),
    ("SELECT (k + 1 AS q) * 2 AS r, q FROM t WHERE q > 4", [(10, 5)]),
    ("SELECT (k AS x) + 1 AS a, (w AS x) + 1 AS b FROM t WHERE t.k = 1", [(2, 11)]),
    ("SELECT count() AS k, k + 1 AS n FROM t", [(4, 5)]),
    ("SELECT sum(k) AS s, s + 1 AS u, v FROM t GROUP BY v ORDER BY v", [(4, 5, "a"), (6, 7, "b")]),
    # GROUP BY, HAVING, ORDER BY, DISTINCT
    ("SELECT k % 2 AS k, count() AS n FROM t GROUP BY k ORDER BY k", [(0, 2), (1, 2)]),
    ("SELECT k % 2 AS k, sum(w) AS w FROM t GROUP BY k HAVING w > 40", [(0, 60)]),
    ("SELECT upper(v) AS v, count() AS n FROM t GROUP BY v HAVING v = 'A'", [("A", 2)]),
    ("SELECT sum(k) AS k, v FROM t GROUP BY v HAVING k > 4", [(6, "b")]),
    ("SELECT sum(k) AS s, 1 AS one FROM t GROUP BY one", [(10, 1)]),
    ("SELECT count() AS n, k > 2 AS big FROM t GROUP BY big ORDER BY big DESC", [(2, 1), (2, 0)]),
    ("SELECT -w AS w FROM t ORDER BY w LIMIT 1", [(-40,)]),
    ("SELECT -w AS w, k FROM t ORDER BY w * 1 LIMIT 1", [(-40, 4)]),
    ("SELECT -w AS w FROM t ORDER BY t.w LIMIT 1", [(-10,)]),
    ("SELECT DISTINCT k % 2 AS k FROM t ORDER BY k", [(0,), (1,)]),
    # subqueries have aliases of their own, joins the same
    ("SELECT k + 1 AS k FROM (SELECT k * 2 AS k FROM t WHERE k > 2) WHERE k > 5 ORDER BY k", [(7,), (9,)]),
    ("SELECT k IN (SELECT k + 1 AS k FROM t WHERE k > 3) AS y FROM t ORDER BY t.k", [(0,), (0,), (0,), (1,)]),
    ("SELECT k + 1 AS k FROM t WHERE t.k > 3 UNION ALL SELECT k FROM t WHERE k > 3", [(5,), (4,)]),
    ("SELECT a.k + 1 AS k, b.w AS w FROM t AS a JOIN t AS b ON a.k = b.k WHERE k > 4", [(5, 40)]),
    # WITH
    ("WITH 5 AS x SELECT k + x AS k FROM t WHERE k > 8", [(9,)]),
    ("WITH sum(k) AS s SELECT s, v FROM t GROUP BY v ORDER BY v", [(4, "a"), (6, "b")]),
    ("WITH x AS (SELECT k + 1 AS k FROM t WHERE k > 4) SELECT k FROM x", [(5,)]),
    # stars are of columns
    ("SELECT * EXCEPT k, k + 1 AS k FROM t WHERE k > 4", [("b", 40, 5)]),
    # but REPLACE makes aliases, of what comes after it
    ("SELECT * REPLACE (k + 1 AS k) FROM t WHERE k > 3 ORDER BY k", [(4, "a", 30), (5, "b", 40)]),
    ("SELECT * REPLACE (k + 1 AS k), k FROM t WHERE t.k = 1", [(2, "a", 10, 2)]),
    ("SELECT k + 0 AS z, * REPLACE (k + 100 AS k) FROM t WHERE t.k = 1", [(1, 101, "a", 10)]),
    ("SELECT * REPLACE (w + 9 AS k, k + 5 AS w), k + w AS s FROM t WHERE t.k = 1", [(19, "a", 6, 25)]),
    ("SELECT * REPLACE (k + 9 AS k), k + w AS w, w + k AS k FROM t WHERE t.k = 1", [(21, "a", 10, 31, 21)]),
    (
        "WITH 7 AS k SELECT k + 0 AS x, * REPLACE (k + 9 AS k), k + 0 AS y FROM t WHERE v = 'a'",
        [(7, 16, "a", 10, 16), (7, 16, "a", 30, 16)],
    ),
    ("SELECT t.* REPLACE (k + 9 AS k), k + 0 AS z FROM t WHERE t.k = 1", [(10, "a", 10, 10)]),
    # circles: a name that is being resolved is the column; the first meaning that is found stays
    ("SELECT w AS k, k AS w FROM t WHERE t.k = 1", [(1, 10)]),
    ("SELECT k + 1 AS w, w + 1 AS k FROM t WHERE t.k = 1", [(12, 3)]),
    ("WITH k + 1 AS x SELECT x AS k FROM t WHERE t.k = 1", [(2,)]),
    ("SELECT w AS k, k AS w, k + w AS s FROM t WHERE t.k = 1", [(1, 10, 11)]),
    ("SELECT k + w AS s, w AS k, k AS w FROM t WHERE t.k = 1", [(2, 1, 1)]),
    ("SELECT w + 1 AS k, k + 1 AS v, v AS w FROM t WHERE t.k = 1", [(3, 4, 2)]),
    ("SELECT w AS k, k AS w FROM t WHERE k > 20 ORDER BY w", [(3, 30), (4, 40)]),
    ("SELECT k AS w, w AS k FROM t WHERE w > 20", []),
    ("SELECT k AS w, 100 - w AS k FROM t ORDER BY w LIMIT 1", [(90, 99)]),
]

REFUSED = [
    ("SELECT a + 1 AS b, b + 1 AS a FROM t", "UNKNOWN_IDENTIFIER"),
    ("SELECT a + 1 AS a FROM t", "UNKNOWN_IDENTIFIER"),
    ("SELECT k + 1 AS a, k + 2 AS a FROM t", "MULTIPLE_EXPRESSIONS_FOR_ALIAS"),
    ("SELECT (k AS x) + 1 AS a, (w AS x) + 1 AS b, x FROM t", "MULTIPLE_EXPRESSIONS_FOR_ALIAS"),
    ("SELECT sum(k) AS k FROM t WHERE k > 2", "ILLEGAL_AGGREGATION"),
    ("SELECT sum(k) AS k, max(k) AS m FROM t", "ILLEGAL_AGGREGATION"),
    ("SELECT k % 2 AS g, sum(k) AS k FROM t GROUP BY g", "ILLEGAL_AGGREGATION"),
    ("SELECT k % 2 AS k, count() AS n FROM t GROUP BY k % 2", "NOT_AN_AGGREGATE"),
]


@pytest.mark.parametrize(("text", "rows"), ANSWERS)
def test_an_alias_is_what_it_stands_for_in_every_clause(text: str, rows: Rows) -> None:
    assert _asked(text) == rows


@pytest.mark.parametrize(("text", "error"), REFUSED)
def test_what_aliases_make_senseless_is_refused_by_name(text: str, error: str) -> None:
    with pytest.raises(ClickHouseError) as refused:
        _asked(text)
    assert refused.value.name == error


def test_columns_have_the_names_that_were_written() -> None:
    text = "SELECT k + 1 AS k, k, k * 2, v, k > 1 FROM t"
    assert _answer(text).columns == ("k", "k", "multiply(k, 2)", "v", "greater(k, 1)")


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    session = pytest.importorskip("chdb.session").Session(str(tmp_path_factory.mktemp("engine")))
    session.query("CREATE DATABASE d ENGINE = Atomic")
    session.query("USE d")
    session.query("CREATE TABLE t (k UInt64, v String, w Int64) ENGINE = MergeTree ORDER BY k")
    session.query("INSERT INTO t VALUES (1, 'a', 10), (2, 'b', 20), (3, 'a', 30), (4, 'b', 40)")
    yield session
    session.close()


@pytest.mark.chdb
@pytest.mark.parametrize(("text", "rows"), ANSWERS)
def test_clickhouse_gives_the_same_rows(real: Any, text: str, rows: Rows) -> None:
    assert _really(real, text) == rows


@pytest.mark.chdb
@pytest.mark.parametrize(("text", "error"), REFUSED)
def test_clickhouse_refuses_by_the_same_name(real: Any, text: str, error: str) -> None:
    assert _really(real, text) == error


_FOUND_WITHOUT_COLUMNS = ("MULTIPLE_EXPRESSIONS_FOR_ALIAS", "ILLEGAL_AGGREGATION")


@pytest.mark.chdb
@pytest.mark.parametrize("seed", range(200))
def test_clickhouse_and_the_model_agree_about_random_selects(real: Any, seed: int) -> None:
    text = _random_select(Random(seed))
    ours, theirs = _asked_or_refused(text), _really(real, text)
    if ours in _FOUND_WITHOUT_COLUMNS and theirs == "UNKNOWN_IDENTIFIER":
        return  # two things are wrong with it; ClickHouse tells the other one
    if theirs == "AMBIGUOUS_COLUMN_NAME":
        return  # two columns of one name that differ: not refused here, see docs/differences.md
    assert (text, ours) == (text, theirs)


def _random_select(random: Random) -> str:
    """Few names, so that aliases meet columns, each other and themselves."""

    def name() -> str:
        return random.choice(("k", "k", "k", "w", "w", "w", "a", "t.k", "t.w"))

    def expression() -> str:
        form = random.choice(
            ("{0}", "{0}", "{0} + 1", "{0} * 2", "{0} + {1}", "if({0} > 2, {1}, 1)", "{0} % 3", "{2}")
        )
        return form.format(name(), name(), f"({name()} + 1 AS q) + {name()}")

    aliases = ["k", "w", "a", "b", "c", "d"]
    random.shuffle(aliases)

    def alias() -> str:
        return random.choice(("k", "w")) if random.random() < 0.05 and len(aliases) == 6 else aliases.pop()

    def column() -> str:
        return f"{expression()} AS {alias()}" if random.random() < 0.8 else name()

    def maybe(probability: float, clause: str) -> str:
        return clause if random.random() < probability else ""

    columns = [column() for _ in range(random.randint(1, 3))]
    where = maybe(0.3, f" WHERE {expression()} > {random.choice((1, 2, 20))}")
    constants = maybe(0.15, f"WITH {expression()} AS {alias()} ")
    if random.random() < 0.3:
        columns.append(f"{random.choice(('sum', 'max'))}({name()}){maybe(0.7, f' AS {alias()}')}")
        having = maybe(0.3, f" HAVING {name()} > 2")
        group = f" GROUP BY {', '.join(name() for _ in range(random.randint(1, 2)))}"
        return f"{constants}SELECT {', '.join(columns)} FROM t{where}{group}{having} ORDER BY ALL"
    star = maybe(0.1, "* REPLACE (k + w AS k), ") if "AS k" not in f"{columns}{where}{constants}" else ""
    distinct = maybe(0.1, "DISTINCT ")
    order = " ORDER BY ALL" if distinct else f" ORDER BY {expression()}{maybe(0.3, ' DESC')}, t.k"
    return f"{constants}SELECT {distinct}{star}{', '.join(columns)} FROM t{where}{order}{maybe(0.3, ' LIMIT 2')}"


def _asked_or_refused(text: str) -> Rows | str:
    try:
        return _asked(text)
    except ClickHouseError as refused:
        return refused.name


def _really(real: Any, text: str) -> Rows | str:
    """The rows, or the name of the error."""
    settings = "output_format_json_quote_64bit_integers = 0"
    try:
        lines = str(real.query(f"{text} SETTINGS {settings}", "JSONCompactEachRow")).splitlines()
    except RuntimeError as refused:
        return re.findall(r"\(([A-Z_]+)\)", str(refused))[-1]
    return [tuple(json.loads(line)) for line in lines]


def _asked(text: str) -> Rows:
    return list(_answer(text).rows)


def _answer(text: str) -> Any:
    query = parse_select(text)
    return query.run({table: scanned(ROWS, SCHEMA) for table in query.tables})
