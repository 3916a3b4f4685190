"""A table that ClickHouse 26.11 fails to load is a finding, and the other servers are still read."""

import json
from pathlib import Path

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.http_server import HttpServer
from clickhouse_sim.inspector.sources.sql.source import SqlSource
from tests.support.chsim import Chsim
from tests.support.clickhouse_26 import inspector_url, require_reference
from tests.support.incidents.reference_site import ReferenceSite

pytestmark = pytest.mark.slow

KIND = "too-many-broken-parts"


@pytest.fixture
def site(tmp_path):
    """After a power loss, the files of both parts are empty on r2, which tolerates one broken part."""
    require_reference()
    site = ReferenceSite(tmp_path)
    with site.stack:
        site.filled(max_suspicious_broken_parts=1)
        folders = [Path(path) for (path,) in site.sql("r2", "SELECT path FROM system.parts WHERE table = 't'")]
        site.stop("r2")
        for folder in folders:
            for file in (tmp_path / "r2" / folder).iterdir():
                file.write_bytes(b"")
        site.servers["r2"].configure("<async_load_databases>true</async_load_databases>")
        site.servers["r2"].start()
        failed = "SELECT count() FROM system.asynchronous_loader WHERE status = 'FAILED'"
        site.until(lambda: site.servers["r2"].query(failed).strip() == "1", "the table fails to load")
        yield site


def test_it_is_found_through_each_server_and_cured(site, tmp_path):
    urls = [inspector_url(server) for server in site.servers.values()]
    for given in (urls[:1], urls[1:], urls):
        snapshot = SqlSource([HttpServer(url) for url in given], 5000).snapshot()
        assert sorted(len(report.rows.get("parts", ())) for report in snapshot.servers) == [0, 2]
        found, unread = Diagnosis(snapshot).root_causes()
        assert (found.kind, found.table, found.replica, unread.severity) == (KIND, "default.t", "r2", "unknown")
        assert "Suspiciously many (2 parts" in found.evidence

    chsim = Chsim(tmp_path / "none")
    why = chsim.run("why", "--clickhouse", urls[0], "--format", "jsonl")
    assert [json.loads(line)["cause"] for line in why.stdout.splitlines()] == [KIND]
    assert chsim.run("rehearse", "t", "--seeds", "1", "--clickhouse", urls[0]).returncode in (0, 3)

    flag, *_ = found.steps or found.alternatives[0].steps
    site.execute([flag])
    site.servers["r2"].kill()
    site.start("r2")
    site.until(lambda: site.keys("r2") == [1, 2], "r2 fetches its parts")
