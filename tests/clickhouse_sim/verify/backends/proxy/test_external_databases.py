"""ClickHouse 24.8 to 25.8 cannot list the detached tables of a database such as PostgreSQL."""

import pytest

from clickhouse_sim.verify.backends.proxy.ownership.admission import clean_up
from clickhouse_sim.verify.backends.proxy.ownership.ledger import Ledger
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.reading.connection import Server
from replica.api.errors import CannotGetCreateTableQuery, NotImplementedInModel
from replica.definition.sql_engine.syntax import parse, string_of, walk
from tests.clickhouse_sim.verify.backends.proxy.support import started


@pytest.fixture(autouse=True)
def old_release(monkeypatch):
    """As there, only a condition that names other databases avoids the error."""
    query = Server.query

    def query_of_old_release(server, sql, **parameters):
        if "system.detached_tables" in sql and "scratch" not in map(string_of, walk(parse(sql))):
            raise NotImplementedInModel("Cannot get detached tables for DatabasePostgreSQL")
        return query(server, sql, **parameters)

    monkeypatch.setattr(Server, "query", query_of_old_release)


@pytest.mark.slow
def test_a_verification_removes_its_databases(current):
    with started(current.urls[:1], database="scratch") as run:
        run.proxy.query("INSERT INTO events VALUES (1, 'a')")
        assert run.finish().tables.contents["scratch.events"].rows.total() == 1
        run.reset()


@pytest.mark.slow
def test_verify_clean_removes_those_of_a_killed_one(current):
    (server := current.servers[0]).log_in()
    ledger = Ledger(server, "scratch")
    ledger.lock()
    ledger.open("another-host 1 1.00")
    ledger.create_database("scratch")
    steps = list(clean_up(Options((), against=(server.url,), database="scratch")))
    assert [step.split()[-2] for step in steps] == ["`scratch`", "`_chsim_verify_scratch`"]


@pytest.mark.parametrize(("table", "is_kept"), [("dropped", False), ("detached", True)])
def test_a_dropped_table_that_24_8_lists_as_detached_keeps_no_database(monkeypatch, table, is_kept):
    def query(sql, **parameters):
        if sql.startswith("SHOW CREATE") and "dropped" in sql:
            raise CannotGetCreateTableQuery("Table `dropped` doesn't exist")
        return f"scratch\t{table}\n".encode()

    server = Server.at("http://127.0.0.1:1", "r1")
    server.version = (24, 8, 4)
    monkeypatch.setattr(server, "query", query)
    ledger = Ledger(server, "scratch")
    ledger.create_database("scratch")
    assert ledger.removals() == ([] if is_kept else ["DROP DATABASE IF EXISTS `scratch` SYNC"])
