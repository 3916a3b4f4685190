"""The inspector reads ClickHouse 26.11 from one URL, as the guide's read-only user."""

import asyncio
import re
from urllib.request import ProxyHandler, build_opener

import pytest

from benchmarks.our_services import ROOT
from benchmarks.processes import wait_until
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.errors import InvalidSource
from clickhouse_sim.inspector.sources import system_tables
from clickhouse_sim.inspector.sources.http_server import HttpServer
from clickhouse_sim.inspector.sources.snapshot_file import load
from clickhouse_sim.inspector.sources.sql.source import SqlSource
from tests.support.chsim import Chsim
from tests.support.clickhouse_26 import inspector_url, inspector_user, replicas, require_reference
from tests.support.incidents.reference_site import ReferenceSite

pytestmark = pytest.mark.slow

PATH = "/clickhouse/tables/t"
CREATE = f"CREATE TABLE t (k UInt8) ENGINE = ReplicatedMergeTree('{PATH}', '{{replica}}') ORDER BY k"


@pytest.fixture(autouse=True)
def reference():
    require_reference()


@pytest.fixture
def pair(tmp_path):
    with replicas(tmp_path, users=inspector_user()) as servers:
        for server in servers:
            server.query(CREATE)
        servers[0].query("INSERT INTO t VALUES (1)")
        servers[1].query("SYSTEM SYNC REPLICA t")
        yield servers


def snapshot(server, rate=5000):
    return SqlSource([HttpServer(inspector_url(server))], rate).snapshot()


def kinds(found):
    return [(each.severity, each.kind) for each in Diagnosis(found, 300).root_causes()]


def test_the_commands_read_both_servers(pair, tmp_path):
    chsim, url, file = Chsim(tmp_path / "none"), inspector_url(pair[0]), tmp_path / "snapshot.jsonl"
    assert "Checked 1 table and 2 replicas: no findings." in chsim.run("check", "--clickhouse", url).stderr
    for command in (["why"], ["queue"], ["log"], ["znodes", "ls", PATH], ["snapshot", "-o", str(file)]):
        done = chsim.run(*command, "--clickhouse", url)
        assert done.returncode == 0, done.stderr
    assert [(report.error, report.unread, len(report.rows["parts"])) for report in load(file).servers] == [
        ("", {}, 1)
    ] * 2


def test_a_server_that_is_down_does_not_hide_the_other(pair):
    pair[1].kill()
    assert [bool(report.error) for report in snapshot(pair[0]).servers] == [False, True]


@pytest.mark.parametrize("format_", ["JSONEachRow", "CSVWithNames", "TSVWithNames", "JSON", "JSONCompact"])
def test_the_guides_export_loads(pair, tmp_path, format_):
    guide = (ROOT / "docs/guides/inspector.md").read_text()
    query = re.search(r"SELECT [^`]*FROM system\.zookeeper[^`]*FORMAT ", guide)[0] + format_
    (tmp_path / "export").write_bytes(download(pair[0], query))
    exported = load(tmp_path / "export")
    assert (exported.tables, kinds(exported)) == ([PATH], [])


def download(server, query):
    url = f"http://127.0.0.1:{server.http_port}/?user=chsim&password=secret"
    with build_opener(ProxyHandler({})).open(url, query.encode()) as response:
        return response.read()


@pytest.mark.parametrize("is_checked", [True, False])
def test_a_broken_disk_is_an_error(tmp_path, is_checked):
    """Only a server that checks its disks marks one as broken. On any other, system.disks fails."""
    disk = tmp_path / "second"
    config = (
        f"<storage_configuration><disks><second><path>{disk}/</path></second></disks></storage_configuration>"
        f"<local_disk_check_period_ms>{50 if is_checked else 0}</local_disk_check_period_ms>"
    )
    with replicas(tmp_path, 1, config, inspector_user()) as (server,):
        server.query(CREATE)
        assert kinds(snapshot(server)) == []
        disk.rename(tmp_path / "removed")  # in one step, because the server keeps writing a file into it
        disk.touch()
        wait_until(lambda: ("disks" in snapshot(server).servers[0].rows) == is_checked, "the disk is checked", 30)
        assert kinds(snapshot(server)) == [("error", "disk-broken")]


def test_a_directory_that_is_too_large_for_the_rate_is_not_read(tmp_path):
    def received():
        return int(site.sql("r1", "SELECT value FROM system.events WHERE event = 'ZooKeeperBytesReceived'")[0][0])

    async def fill(session):
        await asyncio.gather(*(session.create(f"/clickhouse/large/{number}", bytes(200)) for number in range(2000)))

    site = ReferenceSite(tmp_path)
    with site.stack:
        site.create("r1")
        site.set_znode("/clickhouse/large")
        site.with_session(fill)
        before = received()
        found = snapshot(site.servers["r1"], rate=99)
        assert received() - before < 2000 * 200
    assert found.unsearched == {
        "/clickhouse/large": "the server would read 2,000 children at once; give --zookeeper, or --rate 100"
    }
    assert [severity for severity, _ in kinds(found)] == ["unknown"]


def test_a_column_that_another_server_lacks_is_unknown(pair, monkeypatch):
    """A system table cannot be altered, so a new one stands in."""
    monkeypatch.setitem(system_tables.CLICKHOUSE_COLUMNS, "grown", {"old": int, "new": int})
    pair[0].query("CREATE VIEW system.grown AS SELECT 1 AS old, 2 AS new")
    pair[1].query("CREATE VIEW system.grown AS SELECT 1 AS old")
    reports = SqlSource([HttpServer(inspector_url(pair[0]))], 5000)._reports(set(), ["replicas", "grown"])
    assert [(report.unread, report.rows["grown"]) for report in reports] == [({}, [{"old": 1, "new": 0}])] * 2


def read_peer_with(pair, grants):
    hosts = "".join(
        f"<replica><host>127.0.0.1</host><port>{server.tcp_port}</port><user>peer</user><password>secret</password>"
        "</replica>"
        for server in pair
    )
    pair[0].configure(f'<remote_servers replace="1"><default><shard>{hosts}</shard></default></remote_servers>')
    pair[1].configure(inspector_user("peer", grants), "users")
    for server in pair:
        server.kill()
        server.start()
    return snapshot(pair[0])


SELECT, SHOW = "GRANT SELECT ON system.*", "GRANT SHOW ON *.*"


def test_two_grants_suffice_for_the_user_in_remote_servers(pair):
    reports = read_peer_with(pair, [SELECT, SHOW]).servers
    assert [(report.unread, len(report.rows["replicas"])) for report in reports] == [({}, 1)] * 2


def test_a_peer_that_shows_no_tables_gives_no_all_clear(pair):
    assert ("unknown", "table-not-listed") in kinds(read_peer_with(pair, [SELECT]))


def test_the_error_names_the_user_in_remote_servers(pair):
    with pytest.raises(InvalidSource, match=r"their user in remote_servers\. Grant it SELECT") as raised:
        read_peer_with(pair, ["GRANT SELECT, INSERT ON default.*"])
    assert "__exception__" not in str(raised.value)
