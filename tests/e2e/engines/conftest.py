import pytest

from tests.support.cli_cluster import CliCluster


@pytest.fixture
def cluster():
    with CliCluster(replicas=2) as running:
        yield running


@pytest.fixture(params=["Replicated", ""], ids=["replicated", "non-replicated"])
def replicated(request):
    """The prefix of the engine's name."""
    return request.param
