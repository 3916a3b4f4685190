"""Ports that are chosen now and bound later."""

import pytest

from clickhouse_sim.cluster import client_ports
from clickhouse_sim.cluster.coordination import EmbeddedCoordinator, OwnZooKeeper, with_coordination
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.settings import LOOPBACK, Settings

FIRST_EPHEMERAL_PORT = 32768
NEW = Settings(replicas=1, session_timeout=6.0, coordinator_port=0)


def test_coordinators_get_distinct_ports_below_the_ephemeral_range():
    assert 0 < with_coordination(NEW, EmbeddedCoordinator()).coordinator_port < FIRST_EPHEMERAL_PORT
    addresses = with_coordination(NEW, OwnZooKeeper(3)).zookeeper.split(",")
    ports = {int(each.rpartition(":")[2]) for each in addresses}
    assert len(ports) == 3
    assert max(ports) < FIRST_EPHEMERAL_PORT


def test_a_port_in_use_is_not_chosen(monkeypatch):
    with client_ports.listen(LOOPBACK, 0) as used:
        monkeypatch.setattr(client_ports, "_candidates", lambda count: [used.getsockname()[1]])
        with pytest.raises(ClusterError, match="cannot find a free port"):
            client_ports.free_ports(1)
