"""The model gives the same answers and reaches the same state as ClickHouse 26.11."""

from pathlib import Path

import pytest

from replica.dedup.tokens import SourceToken
from tests.conformance.clickhouse_26.generator import generated
from tests.conformance.clickhouse_26.script import Script, Statement
from tests.conformance.clickhouse_26.shrinking import shrunk
from tests.conformance.clickhouse_26.systems import Difference, Observation, started
from tests.support.clickhouse_26 import require_reference

SCRIPTS = sorted(Path(__file__).with_name("scripts").glob("*.sql"))
SAMPLE = range(12)


@pytest.fixture(scope="module")
def systems(tmp_path_factory):
    require_reference()
    with started(tmp_path_factory.mktemp("systems")) as systems:
        yield systems


@pytest.mark.slow
@pytest.mark.parametrize("path", SCRIPTS, ids=lambda path: path.stem)
def test_a_written_script(systems, path):
    difference = systems.first_difference(Script.parse(path.read_text()))
    assert difference is None, str(difference)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SAMPLE)
def test_a_generated_script(systems, seed):
    difference = systems.first_difference(generated(seed))
    assert difference is None, f"{difference}\nShrink it with: scripts/differential --first {seed} --seeds 1"


@pytest.mark.slow
def test_the_sample_detects_a_model_that_ignores_tokens(systems, monkeypatch):
    def without_token(rows, token, number, **others):
        return SourceToken(rows, "", number, **others)

    monkeypatch.setattr("replica.replication.insert.sink.SourceToken", without_token)
    assert any(systems.first_difference(generated(seed)) for seed in SAMPLE)


def test_a_printed_script_runs_the_same_statements_on_the_same_replicas():
    def steps(script):
        return script.settles, [(statement.sql, script.replicas_of(statement)) for statement in script.statements]

    for script in map(generated, range(50)):
        assert steps(Script.parse(str(script))) == steps(script)


def test_comments_do_not_change_where_a_statement_runs():
    script = Script.parse("-- orders\ncreate TABLE t; -- a; b\n\n-- why\n-- r2\nSELECT 'a;b';\nSELECT 2;\n-- the end")
    assert [(statement.sql, script.replicas_of(statement)) for statement in script.statements] == [
        ("create TABLE t", ("r1", "r2")),
        ("SELECT 'a;b'", ("r2",)),
        ("SELECT 2", ("r1",)),
    ]


def test_shrinking_keeps_only_what_the_same_difference_needs():
    def first_difference(script):
        statements = {statement.sql for statement in script.statements}
        if "0" not in statements:  # another difference, as when the CREATE is removed
            return Difference(Observation("r1: 7", "error 60", "unknown"), Observation("r1: 7", ""))
        return Difference(Observation("rows", "1"), Observation("rows", "2")) if {"7", "12"} <= statements else None

    script = Script(tuple(Statement(str(number)) for number in range(20)))
    short, difference = shrunk(script, first_difference(script), first_difference)
    assert [statement.sql for statement in short.statements] == ["0", "7", "12"]
    assert difference.real.subject == "rows"
