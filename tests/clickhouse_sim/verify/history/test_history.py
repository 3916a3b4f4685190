"""A statement is recognized in another run although its literals and generated names differ."""

from types import SimpleNamespace

import pytest

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.verify.history import statements
from clickhouse_sim.verify.history.statements import History

FIRST = ["DROP TABLE tmp_0c2e9f11", "DROP TABLE load_202601010000", "DELETE FROM t WHERE id IN (1, 2) AND s = 'a'"]
SECOND = ["DROP TABLE tmp_abcdefab", "DROP TABLE load_202601010000", "DELETE FROM t WHERE id IN (1, 2) AND s = 'a'"]
LATER = [
    "DROP TABLE tmp_fedcbafe",
    "DROP TABLE load_202601010001",
    "/* 7 */ DELETE FROM t WHERE id IN (3) AND s = 'b'",
]


def history(texts, vocabulary=None):
    made = History(vocabulary)
    for text in texts:
        made.add("r1", text)
    return made


def test_shapes_are_equal_between_runs_and_differ_between_statements():
    first = history(FIRST)
    first.keep_common_words(history(SECOND))
    shapes = [each.shape for each in first.statements]
    assert [each.shape for each in history(LATER, first.vocabulary).statements] == shapes
    assert len(set(shapes)) == 3


@pytest.mark.parametrize("sql", ["SELECT 1 SETTINGS password = 'hunter2hunter2'", "-- hunter2hunter2\nSELECT 1"])
def test_the_text_has_no_password_and_no_comment(sql):
    text = history([sql]).statements[0].text
    assert (text.startswith("SELECT 1"), "hunter2" in text) == (True, False)


@pytest.mark.parametrize(
    ("kind", "ended", "seconds"),
    [(Kind.INSERT, None, 0.75), (Kind.INSERT, 49.8, 0.75), (Kind.INSERT, 49.7, 0), (Kind.READ, 49.8, 0)],
)
def test_only_a_write_in_this_second_needs_the_next_one(monkeypatch, kind, ended, seconds):
    monkeypatch.setattr(statements, "time", SimpleNamespace(time=lambda: 1000.25, monotonic=lambda: 50))
    run = history(FIRST[:1])
    run.statements[0].kind, run.statements[0].ended = kind, ended
    assert run.rest_of_second() == seconds


def test_a_retry_with_another_comment_is_recognized():
    sql = "DELETE FROM t\nWHERE s = '-- /* a */'"
    first, retry = history([f"/* trace /* 1 */ */ {sql}", f"{sql} -- trace 2"]).statements
    assert (first.sql, retry.repeats(first)) == (sql, True)
