"""ClickHouse 18.16 keeps its rows after outdated znodes or a wrong macro. It cannot restore a replica's znodes."""

from dataclasses import replace

import pytest

from benchmarks.processes import NotInstalled, NotMeasured
from benchmarks.zookeeper import ZooKeeper
from tests.support.incidents.cases import macros
from tests.support.incidents.real_site import RealSite

pytestmark = pytest.mark.real


@pytest.fixture
def site(tmp_path):
    try:
        with ZooKeeper(tmp_path / "zookeeper") as zookeeper, (site := RealSite(zookeeper.address, tmp_path)).stack:
            yield site
    except NotInstalled as missing:
        pytest.skip(str(missing))


def alternative(site, kind, condition):
    found = next(each for each in site.diagnosis().root_causes() if each.kind == kind)
    return next(each.steps for each in found.alternatives if condition in each.condition)


def test_servers_that_exit_after_a_rollback_start_with_all_rows(site):
    site.filled()
    site.insert("r1", 3, 4, 5)
    site.settle()
    site.optimize()
    site.settle()
    for name in site.running:
        site.stop(name)
        for part in set(site.children(f"replicas/{name}/parts")) - {"all_0_0_0", "all_1_1_0"}:
            site.delete_znode(f"replicas/{name}/parts/{part}")
    with pytest.raises(NotMeasured):
        site.start("r1")
    site.execute(alternative(site, "replica-inactive", "restored from a backup"))
    assert [site.keys(name) for name in site.running] == [[1, 2, 3, 4, 5]] * 2
    assert [each.kind for each in site.diagnosis().root_causes() if each.severity == "error"] == ["znodes-missing"]


def test_a_shard_macro_that_leads_to_no_znodes(site):
    """Both servers have one address, so the inspector asks which of them registered the replica."""
    macros.restarted(site, shard="02")
    steps = alternative(site, "macro-mismatch", "is the server that had")
    assert {step.replica for step in steps} == {f"http://127.0.0.1:{site.servers['r2'].http_port}"}
    site.execute(replace(step, replica="r2") for step in steps)
    site.settle()
    assert (site.keys("r2"), site.diagnosis().root_causes()) == (macros.ROWS, [])
