"""The Python API of the guides exists, and the data that each release wrote is kept unchanged."""

import hashlib
from importlib import import_module

import pytest

import clickhouse_sim
import replica
from tests.support.paths import DATA

PUBLIC = {
    "clickhouse_sim.testing": "ThrowawayCluster verify Report Verdict BadOptions",
    "replica.api.errors": "ClickHouseError Unfinished",
    "clickhouse_sim.ingest.gateway": """
        DedupeGateway SqliteIdentityLedger create_dedupe_gateway_from_config_file load_dedupe_gateway_config_file
        deliver MonitorRoute DedupeIdentityLedgerCapacityError
    """,
    "clickhouse_sim.ingest.partition_log": "open_log PushItem AckItem QueueOptions BrokerRefused PartitionLogError",
    "clickhouse_sim.ingest.partition_log.client": "BrokerClient",
}

# A new release adds its data here.
RECORDS = {
    "123838c-data.tar.gz": "54128b5f4e9c6f71",
    "1c0f82a-data.tar.gz": "dafa43b471445bae",
    "3412c19-data.tar.gz": "f1ac5e4dc7e5130e",
    "431e004-data.tar.gz": "ac3baf133aae984f",
    "6328b15-data.tar.gz": "099590e063d93973",
    "9ab3d30-data.tar.gz": "48ffa6de6fe28157",
    "9ab3d30-partition-log.sql": "fcfcb297397c9896",
    "c567d96-data.tar.gz": "0a893a51f1de2a63",
    "c567d96-ledger.sql": "6e2d19dac2e761ae",
    "f267a9f-data.tar.gz": "b2b275400f0f0293",
}


def test_no_record_of_a_release_is_shortened_changed_or_removed():
    files = (DATA / "released").iterdir()
    assert {file.name: hashlib.sha256(file.read_bytes()).hexdigest()[:16] for file in files} == RECORDS


@pytest.mark.parametrize("module", PUBLIC)
def test_the_names_that_the_guides_show_can_be_imported(module):
    assert [name for name in PUBLIC[module].split() if not hasattr(import_module(module), name)] == []


def test_client_and_server_have_one_version():
    assert clickhouse_sim.__version__ == replica.__version__
