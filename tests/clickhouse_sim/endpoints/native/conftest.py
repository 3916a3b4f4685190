from contextlib import ExitStack

import pytest
from clickhouse_driver import Client

from tests.support.cli_cluster import CliCluster
from tests.support.http_cluster import HttpReplica


@pytest.fixture(scope="module")
def cluster():
    with CliCluster(2) as started:
        yield started


@pytest.fixture
def http(cluster):
    return HttpReplica(cluster.url)


@pytest.fixture
def connect(cluster):
    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(Client(cluster.host, cluster.native_port, **options))


@pytest.fixture
def client(connect):
    return connect()
