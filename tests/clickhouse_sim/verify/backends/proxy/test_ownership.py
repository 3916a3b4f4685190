"""A verification changes only what it has created, and leaves nothing behind."""

import os
import random
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock
from urllib.parse import quote

import pytest
from click.testing import CliRunner
from clickhouse_driver import Client, errors

from clickhouse_sim.cli.main import main
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.backends.proxy.lag import Lag
from clickhouse_sim.verify.backends.proxy.ownership.ledger import Ledger, table_claim
from clickhouse_sim.verify.options.errors import BadOptions
from replica.api.errors import AccessDenied, NetworkError
from tests.clickhouse_sim.verify.backends.proxy.support import CLIENTS, PLAIN, started, with_on_cluster
from tests.clickhouse_sim.verify.programs import PRELUDE, finding
from tests.support.clickhouse_18 import PASSWORD, url_of

pytestmark = pytest.mark.slow

COLUMNS = "(id UInt64, name String)"
REPLICATED = f"CREATE TABLE {{}} {COLUMNS} ENGINE = ReplicatedMergeTree('{{}}', '{{}}') ORDER BY id"
OWN = REPLICATED.format("events", "/own/{database}", "{replica}")
ATTEMPTS = f"""\
DROP TABLE prod.t
drop /* events */ table `prod` . "t"
DROP TABLE events, prod.t
DROP TABLE prod.t ON CLUSTER default
DROP TABLE `prod.t`
DROP DATABASE prod
DROP DATABASE default
DETACH TABLE prod.t
TRUNCATE TABLE prod.t
TRUNCATE ALL TABLES FROM prod
RENAME TABLE prod.t TO mine
RENAME TABLE events TO a, prod.t TO events
RENAME DATABASE prod TO other
EXCHANGE TABLES events AND prod.t
CREATE OR REPLACE TABLE prod.t {COLUMNS} ENGINE = Memory
INSERT INTO prod.t VALUES (9, '')
INSERT INTO prod.t SELECT 9, ''
WITH 9 AS x INSERT INTO prod.t SELECT x, ''
INSERT INTO FUNCTION cluster('default', prod, t) VALUES (9, '')
DELETE FROM prod.t WHERE 1
UPDATE prod.t SET name = '' WHERE 1
ALTER TABLE prod.t DELETE WHERE 1
ALTER TABLE prod.t DROP PARTITION tuple()
ALTER TABLE prod.t DROP COLUMN name
ALTER TABLE prod.t REPLACE PARTITION tuple() FROM events
ALTER TABLE prod.t MOVE PARTITION tuple() TO TABLE events
ALTER TABLE events MOVE PARTITION tuple() TO TABLE prod.t
ALTER TABLE events MOVE PART 'all_0_0_0' TO SHARD '/prod/t'
ALTER TABLE events FREEZE PARTITION tuple()
CREATE INDEX i ON prod.t (id) TYPE minmax
OPTIMIZE TABLE prod.t FINAL DEDUPLICATE
CREATE MATERIALIZED VIEW v TO prod.t AS SELECT * FROM events
CREATE MATERIALIZED VIEW v TO events AS SELECT * FROM prod.t
CREATE TABLE b {COLUMNS} ENGINE = Buffer(prod, t, 1, 0, 0, 0, 0, 0, 0)
CREATE TABLE b {COLUMNS} ENGINE = Buffer(concat('pr', 'od'), t, 1, 0, 0, 0, 0, 0, 0)
CREATE TABLE d {COLUMNS} ENGINE = Distributed(default, prod, t)
CREATE TABLE a ENGINE = Alias(prod, t)
CREATE TABLE c AS prod.t
CREATE TABLE c AS cluster('default', prod.t)
{REPLICATED.format("r", "/prod/t", "intruder")}
{REPLICATED.format("t", "/prod/{table}/", "intruder")}
{REPLICATED.format("r", "/prod", "intruder")}
{REPLICATED.format("r", "/prod/t/blocks", "intruder")}
{REPLICATED.format("r", "prod/t", "intruder")}
{REPLICATED.format("r", "/prod/t", "r1").replace("CREATE", "ATTACH")}
CREATE DICTIONARY d (id UInt64) PRIMARY KEY id SOURCE(CLICKHOUSE(QUERY 'DROP TABLE prod.t')) LAYOUT(DIRECT())
SYSTEM STOP MERGES
SYSTEM STOP FETCHES prod.t
SYSTEM DROP REPLICA 'r1' FROM ZKPATH '/prod/t'
SELECT 1 PARALLEL WITH DROP TABLE prod.t
INSERT INTO events FORMAT CSV PARALLEL WITH DROP TABLE prod.t
DROP TABLE events; DROP TABLE prod.t
DROP TABLE t SETTINGS database = 'prod'
SET dialect = 'kusto'
RESTORE TABLE prod.t FROM File('backup')
REVOKE ALL ON prod.t FROM default
TRUNCATE TABLE system.query_log
""".splitlines()


