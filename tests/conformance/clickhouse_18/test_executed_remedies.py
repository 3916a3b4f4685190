"""The remedies cure their incidents on ClickHouse 18.16 with ZooKeeper, and leave exactly the expected rows."""

import pytest

from benchmarks.processes import NotInstalled
from benchmarks.zookeeper import ZooKeeper
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.http_server import HttpServer
from clickhouse_sim.inspector.sources.sql.source import SqlSource
from tests.support.incidents.real_site import RealSite
from tests.support.incidents.registry import incidents

pytestmark = pytest.mark.real


@pytest.fixture(scope="module")
def zookeeper(tmp_path_factory):
    try:
        server = ZooKeeper(tmp_path_factory.mktemp("remedies") / "zookeeper")
    except NotInstalled as missing:
        pytest.skip(str(missing))
    with server:
        yield server.address


@pytest.mark.parametrize("name", [name for name, each in incidents().items() if not each.not_on_18])
def test_remedy(zookeeper, tmp_path, name):
    try:
        incidents()[name].verify(RealSite(zookeeper, tmp_path))
    except NotInstalled as missing:
        pytest.skip(str(missing))


@pytest.mark.parametrize("name", [name for name, each in incidents().items() if not (each.not_on_18 or each.when)])
def test_system_zookeeper_gives_the_same_findings(zookeeper, tmp_path, name):
    def kinds(snapshot):
        for edit in site.edits:
            edit(snapshot)
        snapshot.is_from_sql &= bool(snapshot.servers)  # some incidents are about the znodes alone
        return [
            (found.kind, found.table, found.replica) for found in Diagnosis(snapshot, site.stuck_after).root_causes()
        ]

    try:
        site = RealSite(zookeeper, tmp_path)
        with site.stack:
            incidents()[name].arise(site)
            urls = [report.name for report in site.reports()]
            if not urls:
                pytest.skip("no server runs")
            source = SqlSource(list(map(HttpServer, urls)), rate=5000)
            site.until(
                lambda: kinds(source.snapshot()) == kinds(site.snapshot()),
                lambda: str((kinds(source.snapshot()), kinds(site.snapshot()))),
            )
    except NotInstalled as missing:
        pytest.skip(str(missing))
