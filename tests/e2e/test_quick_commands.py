"""The commands that everybody runs first import little, and leave the heavy work to running processes."""

import json
import os
import signal
import subprocess
import sys

import psutil
import pytest

from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.forking import ForkLauncher
from clickhouse_sim.cluster.process_runtime import member_command
from clickhouse_sim.cluster.settings import Settings
from tests.support.chsim import Chsim
from tests.support.http_cluster import wait_until
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

HEAVY = {
    "aiohttp",
    "chdb",
    "pandas",
    "psycopg",
    "rich",
    "sqlglot",
    "replica.replication.state",
    "pyarrow.parquet",
}
HEAVY |= {"clickhouse_sim.sql.execute.dispatch", "clickhouse_sim.inspector.diagnosis.diagnosis"}
OF_DATA = {
    "numpy",
    "pyarrow.compute",
    "replica.schema",
    "replica.api.commands",
    "replica.definition.sql_engine.engine",
}
OF_ZNODES = {"asyncio", "kazoo"}
OF_STATEMENTS = OF_ZNODES | OF_DATA - {"numpy"}
UNUSED = {
    "queue": OF_DATA,
    "log": OF_DATA,
    "status": OF_DATA,
    "znodes": OF_DATA | {"pyarrow"},
    "parts": OF_DATA | {"kazoo"},
    "sql SELECT(1)": OF_STATEMENTS,
    "sql SELECT(1);SELECT(2)": OF_STATEMENTS,
    "sql INSERT/**/INTO`t`VALUES(1,'a')": OF_STATEMENTS,
    "sql CREATE/**/DATABASE`light`": OF_STATEMENTS,
    "insert t rows.csv": OF_ZNODES | {"clickhouse_sim.sql.query.planning.staging"},
}
ENDLESS = "SELECT count() FROM numbers(1000000000000) WHERE sipHash64(number) = 1"


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("quick") / "cluster"
    chsim = Chsim(folder)
    try:
        chsim.records("up", "--replicas", "2")
        chsim.sql(
            "CREATE TABLE t (id UInt64, name String) ENGINE = ReplicatedMergeTree ORDER BY id;"
            "INSERT INTO t VALUES (1, 'a\\xff'), (2, 'b'); CREATE FUNCTION twice AS x -> 2 * x"
        )
        yield folder
    finally:
        chsim.run("down")


@pytest.mark.parametrize("command", UNUSED)
def test_a_light_command_imports_no_heavy_package(folder, tmp_path, command):
    (tmp_path / "rows.csv").write_text("id,name\n1,a\n")
    code = (
        "import json, sys, psutil\n"
        "from clickhouse_sim.cli.entry import main\n"
        "try:\n    main()\n"
        "finally:\n    print(json.dumps([list(sys.modules), len(psutil.Process().children())]))"
    )
    words = [sys.executable, "-c", code, *command.split(), "--dir", str(folder)]
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, check=True)
    modules, engines = json.loads(done.stdout.splitlines()[-1])
    assert set(modules) & (HEAVY | UNUSED[command]) == set()
    assert engines == 0


def test_what_the_output_leaves_out_is_reported(folder):
    chsim = Chsim(folder)
    assert "WITH TOTALS is not supported" in chsim.run("sql", "SELECT id FROM t GROUP BY id WITH TOTALS").stderr
    done = chsim.run("sql", "SELECT number FROM numbers(1001)", "--format", "pretty")
    assert done.stdout.splitlines()[-2].strip("│ ") == "999"
    assert "the first 1,000 of 1,001 rows" in done.stderr
    chsim.records("pause", "r2")
    try:
        assert "r2 is not serving, so its parts are not listed." in chsim.run("parts").stderr
    finally:
        chsim.records("resume", "r2")


def test_an_error_of_the_engine_is_not_wrapped(folder):
    assert Chsim(folder).run("sql", "SELECT 1 FORMAT CVS").stderr == "Error: Unknown format CVS (UNKNOWN_FORMAT)\n"


@pytest.mark.parametrize("ending", ["interrupt", "kill query"])
def test_a_query_in_a_replica_can_be_stopped(folder, ending):
    chsim = Chsim(folder)

    def running():
        return chsim.sql("SELECT query_id FROM system.processes WHERE query LIKE 'SELECT count() FROM numbers%'")

    client = chsim.begin("sql", ENDLESS)
    try:
        wait_until(running)
        if ending == "interrupt":
            client.send_signal(signal.SIGINT)
        else:
            chsim.sql(f"KILL QUERY WHERE query_id = '{running()[0]['query_id']}'")
        assert client.wait(60) == (130 if ending == "interrupt" else 1)
        wait_until(lambda: not running())
    finally:
        client.kill()
        client.wait()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks")
def test_forked_replicas_look_like_started_ones_and_leave_no_launcher(folder):
    cluster = Cluster(ClusterFolder(folder))
    for name in ("r1", "r2"):
        process = psutil.Process(cluster.member(name).pid)
        assert f"clickhouse_sim replica serve --name {name} " in " ".join(process.cmdline())
        assert os.getsid(process.pid) == process.pid
        assert "launcher" not in " ".join(process.parent().cmdline())
        assert f"{name} is listening" in cluster.folder.log(name).read_text()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks")
def test_a_forked_replica_does_not_start_unless_its_pid_is_recorded(tmp_path):
    forked = []

    def fail_to_record(process):
        forked.append(process)
        raise OSError("the disk is full")

    launcher = ForkLauncher({"PYTHONPATH": str(ROOT)})
    command = member_command(ClusterFolder(tmp_path), Settings(1, 6.0, 1), "r1")
    with pytest.raises(OSError, match="full"):
        launcher.fork(command, tmp_path / "log", fail_to_record)
    launcher.close()
    assert forked[0].wait_gone(60)
    assert not (tmp_path / "r1").exists()


def test_a_failed_launcher_leaves_the_start_to_the_caller(tmp_path):
    (tmp_path / "setproctitle.py").write_text("raise ImportError")
    launcher = ForkLauncher({"PYTHONPATH": f"{tmp_path}{os.pathsep}{ROOT}"})
    assert not launcher.fork(["unused"], tmp_path / "log", pytest.fail)
    launcher.close()


def test_pytest_rewrites_the_users_assertions_but_not_ours(tmp_path):
    (tmp_path / "conftest.py").write_text("import pytest; pytest.register_assert_rewrite('replica', 'helper')")
    (tmp_path / "helper.py").write_text("assert True")
    (tmp_path / "test_it.py").write_text(
        "import helper, replica.protocol.plurals as ours\n"
        "def test_it():\n"
        "    assert ('@pytest_ar' in vars(helper), '@pytest_ar' in vars(ours)) == (True, False)"
    )
    done = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout
