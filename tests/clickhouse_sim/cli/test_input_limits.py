"""Oversized, deeply nested and non-finite input gets a short error and uses bounded memory."""

import io
import json
import subprocess
import sys
from dataclasses import fields

import click
import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from clickhouse_sim.formats import lines
from clickhouse_sim.sql.session.query_settings import INSERT_SETTINGS, insert_options
from clickhouse_sim.sql.statements.parse import parse_statements
from replica.api.commands import InsertOptions
from replica.api.errors import BadArguments, CannotParseInputAssertionFailed, CannotParseText, ClickHouseError
from replica.definition.metadata.settings import SETTINGS, MergeTreeSettings, ServerSettings
from replica.definition.metadata.table_structure import TableStructure
from scripts.cli_reference import commands
from tests.support.paths import ROOT

TABLE = "CREATE TABLE t (a Int64, b {}) ENGINE = MergeTree ORDER BY {}"
EXPRESSIONS = {
    "parentheses": lambda depth: "(" * depth + "a" + ")" * depth,
    "brackets": lambda depth: "[" * depth + "a" + "]" * depth,
    "calls": lambda depth: "toDate(" * depth + "a" + ")" * depth,
    "tuples": lambda depth: "tuple(" * depth + "a" + ")" * depth,
    "sums": lambda depth: "a" + "+a" * depth * 5,
    "signs": lambda depth: "- " * depth * 5 + "a",
}

