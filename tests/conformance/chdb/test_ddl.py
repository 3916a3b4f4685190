"""Each statement of the scripts in tests/data/ddl gives the same output or error as on ClickHouse's own tables."""

from pathlib import Path

import pytest

from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.connection import engine_error
from tests.support.sql_session import SqlSession

pytestmark = [pytest.mark.chdb, pytest.mark.slow]

SCRIPTS = sorted((Path(__file__).parents[2] / "data" / "ddl").glob("*.sql"))
ADDED_BY_CHDB = r", auto_statistics_types = \'\', default_compression_codec = \'LZ4\'"


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: path.stem)
async def test_a_script_behaves_as_in_clickhouse(cluster, script):
    sql = SqlSession((await cluster.start("r1")).server)
    statements = ["CREATE DATABASE d COMMENT 'test'", "USE d", *script.read_text().split(";\n")[:-1]]
    differences = []
    with pytest.importorskip("chdb.session").Session() as reference:
        for statement in (*statements, "USE default", "DROP DATABASE d SYNC"):
            try:
                expected = reference.query(statement, "TSV").bytes().decode().replace(ADDED_BY_CHDB, "")
            except RuntimeError as error:
                expected = engine_error(str(error)).name
            try:
                found, message = await sql(statement), ""
            except ClickHouseError as error:
                found, message = error.name, error.message
            if found != expected:
                differences.append(f"{statement}\n  ClickHouse: {expected}\n  chsim:      {found} {message}")
    assert not differences, "\n".join(differences)
