"""After RENAME, EXCHANGE, DROP, REPLACE or a restart, inserts reach the same tables through views as in chdb."""

import re
from itertools import count

import pytest

from replica.api.errors import ClickHouseError
from tests.support.sql_session import SqlSession

pytestmark = pytest.mark.chdb

TABLE = "TABLE {} (id UInt64) ENGINE = Memory".format
VIEW = "MATERIALIZED VIEW a.v TO a.dst AS SELECT id FROM a.src"
SCHEMA = (
    "CREATE DATABASE a",
    "CREATE DATABASE b",
    *(f"CREATE {TABLE(name)}" for name in ("a.src", "a.dst", "b.new")),
    f"CREATE {VIEW}",
    "CREATE MATERIALIZED VIEW a.own ENGINE = Memory AS SELECT id + 100 AS id FROM a.src",
    "CREATE MATERIALIZED VIEW b.w TO a.dst AS SELECT id + 1000 AS id FROM b.new",
)
RESTART = "restart"
SWAP = "RENAME TABLE a.src TO a.old, b.new TO a.src"
CHANGES = (
    *(f"RENAME TABLE a.{name} TO a.old" for name in ("src", "dst", "v", "own")),
    *(f"RENAME TABLE a.{name} TO b.old" for name in ("src", "dst", "v")),
    *(f"RENAME TABLE a.{name} TO a.old, b.new TO a.{name}" for name in ("src", "dst", "v", "own")),
    *(f"RENAME TABLE a.{name} TO a.tmp, a.tmp TO a.{name}" for name in ("src", "dst")),
    "RENAME TABLE a.src TO a.tmp, a.dst TO a.src, a.tmp TO a.dst",
    *(f"EXCHANGE TABLES a.{one} AND a.{other}" for one, other in (("src", "dst"), ("v", "own"), ("src", "own"))),
    *(f"EXCHANGE TABLES a.{name} AND b.new" for name in ("src", "dst", "v")),
    "EXCHANGE TABLES a.v AND b.w",
    *(f"DROP TABLE a.{name}; CREATE {TABLE(f'a.{name}')}" for name in ("src", "dst")),
    *(f"DROP TABLE a.{name}; RENAME TABLE b.new TO a.{name}" for name in ("src", "dst")),
    *(f"RENAME TABLE a.{name} TO a.old; CREATE {TABLE(f'a.{name}')}" for name in ("src", "dst")),
    *(f"CREATE OR REPLACE {TABLE(name)}" for name in ("a.src", "a.dst")),
    "CREATE OR REPLACE TABLE a.src ENGINE = Memory AS SELECT toUInt64(99) AS id",
    f"DROP TABLE a.dst; CREATE {TABLE('a.dst')} AS SELECT toUInt64(99) AS id",
    f"DROP TABLE a.src; CREATE {TABLE('a.src')} AS SELECT toUInt64(99) AS id",
    "DROP TABLE a.dst",
    "DROP TABLE a.dst; RENAME TABLE a.v TO a.dst",
    "RENAME TABLE a.src TO a.tmp, a.missing TO a.src",
    "DETACH TABLE a.v; RENAME TABLE a.src TO b.old, b.new TO a.src; ATTACH TABLE a.v",
)
REPAIRS = (
    "RENAME TABLE a.v TO b.v",
    "EXCHANGE TABLES a.v AND b.w",
    f"CREATE OR REPLACE {TABLE('a.src')}",
    f"DROP TABLE a.src; CREATE {TABLE('a.src')}",
    f"DROP TABLE a.v; CREATE {VIEW}",
    f"CREATE OR REPLACE {VIEW}",
    "ALTER TABLE a.v MODIFY QUERY SELECT id FROM a.src",
    "ALTER TABLE a.v MODIFY COMMENT 'changed'",
    *(f"DETACH TABLE a.{name}; ATTACH TABLE a.{name}" for name in ("src", "v")),
    "EXCHANGE TABLES a.src AND a.old",
    "RENAME TABLE a.src TO a.tmp, a.old TO a.src",
    f"DROP TABLE a.src, a.old; CREATE {TABLE('a.old')}; RENAME TABLE a.old TO a.src",
    RESTART,
)
CASES = [(each,) for each in CHANGES] + [(SWAP, each) for each in REPAIRS]
LISTED = (
    "SELECT database || '.' || name, engine FROM system.tables "
    "WHERE database IN ('a', 'b') AND name NOT LIKE '.inner%' ORDER BY ALL"
)
IGNORING = "SETTINGS ignore_materialized_views_with_dropped_target_table = 1"


class Reference:
    def __init__(self, folder):
        self._open = lambda: pytest.importorskip("chdb.session").Session(str(folder))
        self.session, self.numbers = self._open(), count()

    async def restart(self):
        self.session.close()
        self.session = self._open()

    async def run(self, statement):
        try:
            return self.session.query(statement, "TSV").bytes().decode()
        except RuntimeError as error:
            return int(re.search(r"Code: (\d+)", str(error))[1])


class Model:
    def __init__(self, cluster):
        self._cluster = cluster

    async def restart(self):
        await self._cluster.stop("r1")
        await self._cluster.start("r1")

    async def run(self, statement):
        try:
            return await SqlSession(self._cluster.server("r1"))(statement)
        except ClickHouseError as error:
            return error.code


async def transcript(server, changes, suffix):
    """Return the result of each change, of an insert into every table after it, and the final rows.

    The databases get a `suffix`, because chdb keeps the links of dropped views.
    """
    lines, ids = [], count(1)

    async def run(statement):
        result = await server.run(re.sub(r"\b([ab])\b", rf"\1_{suffix}", statement))
        lines.append((statement, result.replace(f"_{suffix}", "") if isinstance(result, str) else result))
        return lines[-1][1]

    for statement in SCHEMA:
        assert await run(statement) == ""
    for statement in "; ".join(changes).split("; "):
        await (server.restart() if statement == RESTART else run(statement))
    listed = [line.split("\t") for line in (await run(LISTED)).splitlines()]
    for name in [name for name, engine in listed if engine == "Memory"]:
        if await run(f"INSERT INTO {name} VALUES ({next(ids)})"):
            await run(f"INSERT INTO {name} {IGNORING} VALUES ({next(ids)})")
    readable = [name for name, engine in listed if engine == "Memory" or name == "a.own"]
    rows = " UNION ALL ".join(f"SELECT '{name}' AS name, id FROM {name}" for name in readable)
    assert await run(f"SELECT * FROM ({rows}) ORDER BY ALL")
    return lines


@pytest.fixture(scope="module")
def reference(tmp_path_factory):
    opened = Reference(tmp_path_factory.mktemp("engine"))
    yield opened
    opened.session.close()


@pytest.mark.parametrize("changes", CASES, ids="; ".join)
async def test_the_same_tables_are_fed(cluster, reference, changes):
    await cluster.start("r1")
    suffix = next(reference.numbers)
    assert await transcript(Model(cluster), changes, suffix) == await transcript(reference, changes, suffix)


async def test_system_tables_lists_a_view_under_the_renamed_table(cluster, reference):
    await cluster.start("r1")
    suffix = next(reference.numbers)
    listed = f"SELECT name, arraySort(dependencies_table) FROM system.tables WHERE database = 'a_{suffix}'"
    for server in (Model(cluster), reference):
        await transcript(server, [SWAP], suffix)
        rows = await server.run(f"{listed} AND notEmpty(dependencies_table) ORDER BY name")
        assert rows == "old\t['own','v']\nsrc\t['w']\n"
