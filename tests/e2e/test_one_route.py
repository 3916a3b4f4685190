"""The replica runs the statements of the command line, so its limits, permissions, logs and faults apply to them."""

import io
import signal
import subprocess
from contextlib import closing, redirect_stdout
from itertools import count

import pytest

from clickhouse_sim.cli.actions.shell import ShellSession
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from replica.api.errors import UnknownTable
from tests.support.chsim import Chsim
from tests.support.http_cluster import wait_until

pytestmark = pytest.mark.slow

_NUMBERS = count()
LOGGED = "SELECT type, written_rows, exception_code FROM system.query_log WHERE query LIKE 'INSERT INTO%{}%'"


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("route") / "cluster"
    try:
        Chsim(folder).records("up", "--replicas", "2", "--setting", "sql_engine_max_seconds=2")
        yield folder
    finally:
        Chsim(folder).run("down")


@pytest.fixture
def chsim(folder):
    return Chsim(folder)


@pytest.fixture
def table(chsim):
    name = f"t{next(_NUMBERS)}x"
    created = chsim.sql(f"CREATE TABLE {name} (k UInt8) ENGINE = ReplicatedMergeTree ORDER BY k")
    assert [row["replica"] for row in created] == ["r1", "r2"]
    return name


@pytest.fixture
def rows(tmp_path):
    (tmp_path / "rows.csv").write_text("k\n1\n2\n")
    return str(tmp_path / "rows.csv")


def stored(chsim, table):
    return [row["k"] for row in chsim.sql(f"SELECT k FROM {table} ORDER BY k")]


@pytest.mark.parametrize("script", ["SELECT 1; SELECT sleep(3)", "INSERT INTO {} SELECT sleep(3)"])
def test_the_time_limit_of_the_server_applies(chsim, table, script):
    done = chsim.run("sql", script.format(table))
    assert done.returncode == 1
    assert "TIMEOUT_EXCEEDED" in done.stderr


def test_a_read_only_profile_refuses_a_file(tmp_path, rows):
    chsim, config = Chsim(tmp_path / "cluster"), tmp_path / "config.xml"
    cluster = "<remote_servers><main><shard><replica><host>r1</host></replica></shard></main></remote_servers>"

    def start(readonly):
        profile = f"<profiles><default><readonly>{readonly}</readonly></default></profiles>"
        config.write_text(f"<clickhouse>{cluster}{profile}</clickhouse>")
        chsim.records("up", "--config", str(config))

    try:
        start(readonly=0)
        chsim.sql("CREATE TABLE t (k UInt8) ORDER BY k")
        chsim.run("down")
        start(readonly=1)
        for arguments in (["t", rows], ["--create", "t", rows], ["--create", "u", rows]):
            done = chsim.run("insert", *arguments)
            assert (done.returncode, done.stdout) == (1, "")
            assert "READONLY" in done.stderr
        assert (stored(chsim, "t"), chsim.sql("SHOW TABLES")) == ([], [{"name": "t"}])
    finally:
        chsim.run("down")


def test_a_file_is_one_statement_in_the_query_log(chsim, table, rows, tmp_path):
    chsim.records("insert", table, rows, "--block-rows", "1")
    (tmp_path / "bad.csv").write_text("k\n3\n256\n")
    assert "Row 2 (block 1)" in chsim.run("insert", table, str(tmp_path / "bad.csv"), "--block-rows", "1").stderr
    *_, finish, _, failure = (tuple(row.values()) for row in chsim.sql(LOGGED.format(table)))
    assert (finish, failure[:2]) == (("QueryFinish", 2, 0), ("ExceptionWhileProcessing", 1))
    assert stored(chsim, table) == [1, 2, 3]


def test_a_fault_can_name_a_statement_of_a_script(chsim, table):
    chsim.records("fault", "timeout-exceeded", "--replica", "r1", "--statement", "TRUNCATE")
    done = chsim.run("sql", f"INSERT INTO {table} VALUES (1); TRUNCATE {table}; INSERT INTO {table} VALUES (2)")
    assert "Statement 2 of 3 failed" in done.stderr
    assert "TIMEOUT_EXCEEDED" in done.stderr
    assert stored(chsim, table) == [1]


@pytest.mark.parametrize("is_file", [False, True])
def test_a_late_request_is_unknown_and_then_stored(chsim, table, rows, is_file):
    chsim.records("fault", "late-request", "--replica", "r1", "--table", table, "--delay", "1")
    done = chsim.run(*(["insert", table, rows] if is_file else ["sql", f"INSERT INTO {table} VALUES (1), (2)"]))
    assert '"status": "unknown"' in done.stdout
    assert "may or may not have been stored" in done.stderr
    wait_until(lambda: stored(chsim, table) == [1, 2])


