"""Random ALTERs, valid or not, give the same errors, columns and rows as on the engine's own tables."""

import random

import pytest

from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.engine import connect
from tests.support.cli_cluster import CliCluster

COLUMNS = "(k UInt32, a Int32, b Int64)"
ROWS = "SELECT toString(arraySort(groupArray(formatRowNoNewline('TSKV', *) || toTypeName(tuple(*))))) FROM t"
ACTIONS = (
    "ADD COLUMN {x} {type}",
    "ADD COLUMN IF NOT EXISTS {x} {type} DEFAULT k + {n} AFTER {y}",
    "DROP COLUMN {x}",
    "RENAME COLUMN {x} TO {y}",
    "RENAME COLUMN IF EXISTS {x} TO {y}",
    "MODIFY COLUMN {x} {type}",
    "MODIFY COLUMN {x} {type} DEFAULT {n} FIRST",
    "MODIFY COLUMN {x} REMOVE DEFAULT",
    "COMMENT COLUMN {x} 'it''s {n}'",
    "ADD COLUMN {x} Int32, MODIFY ORDER BY (k, {x})",
    "MODIFY SAMPLE BY k",
    "ADD INDEX i {x} TYPE minmax",
    "DROP INDEX i",
    "ADD PROJECTION p (SELECT k, count() GROUP BY k)",
    "DROP PROJECTION p",
    "ADD CONSTRAINT even CHECK k % 2 = 0",
    "DROP CONSTRAINT even",
)


def statements(rng):
    def action():
        x, y = rng.sample("abcd", 2)
        new_type = rng.choice(["Int32", "Float64", "Nullable(Int64)"])
        return rng.choice(ACTIONS).format(x=x, y=y, type=new_type, n=rng.randrange(100))

    yield "INSERT INTO t SELECT 100, 2, 3"
    for key in range(20):
        yield "ALTER TABLE t " + ", ".join(action() for _ in range(rng.choice([1, 1, 2])))
        yield f"INSERT INTO t (k, {rng.choice('abcd')}) SELECT {key}, {rng.randrange(100)}"
        yield "OPTIMIZE TABLE t FINAL"  # otherwise background merges decide when a default is stored


def code_of(run, sql):
    try:
        run(sql)
    except ClickHouseError as error:
        return error.code
    return 0


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(4))
def test_random_alters(seed):
    engine = "MergeTree" if seed % 2 else "ReplicatedMergeTree('/t', '{replica}')"
    with CliCluster(1) as ours, connect() as theirs:
        ours.sql(f"CREATE TABLE t {COLUMNS} ENGINE = {engine} ORDER BY k")
        theirs.query(f"CREATE TEMPORARY TABLE t {COLUMNS} ENGINE = MergeTree ORDER BY k")
        for sql in statements(random.Random(seed)):
            assert code_of(ours.sql, sql) == code_of(theirs.query, sql), sql
            assert ours.sql(ROWS) == [(theirs.query(ROWS, "RawBLOB").text,)], sql
