"""Which Docker engine is chosen. The SDK's transport is replaced, so nothing is contacted."""

import hashlib
import json
from unittest.mock import Mock

import pytest

from clickhouse_sim.cluster.engine import connect
from clickhouse_sim.cluster.errors import ClusterUnreachable


def context_file(folder, name):
    return folder / "contexts" / "meta" / hashlib.sha256(name.encode()).hexdigest() / "meta.json"


@pytest.fixture
def transport(tmp_path, monkeypatch):
    for name in ("current", "named"):
        endpoints = {"docker": {"Host": f"unix://{tmp_path}/{name}.sock"}}
        context_file(tmp_path, name).parent.mkdir(parents=True)
        context_file(tmp_path, name).write_text(json.dumps({"Name": name, "Metadata": {}, "Endpoints": endpoints}))
    (tmp_path / "config.json").write_text('{"currentContext": "current"}')
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    for variable in ("DOCKER_HOST", "DOCKER_CONTEXT", "DOCKER_CERT_PATH", "DOCKER_TLS_VERIFY"):
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setattr("docker.client.APIClient", transport := Mock())
    return transport


def test_docker_host_overrides_docker_context_which_overrides_the_current_context(transport, tmp_path, monkeypatch):
    connect()
    monkeypatch.setenv("DOCKER_CONTEXT", "named")
    connect()
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/host.sock")
    connect()
    chosen = [call.kwargs["base_url"] for call in transport.call_args_list]
    assert chosen == [f"unix://{tmp_path}/{name}.sock" for name in ("current", "named", "host")]


def test_a_damaged_context_is_an_error_with_the_next_step(transport, tmp_path):
    context_file(tmp_path, "current").write_text("{")
    with pytest.raises(ClusterUnreachable, match=r"context current.*set DOCKER_HOST"):
        connect()
    transport.assert_not_called()
