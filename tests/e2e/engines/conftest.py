import pytest

from clickhouse_sim.testing import ThrowawayCluster


@pytest.fixture
def cluster():
    with ThrowawayCluster(replicas=2) as running:
        yield running


@pytest.fixture(params=["Replicated", ""], ids=["replicated", "non-replicated"])
def replicated(request):
    """The prefix of the engine's name."""
    return request.param
