"""`chsim start` waits for as long as the coordinator keeps a previous session."""

import asyncio
from unittest.mock import Mock

import pytest

from clickhouse_sim.cli.actions import writable
from clickhouse_sim.cluster.settings import Settings
from coordinator.service.server import CoordinatorServer


@pytest.mark.real_time
async def test_an_external_zookeeper_may_grant_a_longer_timeout(tmp_path, monkeypatch, capsys):
    server = CoordinatorServer("127.0.0.1:0", tmp_path, tick_ms=30_000)
    await server.start()
    cluster = Mock(coordinator_address=lambda: server.address, chosen_replica=lambda name: (name, ""))
    cluster.folder.settings.return_value = Settings(1, 6.0, 0, zookeeper=server.address)
    table = writable._ReadonlyTable("default.t", "it is active", None)
    monkeypatch.setattr(writable, "_readonly_tables", Mock(side_effect=[[table], []]))
    await asyncio.to_thread(writable.wait_until_writable, cluster, "r1")
    await server.stop()
    assert "at most 75 s" in capsys.readouterr().err
