"""The shared secret and the block size limit of a replica's Flight listeners."""

from threading import Event

import pyarrow as pa
import pytest

from clickhouse_sim.cli.actions.status import status_listing
from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from replica.api.commands import InsertStatus, ListTables, SyncReplica
from replica.api.errors import AuthenticationFailed, LimitExceeded
from replica.api.rows import Scan
from replica.storage.runtime.environment import PartRequest
from replica.storage.transfer.flight_transfer import PartClients
from tests.support.cluster import ROOT, definition, rows


@pytest.fixture(scope="module")
def secured(tmp_path_factory):
    cluster = Cluster(ClusterFolder(tmp_path_factory.mktemp("secured")))
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CHSIM_SECRET", "right")
        cluster.up(replicas=2, session_timeout=30)
        try:
            for address in cluster.living_replicas().values():
                with EndpointClient(address) as client:
                    client.execute(definition())
            yield cluster
        finally:
            cluster.down()


def insert(client, block):
    with client.insert("default", "t", block.schema) as statement:
        return statement.send(block)


def test_clients_and_replicas_with_the_secret_are_served(secured):
    with EndpointClient(secured.member("r1").endpoint) as r1, EndpointClient(secured.member("r2").endpoint) as r2:
        assert insert(r1, rows(1)).status is InsertStatus.STORED
        r2.execute(SyncReplica("default", "t"))
        assert r2.scan(Scan("default", "t")).num_rows == 1


@pytest.mark.parametrize("secret", ["", "wrong"])
def test_every_call_without_the_secret_is_refused(secured, monkeypatch, secret):
    monkeypatch.setenv("CHSIM_SECRET", secret)
    monkeypatch.setattr("clickhouse_sim.cli.actions.status.ANSWER_SECONDS", 60)
    r1, part = secured.member("r1"), PartRequest(f"{ROOT}/replicas/r1", "1_0_0_0")
    with EndpointClient(r1.endpoint) as client:
        for call in (
            lambda: client.execute(ListTables()),
            lambda: status_listing(secured.folder.root),
            lambda: client.scan(Scan("default", "t")),
            lambda: insert(client, rows(2)),
            lambda: PartClients("", secret or None).fetch(r1.interserver, part, 60, Event()),
        ):
            with pytest.raises(AuthenticationFailed, match="CHSIM_SECRET"):
                call()


@pytest.mark.slow
def test_a_block_above_two_gibibytes_is_refused_without_being_copied(secured):
    block = pa.concat_tables([pa.table({"v": ["x" * 2**20]})] * 2048)  # the chunks share one buffer
    with EndpointClient(secured.member("r1").endpoint) as client, pytest.raises(LimitExceeded, match="not sent"):
        insert(client, block)
    assert pa.default_memory_pool().max_memory() < block.nbytes