@pytest.mark.parametrize("fault", ["lost-response", "proxy-504-after", "timeout-exceeded-after"])
@pytest.mark.parametrize("lines", ["1", "1 2", "1 bad"])
def test_a_lost_response_to_a_block_of_a_file_is_unknown(chsim, table, tmp_path, fault, lines):
    (tmp_path / "rows.csv").write_text("\n".join(["k", *lines.split()]))
    chsim.records("fault", fault, "--replica", "r1", "--table", table)
    done = chsim.run("insert", table, str(tmp_path / "rows.csv"), "--block-rows", "1")
    assert "Block 0 may or may not have been stored" in done.stderr
    assert "bad" not in done.stderr.rpartition("Error:")[2].replace(str(tmp_path), "")
    assert stored(chsim, table) == [1]


def test_an_insert_whose_output_is_closed_says_what_it_has_stored(chsim, table, rows):
    with chsim.begin(
        "insert", table, rows, "--block-rows", "1", stdout=subprocess.PIPE, stderr=subprocess.PIPE
    ) as client:
        client.stdout.close()
        assert b"Before that: 1 row in 1 block" in client.stderr.read()
    assert stored(chsim, table) == [1]


def test_a_table_that_was_dropped_without_sync_is_no_error(chsim, table):
    chsim.sql(f"DROP TABLE {table}")
    assert {"table": table} in chsim.sql("SELECT table FROM system.dropped_tables")
    checked = chsim.run("check")
    assert "table-definition-missing" not in checked.stdout
    assert "table-dropped" in checked.stdout


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_input_that_breaks_off_is_not_taken_for_its_end(chsim, table, number):
    client = chsim.begin("sql", f"INSERT INTO {table} FORMAT CSV", stdin=subprocess.PIPE)
    with client:
        client.stdin.write(b"1\n2")
        client.stdin.flush()
        wait_until(lambda: chsim.sql(LOGGED.format(table)))
        client.send_signal(number)
        client.wait(60)
    wait_until(lambda: len(chsim.sql(LOGGED.format(table))) == 2)
    assert stored(chsim, table) == []


def test_nothing_runs_after_an_interrupted_statement(chsim, table):
    chsim.records("sql", f"SYSTEM STOP FETCHES {table}", "--replica", "r2")
    chsim.sql(f"INSERT INTO {table} VALUES (1)")
    waiting = "SELECT 1 FROM system.processes WHERE query LIKE 'SYSTEM SYNC%'"
    with chsim.begin("sql", f"SYSTEM SYNC REPLICA {table}; TRUNCATE {table}", "--replica", "r2") as client:
        wait_until(lambda: chsim.records("sql", waiting, "--replica", "r2"))
        client.send_signal(signal.SIGINT)
        assert client.wait(60) == 130
    chsim.records("sql", f"SYSTEM START FETCHES {table}", "--replica", "r2")
    wait_until(lambda: not chsim.records("sql", waiting, "--replica", "r2"))
    assert chsim.records("sql", "SELECT 1 FROM system.query_log WHERE query LIKE 'TRUNC%'", "--replica", "r2") == []
    assert stored(chsim, table) == [1]


@pytest.mark.parametrize("restarts", [False, True])
def test_the_shell_keeps_its_settings_when_its_replica_stops(chsim, folder, capsys, restarts):
    def run(sql):
        with redirect_stdout(io.TextIOWrapper(output := io.BytesIO())) as stdout:
            session.run(sql, Renderer("tsv"))
            stdout.flush()
            return output.getvalue().decode().split()[-1:]

    with closing(ShellSession(Cluster(ClusterFolder(folder)), None)) as session:
        run("SET max_threads = 7; USE system; CREATE TEMPORARY TABLE kept AS SELECT 5")
        assert run("SELECT * FROM kept") == ["5"]
        chsim.records("stop", "r1")
        try:
            if restarts:
                chsim.records("start", "r1")
            state = run("SELECT concat(hostName(), currentDatabase(), toString(getSetting('max_threads')))")
            assert state == [f"{'r1' if restarts else 'r2'}system7"]
            assert "temporary tables are lost" in capsys.readouterr().err
            with pytest.raises(UnknownTable):
                run("SELECT * FROM kept")
        finally:
            chsim.run("start", "r1")
