"""Splitting text into statements and inline data, and substituting query parameters."""

import pytest

from clickhouse_sim.sql.statements.parse import parse_statements
from clickhouse_sim.sql.text.script import split_script, substitute
from replica.api.errors import SqlSyntaxError, UnknownQueryParameter


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("\ufeffSELECT 1;;\r\n-- it's; a comment\r\nSELECT 2 # another'\n", [("SELECT 1", None), ("SELECT 2", None)]),
        ("/* a /* nested; */ ' */ SELECT ';', `;`, $x$';$x$", [("SELECT ';', `;`, $x$';$x$", None)]),
        ("SELECT $a; SELECT $b", [("SELECT $a", None), ("SELECT $b", None)]),
        ("INSERT INTO t VALUES(';'); SELECT 1", [("INSERT INTO t VALUES", "(';')"), ("SELECT 1", None)]),
        ("INSERT INTO t FORMAT Values (1); USE d", [("INSERT INTO t FORMAT Values", "(1)"), ("USE d", None)]),
        ("INSERT INTO t FORMAT CSV\n1,'a\n2,;b\n", [("INSERT INTO t FORMAT CSV", "1,'a\n2,;b\n")]),
        ("INSERT INTO t (a) format CSV\n\n1", [("INSERT INTO t (a) format CSV", "\n1")]),
        ("INSERT INTO t -- FORMAT TSV\nFORMAT CSV 1", [("INSERT INTO t -- FORMAT TSV\nFORMAT CSV", "1")]),
        ("INSERT INTO t FORMAT CSV;\n", [("INSERT INTO t FORMAT CSV", None)]),
        (
            'INSERT INTO t FORMAT NDJSON {"a":";"}; USE d',
            [("INSERT INTO t FORMAT NDJSON", '{"a":";"}'), ("USE d", None)],
        ),
        ("INSERT INTO d.format (values) VALUES (1)", [("INSERT INTO d.format (values) VALUES", "(1)")]),
        ("INSERT INTO TABLE values VALUES (1)", [("INSERT INTO TABLE values VALUES", "(1)")]),
        ("INSERT INTO t SELECT format x FROM values(1)", [("INSERT INTO t SELECT format x FROM values(1)", None)]),
        ("SELECT 1 FORMAT CSV; USE d", [("SELECT 1 FORMAT CSV", None), ("USE d", None)]),
    ],
)
def test_split(text, expected):
    assert [(each.sql, each.data) for each in split_script(text)] == expected


@pytest.mark.parametrize("opening", ["'", "`", '"', "/*"])
def test_an_unclosed_quote_or_comment_is_located(opening):
    with pytest.raises(SqlSyntaxError, match="line 2, column 8, and never closed"):
        split_script(f"SELECT 1;\nSELECT {opening}a; SELECT 2")


def test_first_words():
    text = "INSERT INTO t VALUES (1); INSERT INTO u (a) FORMAT CSV\n'x; y\n"
    assert [each.beginning for each in split_script(text)] == [
        "INSERT INTO t VALUES (1)",
        "INSERT INTO u (a) FORMAT CSV",
    ]


def test_parameter_values_stay_values():
    values = {"a": "x' OR 1 --{a:String}", "t": "t`; DROP"}
    assert substitute("SELECT '{a:String}',{a:String}FROM {t:Identifier}", values) == (
        "SELECT '{a:String}', 'x\\' OR 1 --{a:String}' FROM `t\\`; DROP`"
    )
    with pytest.raises(UnknownQueryParameter, match="param_b"):
        substitute("SELECT {b:UInt8}", values)


def test_set_and_use_apply_to_later_statements():
    *_, insert = parse_statements(
        "USE d; SET insert_quorum = 2, param_n = 7, async_insert = 1; SET async_insert = DEFAULT;"
        "INSERT INTO t SETTINGS insert_quorum_timeout = {n:UInt8} VALUES (1)"
    )
    options = insert.options
    assert insert.database == "d"
    assert (options.insert_quorum, options.insert_quorum_timeout, options.async_insert) == ("2", 7, False)