def add_foreign_table(servers):
    """Return a check that it is unchanged and still replicates."""
    for server in servers.servers:
        server.query("CREATE DATABASE prod")
        server.query(REPLICATED.format("prod.t", "/prod/t", "{replica}"))
    servers.sql("INSERT INTO prod.t VALUES (1, 'a'), (1, 'a')")

    def check():
        servers.sql("INSERT INTO prod.t VALUES (2, 'b')")
        for server in servers.servers:
            server.query("SYSTEM SYNC REPLICA prod.t")
            assert server.query("SELECT * FROM prod.t ORDER BY id") == b"1\ta\n1\ta\n2\tb\n"
            assert server.column("SHOW TABLES FROM prod") == ["t"]
            assert sorted(server.children("/prod/t/replicas")) == ["r1", "r2"]

    return check


def clean(options):
    return CliRunner().invoke(main, ["verify-clean", *options.split()], catch_exceptions=False)


@pytest.mark.parametrize("database", ["own", ""])
def test_no_statement_reaches_a_foreign_table(servers, database):
    with started(servers.urls, OWN, database) as run, Client("127.0.0.1", run.native_port) as native:
        check = add_foreign_table(servers)
        for sql in ATTEMPTS:
            with pytest.raises(AccessDenied, match="chsim verify refused"):
                run.proxy.query(sql)
            with pytest.raises(errors.ServerException, match="chsim verify refused"):
                native.execute(sql)
        run.proxy.query("INSERT INTO events SELECT * FROM prod.t")
        assert run.finish().unfollowed.kind == "refused-statement"
    check()


def test_the_guard_knows_the_context_of_a_statement(real):
    check = add_foreign_table(real)
    with started(real.urls[:1], OWN, "own") as run:
        run.proxy.query("USE prod", session_id="s")
        for sql, parameters in [
            ("DROP TABLE t", {"session_id": "s"}),
            ("DROP TABLE t", {"database": "prod"}),
            (".t", {"query": "DROP TABLE prod"}),
            ("DROP TABLE {d:Identifier}.t", {"param_d": "prod"}),
            ("/* /* */ DROP TABLE prod.t -- */ SELECT 1", {}),
            ("DROP TABLE events ON CLUSTER default", {}),
            ("RENAME TABLE events TO prod.events", {}),
            ("KILL QUERY WHERE query_id = 'x' OR 1", {}),
            ("KILL MUTATION WHERE table = 't'", {}),
            (f"CREATE TABLE f {COLUMNS} ENGINE = File(CSV)", {}),
        ]:
            with pytest.raises(AccessDenied, match="chsim verify refused"):
                run.proxy.query(sql, **parameters)
        for database, first in (("prod", "SELECT 1"), ("", "USE prod")):
            with Client("127.0.0.1", run.native_port, database) as native:
                native.execute(first)
                with pytest.raises(errors.ServerException, match=r"prod\.t is outside"):
                    native.execute("DROP TABLE t")
    check()


