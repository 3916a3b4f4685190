import pytest

from benchmarks.processes import NotInstalled
from clickhouse_sim.access import redaction
from clickhouse_sim.testing import ThrowawayCluster
from tests.clickhouse_sim.verify.backends.proxy.support import Deployment
from tests.support import clickhouse_18, clickhouse_26


@pytest.fixture(autouse=True)
def own_passwords(monkeypatch, no_clock_tick):
    for name in ("_KNOWN", "_KEYS", "_TABLES", "_NAMES"):
        monkeypatch.setattr(redaction, name, set())


@pytest.fixture(scope="session")
def real_pair(tmp_path_factory):
    try:
        with clickhouse_18.replicas(tmp_path_factory.mktemp("clickhouse")) as servers:
            yield servers
    except NotInstalled as missing:
        pytest.skip(str(missing))


@pytest.fixture
def real(real_pair):
    """ClickHouse 18.16."""
    with Deployment([clickhouse_18.url_of(server) for server in real_pair]) as deployment:
        yield deployment


@pytest.fixture(scope="module")
def reference_pair(tmp_path_factory):
    clickhouse_26.require_reference()
    with clickhouse_26.replicas(tmp_path_factory.mktemp("reference")) as servers:
        yield servers


@pytest.fixture
def reference(reference_pair):
    """ClickHouse 26.11."""
    with Deployment([clickhouse_18.url_of(server) for server in reference_pair]) as deployment:
        yield deployment


@pytest.fixture
def current():
    """The model's endpoints stand in for a current release."""
    with ThrowawayCluster(2) as cluster:
        urls = [f"{url}?native_port={cluster.native_ports[name]}" for name, url in cluster.urls.items()]
        with Deployment(urls) as deployment:
            yield deployment


@pytest.fixture(params=["real", "reference", "current"])
def servers(request):
    return request.getfixturevalue(request.param)
