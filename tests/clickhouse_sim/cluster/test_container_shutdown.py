"""How `Cluster.stop` ends a container. The Docker client is a mock; `test_runtime_contract.py` uses an engine."""

from unittest.mock import Mock, call

import pytest

from clickhouse_sim.cluster.container_runtime import ContainerRuntime
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.settings import Backend, Settings


@pytest.mark.parametrize("backend", [Backend.DOCKER, Backend.COMPOSE])
@pytest.mark.parametrize(("exit_code", "is_graceful"), [(0, True), (143, True), (137, False)])
def test_a_paused_container_is_resumed_signalled_and_awaited(tmp_path, backend, exit_code, is_graceful):
    paused = Mock(status="paused", attrs={"State": {"ExitCode": 0}})
    exited = Mock(status="exited", attrs={"State": {"ExitCode": exit_code}})
    client = Mock()
    client.containers.list.side_effect = lambda **_: [exited if paused.stop.called else paused]
    members = ContainerRuntime(ClusterFolder(tmp_path), Settings(1, 6.0, 1, backend=backend), client)

    assert members.shut_down("r1") is is_graceful
    assert paused.method_calls[:2] == [call.unpause(), call.kill("SIGTERM")]
    assert [name for name, _, _ in paused.method_calls[2:]] == ["stop"]
