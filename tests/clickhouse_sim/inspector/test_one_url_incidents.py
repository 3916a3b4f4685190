"""Every scripted incident gives the same findings from one URL as from ZooKeeper and all servers."""

from dataclasses import replace

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot
from clickhouse_sim.simulation.scenarios.sql import in_greenlet
from replica.protocol.topology import Topology
from tests.support.cluster import _Servers
from tests.support.incidents.registry import incidents
from tests.support.incidents.site import ModelSite
from tests.support.one_url import one_url_source

WITHOUT_SERVERS = (
    *("all-replicas-lost:all_lost", "orphaned-table:no_replica_left"),
    *("replica-inactive:servers_are_stopped:alternative", "znodes-outdated:disks_of_stopped_servers_are_read"),
)
SAFE_WITHOUT_ZNODES = {
    "disk-full",
    "table-not-loaded",
    "send-queue-stopped",
    "send-queue-failing",
    "send-queue-backlog",
}


def root_causes(snapshot, site):
    found = Diagnosis(snapshot, site.stuck_after).root_causes()
    # Only a local cluster is started with `chsim start`.
    return [replace(each, evidence="", also=(), advice=replace(each.advice, local=frozenset())) for each in found]


@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[pytest.mark.injects_bug] if incident.injects_bug else [])
        for name, incident in incidents().items()
        if name not in WITHOUT_SERVERS
        if not name.endswith(":alternative") or name.removesuffix(":alternative") not in incidents()
    ],
)
async def test_the_findings_are_the_same(cluster, name):
    def compare():
        site = ModelSite(cluster)
        with site.stack:
            incidents()[name].arise(site)
            direct = site.snapshot()
            names = [report.name for report in direct.servers]
            # Over HTTP, a server that is down only fails to respond.
            direct.servers = [
                ServerReport(report.name, error="refused") if report.is_down else report for report in direct.servers
            ]
            cluster.topology = cluster.topology or Topology.one_shard(names)
            source = one_url_source(lambda: _Servers(cluster, site.running[0]), is_quick=False)
            through = source.snapshot()
            through.time = direct.time
            if len(names) == 1:
                through.servers = [replace(through.servers[0], name=names[0])]
            for edit in site.edits:
                edit(through)
            through.is_from_sql = bool(through.servers)  # some incidents are about the znodes alone
            assert root_causes(through, site) == root_causes(direct, site)
            without_znodes = Snapshot(through.time, servers=through.servers, unsearched={"/": "no connection"})
            findings = root_causes(without_znodes, site)
            assert findings
            assert {found.kind for found in findings if found.steps} <= SAFE_WITHOUT_ZNODES

    await in_greenlet(compare)
