"""The inspector's queries on a current engine with a replicated table, as a user with the guide's grants.

The engine has no system.zookeeper, so that query runs on a table with its columns.
"""

import json
import re
import socket
import subprocess
import sys
from contextlib import ExitStack

import pytest

from benchmarks.processes import NotInstalled
from benchmarks.zookeeper import ZooKeeper
from tests.support.paths import ROOT

pytestmark = [pytest.mark.chdb, pytest.mark.real]

CONFIG = """<clickhouse>
  <tcp_port>{own}</tcp_port>
  <users_config>{folder}/users.xml</users_config>
  <zookeeper><node><host>127.0.0.1</host><port>{zookeeper}</port></node></zookeeper>
  <auxiliary_zookeepers><zk2><node><host>127.0.0.1</host><port>{zookeeper}</port></node></zk2></auxiliary_zookeepers>
  <remote_servers><main><shard>
    <replica><host>127.0.0.1</host><port>{own}</port></replica>
    <replica><host>127.0.0.1</host><port>{closed}</port></replica>
  </shard></main></remote_servers>
</clickhouse>"""
USERS = """<clickhouse><profiles><default/></profiles><users><default>
  <password/><profile>default</profile><networks><ip>::/0</ip></networks>{grants}
</default></users></clickhouse>"""
CREATE = """
    CREATE DATABASE db;
    CREATE TABLE db.t (k UInt8) ENGINE = ReplicatedMergeTree('zk2:/tables/t', 'r1') ORDER BY k;
    CREATE TABLE db.plain (k UInt8) ENGINE = MergeTree ORDER BY k;
    INSERT INTO db.plain VALUES (1)
"""
# The engine reads its users once, so each set of grants needs a process.
PROGRAM = """
import dataclasses, json, os, sys
from chdb import session
from clickhouse_sim.inspector.sources.sql.queries import QueryFailed
from clickhouse_sim.inspector.sources.sql.source import SqlSource

folder, statements, scope = sys.argv[1:]
ZNODES = '''(SELECT '/' AS path, 'tables' AS name, '' AS value, now() AS ctime, now() AS mtime,
    'zk2' AS zookeeperName, 0 AS czxid, 0 AS mzxid, 0 AS version, 0 AS cversion, 0 AS aversion, 0 AS ephemeralOwner,
    0 AS dataLength, 0 AS numChildren, 0 AS pzxid)'''

class Engine:
    name, responders, failures = "engine", set(), []

    def query(self, select, settings=None):
        select = select.replace("system.zookeeper", ZNODES)
        if settings:
            select += " SETTINGS " + ", ".join(f"{name} = {value}" for name, value in settings.items())
        try:
            return json.loads(engine.query(select, "JSON").bytes())["data"]
        except RuntimeError as error:
            self.failures.append(QueryFailed(str(error)).code)
            raise QueryFailed(str(error)) from None

with session.Session(f"{folder}/data?config-file={folder}/config.xml") as engine:
    for statement in filter(str.strip, statements.split(";")):
        engine.query(statement)
    snapshot = SqlSource([Engine()], 5000).snapshot(scope)
    print(json.dumps([list(map(dataclasses.asdict, snapshot.servers)), Engine.failures]), flush=True)
    os._exit(0)  # closing the engine hangs or aborts after it has used ZooKeeper
"""
ALL_CONNECTION_TRIES_FAILED = 279


@pytest.fixture(scope="module")
def read(tmp_path_factory):
    folder = tmp_path_factory.mktemp("engine")

    def run(grants, scope="", statements=""):
        queries = "".join(f"<query>{grant}</query>" for grant in grants)
        (folder / "users.xml").write_text(USERS.format(grants=f"<grants>{queries}</grants>" if grants else ""))
        command = [sys.executable, "-c", PROGRAM, folder, statements, scope]
        done = subprocess.run(command, capture_output=True, text=True, timeout=60)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    with ExitStack() as stack:
        try:
            zookeeper = stack.enter_context(ZooKeeper(folder / "zookeeper")).address.partition(":")[2]
        except NotInstalled as missing:
            pytest.skip(str(missing))
        own, closed = (stack.enter_context(socket.socket()) for _ in range(2))
        for held in (own, closed):
            held.bind(("127.0.0.1", 0))
        ports = {"own": own.getsockname()[1], "closed": closed.getsockname()[1], "zookeeper": zookeeper}
        (folder / "config.xml").write_text(CONFIG.format(folder=folder, **ports))
        run([], statements=CREATE)
        yield run


def grants_in_the_guide():
    return re.findall(r"^(GRANT .*) TO chsim;", (ROOT / "docs/guides/inspector.md").read_text(), re.MULTILINE)


@pytest.mark.parametrize("scope", ["", "db.t"])
def test_the_grants_of_the_guide_suffice(read, scope):
    grants = grants_in_the_guide()
    assert len(grants) == 2
    (own, other), failures = read(grants, scope)
    assert set(failures) == {ALL_CONNECTION_TRIES_FAILED}
    assert (own["error"], own["unread"]) == ("", {})
    assert "cannot connect" in other["error"]
    assert [row["zookeeper_path"] for row in own["rows"]["replicas"]] == ["zk2:/tables/t"]
    assert scope or [(row["table"], row["rows"]) for row in own["rows"]["parts"]] == [("plain", 1)]


def test_without_remote_the_other_server_is_named_with_the_grant(read):
    (own, other), _ = read([grant.replace(", REMOTE", "") for grant in grants_in_the_guide()])
    assert own["rows"]["replicas"]
    assert "REMOTE ON *.*" in other["error"]