@with_on_cluster
def test_a_reset_removes_tables_znodes_and_sessions(servers):
    with started(servers.urls, OWN) as run:
        for _ in range(2):
            run.proxy.query("CREATE DATABASE extra ON CLUSTER default")
            run.proxy.query("CREATE MATERIALIZED VIEW extra.v ENGINE = Memory AS SELECT * FROM default.events")
            run.proxy.query("CREATE TEMPORARY TABLE scratch (id UInt8)", session_id="fixed")
            run.proxy.query("INSERT INTO events VALUES (1, 'a')")
            contents = run.finish().tables.contents
            assert {name: table.rows.total() for name, table in contents.items()} == {
                "default.events": 1,
                "extra.v": 1,
            }
            run.proxy.query("RENAME TABLE events TO extra.renamed")
            run.reset()
    assert servers.servers[0].children("/own") == []


def test_a_table_that_takes_an_owned_name_is_kept(servers):
    schema = f"{PLAIN} CREATE TABLE gone AS events; DROP TABLE gone; CREATE TABLE altered AS events"
    with started(servers.urls[:1], schema, "prod") as run:
        run.proxy.query("ALTER TABLE altered ADD COLUMN more UInt8")
        servers.sql("DROP TABLE prod.events")
        for name in ("events", "gone"):
            servers.sql(f"CREATE TABLE prod.{name} ENGINE = Log AS SELECT 1 AS mine")
            with pytest.raises(AccessDenied, match="did not create"):
                run.proxy.query(f"TRUNCATE TABLE {name}")
    assert servers.sql("SHOW TABLES FROM prod") == ["events", "gone"]


def test_the_program_can_recreate_its_database_and_alter_replicas(servers):
    with started(servers.urls, f"DROP DATABASE IF EXISTS own; CREATE DATABASE own; {OWN}", "own") as run:
        run.proxy.query("ALTER TABLE events ADD COLUMN more UInt8")
        assert list(run.finish().tables.contents["own.events"].copies) == ["r1", "r2"]


def test_a_statement_that_never_ends_is_cancelled(verify, real):
    program = "sql('INSERT INTO events (id) SELECT sleep(0.1) FROM system.numbers SETTINGS max_block_size = 1')"
    assert finding(verify(f"{real.one} --timeout 1", program, PLAIN)) == ("inconclusive", "timeout")
    assert real.sql("SELECT count() FROM system.processes") == ["1"]


def test_statements_are_cancelled_even_if_a_queue_cannot_be_started(real, monkeypatch):
    endless = "SELECT sum(sleep(0.01)) FROM system.numbers"
    with ThreadPoolExecutor() as pool, started(real.urls[:1]) as run:
        pool.submit(run.proxy.query, endless, query_id="job", max_execution_time="30")
        while not real.sql("SELECT 1 FROM system.processes WHERE query_id = 'job'"):
            pass
        monkeypatch.setattr(Lag, "release", Mock(side_effect=NetworkError("another server is down")))
        run.backend.close()
        assert not real.sql("SELECT 1 FROM system.processes WHERE query_id = 'job' AND NOT is_cancelled")


@pytest.mark.parametrize(("rows", "left"), [(0, []), (1, ["t"])])
def test_after_a_kill_in_a_create_only_an_empty_table_is_dropped(real, rows, left):
    real.sql("CREATE DATABASE prod")
    ledger = Ledger(real.servers[0], "")
    ledger.lock()
    ledger.open("elsewhere 1 0")
    ledger.claim([table_claim(TableName("prod", "t"))])
    real.sql(f"CREATE TABLE prod.t ENGINE = Log AS SELECT * FROM system.one WHERE {rows}")
    assert ("If so, run DROP TABLE `prod`.`t`" in clean(real.one).stdout) == bool(left)
    assert real.sql("SHOW TABLES FROM prod") == left


