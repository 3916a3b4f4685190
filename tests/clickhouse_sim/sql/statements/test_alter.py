"""ALTER TABLE: its grammar, and `chsim sql` with it."""

from __future__ import annotations

from typing import Any

import pytest

from clickhouse_sim.sql.statements.parse import parse_statements
from replica.api.commands import AlterSettings, Command, from_json, to_json
from replica.api.errors import BadArguments, ClickHouseError, NotImplementedInModel, SqlSyntaxError

STATEMENTS = [
    ("ALTER TABLE t MODIFY SETTING a = 1", AlterSettings("default", "t", {"a": "1"})),
    ("alter table db.`a t` modify setting a = 1, b = 'x';", AlterSettings("db", "a t", {"a": "1", "b": "x"})),
    ("ALTER TABLE t RESET SETTING a", AlterSettings("default", "t", reset=("a",))),
    ("ALTER TABLE t RESET SETTING a, b", AlterSettings("default", "t", reset=("a", "b"))),
]


@pytest.mark.parametrize(("text", "command"), STATEMENTS)
def test_statements(text: str, command: Command) -> None:
    assert parse_statements(text) == [command]
    assert from_json(to_json(command)) == command


@pytest.mark.parametrize(
    ("text", "error", "complaint"),
    [
        (
            "ALTER DATABASE d MODIFY SETTING a = 1",
            NotImplementedInModel,
            "ALTER DATABASE: only ALTER TABLE is supported",
        ),
        ("ALTER TABLE", SqlSyntaxError, "failed at position"),
        ("ALTER TABLE t", SqlSyntaxError, "failed at position"),
        (
            "ALTER TABLE t FREEZE",
            NotImplementedInModel,
            "ALTER TABLE … FREEZE.* is not supported",
        ),
        ("ALTER TABLE t MODIFY SETTING", SqlSyntaxError, "failed at position"),
        ("ALTER TABLE t MODIFY SETTING a = 1, RESET SETTING b", SqlSyntaxError, "failed at position"),
        ("ALTER TABLE t RESET SETTING a, a", BadArguments, "setting a is given twice"),
        ("ALTER TABLE t RESET SETTING a = 1", SqlSyntaxError, "failed at position"),
    ],
)
def test_what_cannot_be_read(text: str, error: type[ClickHouseError], complaint: str) -> None:
    with pytest.raises(error, match=complaint):
        parse_statements(text)


# --- chsim sql -----------------------------------------------------------------------------------------------

CREATE = "CREATE TABLE t (a UInt64) ENGINE = ReplicatedMergeTree('/t', '{replica}') ORDER BY a"


def settings_of(cluster: Any) -> list[dict[str, str]]:
    return [server.table("default", "t").definition.settings for server in cluster.servers.values()]


def test_settings_change_on_every_living_replica(served_cluster: Any) -> None:
    served_cluster.records("sql", CREATE)
    rows = served_cluster.records("sql", "ALTER TABLE t MODIFY SETTING old_parts_lifetime = 7")
    assert [(row["replica"], row["table"], row["error"]) for row in rows] == [("r1", "t", ""), ("r2", "t", "")]
    assert settings_of(served_cluster) == [{"index_granularity": "8192", "old_parts_lifetime": "7"}] * 2


def test_one_replica_is_named(served_cluster: Any) -> None:
    served_cluster.records("sql", CREATE)
    served_cluster.records("sql", "--replica", "r2", "ALTER TABLE t MODIFY SETTING old_parts_lifetime = 7")
    assert [each.get("old_parts_lifetime") for each in settings_of(served_cluster)] == [None, "7"]


def test_who_is_away_keeps_the_old_settings(served_cluster: Any) -> None:
    served_cluster.records("sql", CREATE)
    served_cluster.bury("r2")
    result = served_cluster.chsim("sql", "ALTER TABLE t RESET SETTING old_parts_lifetime")
    assert "was not altered on r2, which is not running." in result.stderr


def test_what_nobody_can_do_is_told_once(served_cluster: Any) -> None:
    served_cluster.records("sql", CREATE)
    result = served_cluster.chsim("sql", "ALTER TABLE t MODIFY SETTING index_granularity = 7")
    assert result.exit_code != 0
    assert "READONLY_SETTING" in result.stderr
