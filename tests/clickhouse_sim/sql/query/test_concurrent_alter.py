"""A SELECT gives the result of one state of a table, wherever another client's statements fall among its requests."""

from itertools import count

import pytest

from clickhouse_sim.simulation.scenarios.sql import wait
from replica.server.engines.reads import Reads
from tests.support.sql_session import SqlSession

MERGE_TREE = "ReplicatedMergeTree('/t', '{replica}') ORDER BY k"
DROP, ADD = "ALTER TABLE t DROP COLUMN extra", "ALTER TABLE t ADD COLUMN extra UInt8"


class Interrupted(SqlSession):
    """Another client runs a statement before each of this one's requests, from the request with `number` on."""

    def __init__(self, server, number, statements):
        super().__init__(server)
        self._other, self._skipped, self.statements = SqlSession(server), number, list(statements)

    def execute(self, command):
        self._interrupt()
        return super().execute(command)

    def scan(self, request):
        self._interrupt()
        return super().scan(request)

    def _interrupt(self):
        self._skipped -= 1
        if self._skipped < 0 and self.statements:
            for statement in self.statements.pop(0).split("; "):
                wait(self._other(statement))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("engine", "statements", "results"),
    [
        (MERGE_TREE, [DROP, ADD, DROP], {"1\n"}),
        ("MergeTree ORDER BY k", [DROP], {"1\n"}),
        ("Memory", [DROP, ADD], {"1\n"}),
        (MERGE_TREE, ["ALTER TABLE t RENAME COLUMN extra TO other"], {"1\n"}),
        # Read with the old type, the new value would be 2.
        (
            MERGE_TREE,
            ["CREATE OR REPLACE TABLE t ENGINE = MergeTree ORDER BY k AS SELECT toFloat32(2) AS k, 0 AS extra"],
            {"1\n", "2.5\n"},
        ),
    ],
)
async def test_a_select_is_not_disturbed(cluster, engine, statements, results):
    server = (await cluster.start("r1")).server
    for number in count(1):
        await SqlSession(server)("DROP TABLE IF EXISTS t SYNC")
        await SqlSession(server)(f"CREATE TABLE t (k UInt8, extra UInt8) ENGINE = {engine}")
        await SqlSession(server)("INSERT INTO t VALUES (1, 0)")
        reader = Interrupted(server, number, statements)
        assert await reader("SELECT k + (toTypeName(k) = 'Float32') / 2 FROM t") in results
        if reader.statements == statements:
            break
    assert number > 1


async def test_a_view_joins_a_table_that_loses_another_column(cluster, monkeypatch):
    sql = SqlSession((await cluster.start("r1")).server)
    await cluster.sql(f"CREATE TABLE t (k UInt8, extra UInt8) ENGINE = {MERGE_TREE}")
    await sql("INSERT INTO t VALUES (1, 0)")
    await sql("CREATE TABLE source (k UInt8) ENGINE = Null")
    await sql("CREATE MATERIALIZED VIEW v ENGINE = Memory AS SELECT k FROM source WHERE k IN (SELECT k FROM t)")
    scan, statements = Reads.scan, [DROP]

    async def interrupted(*arguments, **options):
        if statements:
            await sql(statements.pop())
        return await scan(*arguments, **options)

    monkeypatch.setattr(Reads, "scan", interrupted)
    await sql("INSERT INTO source VALUES (1), (2)")
    assert not statements
    assert await sql("SELECT k FROM v") == "1\n"