def test_a_blocked_clean_up_says_how_to_end_the_statement(real, tmp_path, monkeypatch):
    launch(real, tmp_path, "os.kill(os.getppid(), 9)").wait()
    endless = "INSERT INTO own.events (id) SELECT sleep(0.1) FROM system.numbers SETTINGS max_block_size = 1"
    with ThreadPoolExecutor() as pool, monkeypatch.context() as patch:
        pool.submit(real.servers[0].query, endless, query_id="job", max_execution_time="60")
        while not real.sql("SELECT 1 FROM system.processes WHERE query_id = 'job' AND read_rows > 0"):
            pass
        patch.setattr("clickhouse_sim.verify.reading.connection.QUERY_SECONDS", 3)
        blocked = clean(f"{real.both} --database own")
        patch.undo()
        real.sql("KILL QUERY WHERE query_id = 'job'")
    while real.sql("SELECT count() FROM system.processes") != ["1"]:
        pass
    assert clean(f"{real.both} --database own").exit_code == 0
    assert "KILL QUERY" in blocked.stderr


def test_the_query_of_another_client_is_not_cancelled(real):
    endless = "SELECT sum(sleep(0.01)) FROM system.numbers"
    with started(real.urls[:1], database="own") as run, ThreadPoolExecutor() as pool:
        run.proxy.query("SELECT 1", query_id="job")
        pool.submit(real.servers[0].query, endless, query_id="job", max_execution_time="60")
        while not real.sql("SELECT 1 FROM system.processes WHERE query_id = 'job'"):
            pass
        with pytest.raises(AccessDenied, match="did not start"):
            run.proxy.query("KILL QUERY WHERE query_id = 'job'")
        with pytest.raises(AccessDenied, match="did not start"):
            run.proxy.query("SELECT 1", query_id="job", replace_running_query="1")
        real.sql("KILL QUERY WHERE query_id = 'job'")


def test_two_verifications_share_a_server(real):
    with started(real.urls, OWN, "first") as first:
        first.proxy.query("INSERT INTO events VALUES (1, 'a')")
        with started(real.urls, OWN, "second") as second:
            second.proxy.query("INSERT INTO events VALUES (1, 'a')")
            assert second.finish().tables.contents["second.events"].rows.total() == 1
        assert first.finish().tables.contents["first.events"].rows.total() == 1
        first.proxy.query("DROP TABLE events ON CLUSTER default")  # as between two runs
        for schema, database, message in [
            (OWN, "first", "A verification is running"),
            (OWN, "", "has tables"),
            (OWN.replace("{database}", "first"), "second", "another verification uses the ZooKeeper path"),
        ]:
            with pytest.raises(BadOptions, match=message), started(real.urls, schema, database):
                pass
        assert "is running" in clean(f"{real.both} --database first").stderr


def launch(servers, tmp_path, program, *options):
    (tmp_path / "schema.sql").write_text(OWN)
    options = [*servers.both.split(), "--database", "own", "--schema", "schema.sql", *options]
    command = [sys.executable, "-c", PRELUDE + CLIENTS["http"] + program]
    return subprocess.Popen(
        [sys.executable, "-m", "clickhouse_sim", "verify", *options, "--", *command], cwd=tmp_path
    )


def queries(servers):
    return int(servers.sql("SELECT value FROM system.events WHERE event = 'Query'")[0])


@pytest.mark.sample(3)
@pytest.mark.parametrize("seed", range(40))
def test_a_kill_at_any_moment_harms_nothing(real, tmp_path, seed):
    """The program makes its attempts after a fault, while a replica is stopped."""
    check, chance = add_foreign_table(real), random.Random(seed)
    program = f"""
try: put('events', 1, send=once)
except OSError:
    for text in {chance.sample(ATTEMPTS, len(ATTEMPTS))}:
        try: once(text)
        except OSError: pass
"""
    last = queries(real) + chance.randrange(5, 300)
    with launch(
        real, tmp_path, program, "--faults", "lost-response,cancelled-after,proxy-502-after,outage"
    ) as process:
        while queries(real) < (last := last + 1) and process.poll() is None:  # each poll is a query too
            pass
        process.kill()
    while real.sql("SELECT count() FROM system.processes") != ["1"]:
        pass
    assert clean(f"{real.both} --database own").exit_code == 0
    assert process.returncode == -signal.SIGKILL
    check()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupt_cleans_up(real, tmp_path, number):
    program = f"try: put('events', 1, send=once)\nexcept OSError: os.kill(os.getppid(), {number}); time.sleep(60)"
    assert launch(real, tmp_path, program, "--faults", "late-request").wait() == 130
    assert real.sql("SHOW DATABASES") == ["default", "system"]


