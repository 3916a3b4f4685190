"""A statement that the engine cannot write as JSON is classified by the type of its node."""

import pytest

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.verify.statements.description import Refusal, describe
from replica.definition.sql_engine.syntax import NoJsonForm, parse


@pytest.mark.parametrize(
    "sql", ["DESCRIBE t", "EXISTS t", "SHOW CREATE TABLE t", "SHOW USERS", "CHECK GRANT SELECT ON t"]
)
def test_a_read_needs_no_tree(sql):
    with pytest.raises(NoJsonForm):
        parse(sql)
    assert describe(sql, Context()).kind is Kind.READ


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("GRANT SELECT ON t TO u", "cannot undo"),
        ("CREATE USER ShowTables", "cannot undo"),
        ("DESCRIBE t t t", "cannot be classified"),
    ],
)
def test_any_other_statement_without_a_tree_is_refused(sql, reason):
    with pytest.raises(Refusal, match=reason):
        describe(sql, Context())
