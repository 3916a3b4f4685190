"""A cluster runs with the calls that only Linux has removed from Python."""

import sys

import pytest

from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.cluster import processes
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.process_runtime import member_command
from replica.api.commands import SyncReplica
from tests.support.cluster import definition, rows

pytestmark = pytest.mark.slow

WITHOUT_LINUX = """
import os, select, signal, time
for module, names in {
    os: "fdatasync posix_fadvise posix_fallocate pipe2 pidfd_open memfd_create O_DIRECT O_TMPFILE",
    select: "epoll poll",
    signal: "sigtimedwait sigwaitinfo pidfd_send_signal",
    time: "CLOCK_BOOTTIME",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
del os.sched_getaffinity
os.process_cpu_count = os.cpu_count  # as Python defines it without that function
from clickhouse_sim.cli.entry import main
main()
"""


def test_replicate_pause_kill_and_restart(tmp_path, monkeypatch):
    def command(*member):
        return [sys.executable, "-c", WITHOUT_LINUX, *member_command(*member)[3:]]

    monkeypatch.setattr(processes, "_BOOT_ID", tmp_path / "no proc")
    cluster = Cluster(ClusterFolder(tmp_path / "cluster"), command)
    cluster.up(replicas=2, session_timeout=30)
    try:
        addresses = cluster.living_replicas()
        with EndpointClient(addresses["r1"]) as r1, EndpointClient(addresses["r2"]) as r2:
            r1.execute(definition())
            r2.execute(definition())
            with r1.insert("default", "t", rows(1).schema) as insert:
                insert.send(rows(1, 2))
            r2.execute(SyncReplica("default", "t"))
        cluster.pause("r2")
        cluster.resume("r2")
        cluster.kill("r2")
        assert list(cluster.living_replicas()) == ["r1"]
        with EndpointClient(cluster.start("r2").endpoint) as r2:
            assert r2.scan("default", "t").num_rows == 2
    finally:
        stopped = cluster.down()
    assert stopped == ["r1", "r2", "coordinator"]