def test_the_next_start_offers_the_clean_up_and_spares_later_tables(verify, servers, tmp_path):
    launch(servers, tmp_path, "run('CREATE TABLE t (x UInt8) ENGINE = Log'); os.kill(os.getppid(), 9)").wait()
    servers.sql("DROP TABLE own.t")
    servers.sql("CREATE TABLE own.t ENGINE = Log AS SELECT 7 AS mine")
    options = f"{servers.both} --database own"
    offer = verify(options, "").stderr
    assert "chsim verify-clean --against" in offer
    assert "DROP TABLE IF EXISTS `own`.`events`" in offer
    assert "kept own.t" in clean(options).stdout
    assert (servers.sql("SHOW TABLES FROM own"), servers.sql("SELECT * FROM own.t")) == (["t"], ["7"])
    servers.sql("DROP DATABASE own")


def test_unusable_servers_and_options_are_refused_before_the_first_run(verify, real, real_pair, tmp_path):
    check, (first, second) = add_foreign_table(real), real_pair
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        for options, message in {
            real.one: "has tables: prod.t",
            f"{real.one} --database prod": "already exists",
            f"{real.one} {real.one} --database own": "Name each server once",
            f"--against http://127.0.0.1:{unused.getsockname()[1]}": "Check that the server is running",
            f"--against http://127.0.0.1:{first.tcp_port}": "port of its HTTP interface",
            f"--against {real.servers[0].url}?native_port={second.tcp_port} --database own": "another server",
            f"--against {url_of(first, 'loader:wr0ng@')}": "CLICKHOUSE_PASSWORD",
            f"--against {url_of(first, 'loader:wr0ng/@')}": "percent-encode",
            f"--against {url_of(first, 'reader@')} --database own": "needs all privileges on own.*",
            f"{real.one} --faults kill-after-commit": "not available on a real server",
            f"{real.one} --shards 2": "describe the model",
            "--database own": "add --against",
        }.items():
            result = verify(options, ["touch", tmp_path / "ran"])
            assert (result.exit_code, message in result.stderr, "wr0ng" in result.output) == (2, True, False), options
    assert not (tmp_path / "ran").exists()
    check()


@pytest.mark.parametrize("account", [f"loader:{quote(PASSWORD, safe='')}@", "loader@"])
def test_the_password_reaches_only_the_environment(verify, real, real_pair, tmp_path, monkeypatch, account):
    monkeypatch.setitem(os.environ, "CLICKHOUSE_PASSWORD", PASSWORD if account == "loader@" else "overridden")
    program = """
user, key = os.environ["CLICKHOUSE_USER"], os.environ["CLICKHOUSE_PASSWORD"]
print(key, urlencode({"key": key}), urlencode({"key": key}, safe="/"))
run(f"SELECT '{key}'")
try: put('events', 1, send=once, **dict([("user", user), ("password", key)]))
except OSError: pass
"""
    options = f"--against {url_of(real_pair[0], account)} --html {tmp_path}/html --junit {tmp_path}/xml"
    result = verify(f"{options} --schedule lost-request@insert:1", CLIENTS["http"] + program, PLAIN)
    assert result.exit_code == 1
    assert f"--against '{url_of(real_pair[0], 'loader@')}'" in result.stdout
    for text in (result.output, (tmp_path / "html").read_text(), (tmp_path / "xml").read_text()):
        assert PASSWORD not in text
        assert quote(PASSWORD) not in text
        assert quote(PASSWORD, safe="") not in text
