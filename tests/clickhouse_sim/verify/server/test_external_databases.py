"""ClickHouse 24.8 to 25.8 cannot list the detached tables of a database such as PostgreSQL."""

import pytest

from clickhouse_sim.verify.backends.server.connection import Server
from clickhouse_sim.verify.backends.server.ownership.admission import clean_up
from clickhouse_sim.verify.backends.server.ownership.ledger import Ledger
from clickhouse_sim.verify.options import Options
from replica.api.errors import NotImplementedInModel
from replica.definition.sql_engine.syntax import parse, string_of, walk
from tests.clickhouse_sim.verify.server.support import started

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def old_release(monkeypatch):
    """As there, only a condition that names other databases avoids the error."""
    query = Server.query

    def query_of_old_release(server, sql, **parameters):
        if "system.detached_tables" in sql and "scratch" not in map(string_of, walk(parse(sql))):
            raise NotImplementedInModel("Cannot get detached tables for DatabasePostgreSQL")
        return query(server, sql, **parameters)

    monkeypatch.setattr(Server, "query", query_of_old_release)


def test_a_verification_removes_its_databases(current):
    with started(current.urls[:1], database="scratch") as run:
        run.proxy.query("INSERT INTO events VALUES (1, 'a')")
        assert run.finish().tables.contents["scratch.events"].rows.total() == 1
        run.reset()


def test_verify_clean_removes_those_of_a_killed_one(current):
    (server := current.servers[0]).log_in()
    ledger = Ledger(server, "scratch")
    ledger.lock()
    ledger.open("another-host 1 1.00")
    ledger.create_database("scratch")
    steps = list(clean_up(Options((), against=(server.url,), database="scratch")))
    assert [step.split()[-2] for step in steps] == ["`scratch`", "`_chsim_verify_scratch`"]
