"""ClickHouse 18.16 keeps its rows after outdated znodes, although it has no SYSTEM RESTORE REPLICA."""

import re

import pytest

from benchmarks.processes import NotInstalled, NotMeasured
from benchmarks.zookeeper import ZooKeeper
from tests.support.incidents.real_site import RealSite

pytestmark = pytest.mark.real


@pytest.fixture
def site(tmp_path):
    try:
        with ZooKeeper(tmp_path / "zookeeper") as zookeeper, (site := RealSite(zookeeper.address, tmp_path)).stack:
            yield site
    except NotInstalled as missing:
        pytest.skip(str(missing))


def test_servers_that_exit_after_a_rollback_start_with_all_rows(site):
    site.filled()
    site.insert("r1", 3, 4, 5)
    site.settle()
    site.sql("r1", "OPTIMIZE TABLE t FINAL")
    site.settle()
    for name in site.running:
        site.stop(name)
        for number in (2, 3, 4):  # as the cleanup would; 18.16 counts outdated parts in the share of unexpected rows
            site.remove_part(name, f"all_{number}_{number}_0")
        for part in set(site.children(f"replicas/{name}/parts")) - {"all_0_0_0", "all_1_1_0"}:
            site.delete_znode(f"replicas/{name}/parts/{part}")
    with pytest.raises(NotMeasured):
        site.start("r1")
    found = site.diagnosis().root_causes()[0]
    assert "remove Replicated and the first two arguments" in found.remedy
    assert not any(step.action == "delete-znode" for each in found.alternatives for step in each.steps)
    for name in ("r1", "r2"):
        file = site.folder(name).parents[2] / "metadata/default/t.sql"
        file.write_text(re.sub(r"ReplicatedMergeTree\(.*?\)", "MergeTree()", file.read_text()))
        site.start(name)
        assert site.keys(name) == [1, 2, 3, 4, 5]
