"""A write to an owned table must not reach other data through views, replicas or what is detached."""

from contextlib import suppress
from unittest.mock import Mock

import pytest

from clickhouse_sim.verify.options.errors import BadOptions
from replica.api.errors import AccessDenied, ClickHouseError
from tests.clickhouse_sim.verify.backends.proxy.support import PLAIN, started, with_on_cluster

pytestmark = pytest.mark.slow

TABLE = "(id UInt64, name String) ENGINE = MergeTree ORDER BY id"
FILLED = "ENGINE = Log AS SELECT toUInt64(1) AS id, '' AS name"
REPLICATED = "(id UInt64, name String) ENGINE = ReplicatedMergeTree('/shared', '{}') ORDER BY id"
BUFFER = "CREATE TABLE buffer AS events ENGINE = Buffer(own, events, 1, 99, 99, 99, 99, 9999, 9999);"


def add_foreign_view(server, source):
    server.query("CREATE DATABASE prod")
    server.query(f"CREATE TABLE prod.report {TABLE}")
    server.query(f"CREATE MATERIALIZED VIEW prod.view TO prod.report AS SELECT id, name FROM {source}")


def assert_refused(run, statements, reason):
    for sql in statements:
        with pytest.raises(AccessDenied, match=f"chsim verify refused.*{reason}"):
            run.proxy.query(sql)


def test_a_view_that_outlived_its_source_gets_no_rows(servers):
    servers.sql("CREATE DATABASE own")
    servers.sql(f"CREATE TABLE own.events {TABLE}")
    add_foreign_view(servers.servers[0], "own.events")
    servers.sql("DROP DATABASE own")
    with started(servers.urls[:1], "", "own") as run:
        assert_refused(run, [f"CREATE TABLE events {FILLED}"], "prod.view")
        run.proxy.query(f"CREATE TABLE other {FILLED}")
        run.proxy.query("RENAME TABLE other TO events")
        assert_refused(run, ["INSERT INTO events VALUES (9, '')"] * 2, "prod.view")
    assert servers.sql("SELECT id FROM prod.report") == []


def test_rows_are_followed_through_owned_views_and_other_servers(servers):
    schema = f"""{PLAIN}
        CREATE TABLE source AS events;
        CREATE MATERIALIZED VIEW copy TO own.events AS SELECT id, name FROM own.source;
        CREATE TABLE spread AS events ENGINE = Distributed(default, own, source)"""
    with started(servers.urls, schema, "own") as run:
        add_foreign_view(servers.servers[1], "own.events")
        assert_refused(run, ["INSERT INTO spread VALUES (9, '')"], "prod.view on r2")
        run.proxy.query("INSERT INTO source VALUES (9, '')")  # r1 has no such view
    assert servers.servers[1].column("SELECT id FROM prod.report") == []


def test_a_view_does_not_fill_a_table_that_replaced_its_target(servers):
    schema = f"{PLAIN} CREATE TABLE t AS events; CREATE MATERIALIZED VIEW v TO prod.t AS SELECT * FROM prod.events"
    with started(servers.urls[:1], schema, "prod") as run:
        servers.sql("DROP TABLE prod.t")
        servers.sql("CREATE TABLE prod.t (id UInt64, name String) ENGINE = Memory")
        assert_refused(run, ["INSERT INTO events VALUES (9, '')"], "passes its rows to prod.t")
    assert servers.sql("SELECT id FROM prod.t") == []


def test_verify_does_not_flush_a_buffer_into_a_foreign_view(real):
    with started(real.urls[:1], PLAIN + BUFFER, "own") as run:
        run.proxy.query("INSERT INTO buffer VALUES (9, '')")
        add_foreign_view(real.servers[0], "own.events")
        assert "prod.view" in run.finish().problem
    assert real.sql("SELECT id FROM prod.report") == []


