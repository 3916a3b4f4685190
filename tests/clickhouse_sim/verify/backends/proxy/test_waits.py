"""A replica may lag only if the statement does not wait for it."""

import pytest

from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.verify.backends.proxy.waits import awaited_count
from clickhouse_sim.verify.statements.description import describe

INSERT = "INSERT INTO t SELECT 1"
LEVELS = {
    "mutations_sync": "ALTER TABLE t DELETE WHERE 1",
    "lightweight_deletes_sync": "DELETE FROM t WHERE 1",
    "alter_sync": "TRUNCATE TABLE t",
    "replication_alter_partitions_sync": "ALTER TABLE t DROP PARTITION 1",
}


def awaited_of_five(sql, setting, value):
    return awaited_count(describe(sql, Context("default", settings={setting: value})), 5)


@pytest.mark.parametrize("setting", LEVELS)
@pytest.mark.parametrize(("value", "replicas"), [("0", 0), ("00", 0), ("False", 0), ("1", 1), ("+1", 1), ("2", 5)])
def test_a_level_is_a_number(setting, value, replicas):
    assert awaited_of_five(LEVELS[setting], setting, value) == replicas


@pytest.mark.parametrize(("value", "replicas"), [("0", 0), ("False", 0), ("inf", 0), ("+2", 2), ("auto", 3)])
def test_only_auto_is_a_majority(value, replicas):
    assert awaited_of_five(INSERT, "insert_quorum", value) == replicas