# Runs several commands in one process that may grow by 250 MB, which is less than one oversized line.
CAPPED = """
import json, resource, sys
import psutil
from click.testing import CliRunner
from clickhouse_sim.cli.actions import block_id, broker, dedupe, sql
from clickhouse_sim.cli.main import main

warm_up, *cases = json.load(sys.stdin)
assert CliRunner().invoke(main, warm_up).exit_code == 0
cap = psutil.Process().memory_info().data + 250_000_000
resource.setrlimit(resource.RLIMIT_DATA, (cap, cap))
resource.setrlimit(resource.RLIMIT_CPU, (60, 60))
results = [CliRunner().invoke(main, case, catch_exceptions=False) for case in cases]
print(json.dumps([(result.exit_code, result.stderr) for result in results]))
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="RLIMIT_DATA covers mmap only on Linux")
def test_oversized_input_is_rejected_under_a_memory_cap(tmp_path):
    def file(name, text, size=None):
        with (tmp_path / name).open("w") as target:
            target.write(text)
            target.truncate(size)
        return str(tmp_path / name)

    read = ["block-id", "--ddl", file("t.sql", TABLE.format("Array(Int8)", "a"))]
    sql = ["sql", "--dir", str(tmp_path)]
    good = file("good.csv", "a\n1\n")
    huge = file("huge.jsonl", '{"a":1}\n{"b":"', 300_000_000)
    nested = "[" * 50_000 + "]" * 50_000
    deep = file("deep.jsonl", f'{{"b":{"[" * 10**6}{"]" * 10**6}}}')  # Python 3.14 uses the whole stack
    too_long, too_deep = "Line 2 is longer than the limit of 64 MiB", "nested too deeply"
    cases = [
        ([*read, huge], too_long),
        (["dedupe", huge], too_long),
        ([*sql, "-f", huge], too_long),
        (["block-id", good, "--ddl", huge], too_long),
        ([*read, file("row.csv", "a\n", 300_000_000)], "Row 1: longer than 4,194,304 bytes"),
        ([*read, file("header.csv", "a", 300_000_000)], "the file is not text"),
        ([*read, file("name.csv", "x" * 200_000 + "\n")], "none of the columns"),
        ([*read, file("value.csv", f"b\n{nested}\n")], "cannot be parsed as an Array(Int8)"),
        ([*read, file("key.jsonl", json.dumps({"x" * 100_000: 1}))], "none of the columns"),
        ([*read, deep], too_deep),
        (["dedupe", deep], too_deep),
    ]
    script = json.dumps([[*read, good], *(arguments for arguments, _ in cases)])
    done = subprocess.run([sys.executable, "-c", CAPPED], input=script, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    for (_, expected), (code, message) in zip(cases, json.loads(done.stdout), strict=True):
        assert expected in message
        assert code == 1
        assert len(message) < 500


@pytest.mark.parametrize("ending", [b"", b"\n"])
def test_a_line_may_be_exactly_as_long_as_the_limit(ending, monkeypatch):
    monkeypatch.setattr(lines, "MAX_LINE_LENGTH", 4)
    assert list(lines.bounded_lines(io.BytesIO(b"1234\n1234" + ending))) == [b"1234\n", b"1234" + ending]
    with pytest.raises(CannotParseText, match="Line 2 is longer"):
        list(lines.bounded_lines(io.BytesIO(b"1234\n12345" + ending)))


def test_dedupe_limits_each_line_and_not_the_stream(monkeypatch):
    monkeypatch.setattr("clickhouse_sim.cli.actions.dedupe.MAX_LINE_LENGTH", 100_000)
    good = "".join(f'{{"id":"{name}"}}'.ljust(100_000) + "\n" for name in "abc")
    result = CliRunner().invoke(main, ["dedupe", "-"], input=good + "{}".ljust(100_001) + "\n")
    assert (result.exit_code, result.stdout) == (1, good)
    assert "Line 4 is longer" in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize("depth", [1100, 5000])
@pytest.mark.parametrize("kind", EXPRESSIONS)
@pytest.mark.parametrize("place", ["SELECT {}", TABLE.format("Int64 DEFAULT {}", "a"), TABLE.format("Int8", "{}")])
def test_deep_expressions_are_rejected(place, kind, depth):
    with pytest.raises(ClickHouseError, match="nested too deeply") as caught:
        TableStructure.from_definition(*parse_statements(place.format(EXPRESSIONS[kind](depth))))
    assert len(caught.value.message) < 500


def test_width_does_not_count_as_depth():
    rows = ", ".join(["(1, [2])"] * 200)
    casts = ", ".join(["CAST(a AS Decimal(9, 2))"] * 20)
    assert len(parse_statements(f"INSERT INTO t VALUES {rows}; SELECT {casts} FROM t")) == 2


@pytest.mark.parametrize("text", ["nan", "NaN", "inf", "-inf", "1e999"])
def test_every_numeric_option_rejects_non_finite_values(text):
    options = [
        option
        for _, command in commands(main, ())
        for option in command.params
        if option.type.name.startswith(("float", "integer", "seconds"))
    ]
    assert {"session_timeout", "watch"} <= {option.name for option in options}
    for option in options:
        with pytest.raises(click.BadParameter):
            option.type.convert(text, option, None)


@pytest.mark.parametrize("text", ["nan", "inf", "1e999", "9" * 400])
def test_every_numeric_setting_rejects_non_finite_values(text):
    for parse, settings in (
        (insert_options, [each for each in fields(InsertOptions) if each.name in INSERT_SETTINGS]),
        (ServerSettings.from_text, fields(ServerSettings)),
        (MergeTreeSettings.from_text, SETTINGS.values()),
    ):
        for setting in settings:
            if isinstance(setting.default, int | float):
                # The engine reads the sizes that may have a suffix, and gives them ClickHouse's error.
                with pytest.raises((BadArguments, CannotParseInputAssertionFailed), match=setting.name):
                    parse({setting.name: text})


@pytest.mark.slow
def test_a_replica_refuses_a_deep_statement_and_keeps_serving(served_cluster):
    deep_type = TABLE.format("Array(" * 5000 + "Int8" + ")" * 5000, "a")
    for sql in (deep_type, *(f"SELECT {expression(5000)}" for expression in EXPRESSIONS.values())):
        refused = served_cluster.chsim("sql", sql)
        assert refused.exit_code == 1
        assert "nested too deeply" in refused.stderr
    assert served_cluster.records("sql", "SELECT 1 AS n") == [{"n": 1}]
