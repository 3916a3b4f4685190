"""The remedies cure their incidents on ClickHouse 18.16 with ZooKeeper, and leave exactly the expected rows."""

import pytest

from benchmarks.processes import NotInstalled
from benchmarks.zookeeper import ZooKeeper
from tests.support.incidents.real_site import RealSite
from tests.support.incidents.registry import incidents

pytestmark = pytest.mark.real


@pytest.fixture(scope="module")
def zookeeper(tmp_path_factory):
    try:
        server = ZooKeeper(tmp_path_factory.mktemp("remedies") / "zookeeper")
    except NotInstalled as missing:
        pytest.skip(str(missing))
    with server:
        yield server.address


@pytest.mark.parametrize("name", [name for name, each in incidents().items() if not each.not_on_18])
def test_remedy(zookeeper, tmp_path, name):
    try:
        incidents()[name].verify(RealSite(zookeeper, tmp_path))
    except NotInstalled as missing:
        pytest.skip(str(missing))