def test_no_change_reaches_a_replica_that_joined_later(servers):
    schema = f"{PLAIN} CREATE TABLE shared {REPLICATED.format('mine')}"
    changes = [
        "INSERT INTO shared VALUES (9, '')",
        "TRUNCATE TABLE shared",
        "ALTER TABLE shared DROP PARTITION tuple()",
        "ALTER TABLE shared DELETE WHERE 1",
        "ALTER TABLE shared DROP COLUMN name",
        "ALTER TABLE events MOVE PARTITION tuple() TO TABLE shared",
        "OPTIMIZE TABLE shared FINAL DEDUPLICATE",
        "EXCHANGE TABLES events AND shared",
        "KILL MUTATION WHERE database = 'own'",
        f"CREATE TABLE third {REPLICATED.format('third')} AS SELECT 9 AS id, '' AS name",
    ]
    with started(servers.urls[:1], schema, "own") as run:
        other = servers.servers[1]
        other.query("CREATE DATABASE prod")
        other.query(f"CREATE TABLE prod.t {REPLICATED.format('theirs')}")
        other.query("INSERT INTO prod.t VALUES (1, 'a'), (1, 'a')")
        assert_refused(run, changes, "the replica theirs")
        with pytest.raises(BadOptions, match="another table uses the ZooKeeper path"):
            run.reset()
    other.query("SYSTEM SYNC REPLICA prod.t")
    assert other.query("SELECT * FROM prod.t") == b"1\ta\n1\ta\n"


def test_a_replica_is_owned_before_verify_has_seen_its_table(current, monkeypatch):
    """Another connection of the program is still creating it."""
    with started(current.urls, "", "own") as run:
        for name, path in {"fixed": "/shared", "unique": "/tables/{uuid}"}.items():
            definition = REPLICATED.format("{replica}").replace("/shared", path)
            create = f"CREATE TABLE IF NOT EXISTS {name} ON CLUSTER default {definition}"
            with monkeypatch.context() as patch:
                patch.setattr(run.backend._ledgers[1], "confirm", Mock())
                run.proxy.query(create)
            run.proxy.query(f"INSERT INTO {name} VALUES (1, 'a')")
            run.proxy.query(create)


def test_a_view_can_join_a_copy_of_a_foreign_table(servers):
    servers.sql("CREATE DATABASE prod")
    servers.sql(f"CREATE TABLE prod.t {FILLED}")
    view = "CREATE MATERIALIZED VIEW v ENGINE = Log AS SELECT id FROM own.events ANY LEFT JOIN {} USING id"
    with started(servers.urls[:1], PLAIN, "own") as run:
        assert_refused(run, [view.format("prod.t")], r"reads prod\.t.*copy that table")
        run.proxy.query("CREATE TABLE copied ENGINE = Log AS SELECT * FROM prod.t")
        run.proxy.query(view.format("own.copied"))


def test_a_detached_table_is_not_overwritten(servers):
    servers.sql("CREATE DATABASE prod")
    servers.sql(f"CREATE TABLE prod.t {FILLED}")
    servers.sql("DETACH TABLE prod.t")
    with started(servers.urls[:1]) as run:
        for sql in ("CREATE TABLE prod.t (id UInt64) ENGINE = Log", "RENAME TABLE events TO prod.t"):
            with pytest.raises(ClickHouseError, match=r"detached table prod\.t|already exists"):
                run.proxy.query(sql)
        with suppress(AccessDenied):
            run.proxy.query("CREATE TABLE IF NOT EXISTS prod.t (id UInt64) ENGINE = Log")
    servers.sql("ATTACH TABLE prod.t")
    assert servers.sql("SELECT id FROM prod.t") == ["1"]


def test_a_detached_database_stays_detached(real):
    real.sql("CREATE DATABASE prod")
    real.sql(f"CREATE TABLE prod.t {FILLED}")
    real.sql("DETACH DATABASE prod")
    with pytest.raises(BadOptions, match="detached database prod"), started(real.urls[:1], PLAIN, "prod"):
        pass
    with started(real.urls[:1]) as run:
        assert_refused(run, ["CREATE DATABASE IF NOT EXISTS prod"], "detached database prod")
    assert real.sql("SHOW DATABASES") == ["default", "system"]
    real.sql("ATTACH DATABASE prod")
    assert real.sql("SELECT id FROM prod.t") == ["1"]


@with_on_cluster
def test_a_schema_may_create_the_database_of_the_option(servers):
    with started(servers.urls, f"CREATE DATABASE own ON CLUSTER default; USE own; {PLAIN}", "own") as run:
        for _ in range(2):
            run.proxy.query("INSERT INTO events VALUES (1, 'a')")
            assert run.finish().tables.contents["own.events"].rows.total() == 1
            run.reset()
