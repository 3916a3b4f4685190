"""Reading formatted statements as tokens."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from clickhouse_sim.inspector.model.copies import Copy, Definition
from clickhouse_sim.inspector.model.definitions import normalized, properties
from clickhouse_sim.inspector.model.table import own_setting
from clickhouse_sim.inspector.sources.snapshot import ServerReport
from clickhouse_sim.inspector.syntax import terms

COLUMNS = "(`k` UInt64 SETTINGS (window = 1), `e` Enum8(' ENGINE = Log SETTINGS window = 2' = 1))"
QUERY = (
    f"CREATE TABLE db.`a (b` UUID '1' {COLUMNS} ENGINE = ReplicatedSummingMergeTree('/t/{{shard}}', 'r', (k, e)) "
    "PARTITION BY TTL ORDER BY f(g(h([k, 1]))) SETTINGS size = '7', my_window = 3 COMMENT 'window = 4'"
)


def test_the_pieces_of_a_definition():
    assert Copy(ServerReport("r1"), {"create_table_query": QUERY}).definition == Definition(
        columns=f" {COLUMNS}",
        engine="SummingMergeTree",
        path="'/t/{shard}'",
        arguments="(k, e)",
        keys=" PARTITION BY TTL ORDER BY f(g(h([k, 1])))",
        settings=" SETTINGS size = '7', my_window = 3",
    )


@pytest.mark.parametrize(("name", "expected"), [("window", None), ("my_window", 3), ("size", 7)])
def test_only_the_settings_clause_has_settings(name, expected):
    assert own_setting({"create_table_query": QUERY}, name) == expected


@given(st.integers(0, len(QUERY)), st.integers(0, len(QUERY)), st.text("()[]'`\\, .", max_size=3))
def test_damaged_text_is_read_and_nothing_of_it_is_lost(end, start, inserted):
    text = QUERY[:end] + inserted + QUERY[start:]
    assert all(isinstance(normalized(value), tuple) for value in properties(text).values())
    if "/*" not in text and "//" not in text:
        assert "".join(term.text for term in terms(text)).replace(" ", "") == text.replace(" ", "")
