import pytest

from tests.support.http_cluster import http_cluster


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with http_cluster(tmp_path_factory.mktemp("http")) as started:
        yield started


@pytest.fixture
def r1(running):
    return running[1]


@pytest.fixture
def r2(running):
    return running[2]
