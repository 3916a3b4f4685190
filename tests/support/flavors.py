"""`--coordinator`: whether our coordinator behaves as ZooKeeper or as ClickHouse Keeper.

The choice holds for every coordinator that is started in the test process, on virtual time or over TCP. A test's own
mark, `coordinator("keeper")`, wins over the option. Without either, the id of a test in `_ON_BOTH` draws one, and a
simulation's seed draws its own. So both are tested, and no test runs twice.
"""

from __future__ import annotations

from zlib import crc32

import pytest

from coordinator.core.tree import Flavor, behaving_as

_FLAVOR = pytest.StashKey[Flavor]()
_ON_BOTH = (
    "tests/replica/",
    "tests/clickhouse_sim/inspector/",
    "tests/clickhouse_sim/rehearsal/",
    "tests/conformance/clickhouse_26/test_inspector",
    "tests/conformance/clickhouse_26/test_failed_loads.py",
    "tests/coordinator/clients/",
    "tests/remedies/",
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--coordinator", choices=[each.value for each in Flavor], help="how our coordinator behaves")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "coordinator(name): our coordinator behaves as zookeeper or as keeper")


def _forced(item: pytest.Item) -> Flavor | None:
    mark = item.get_closest_marker("coordinator")
    name = mark.args[0] if mark else item.config.getoption("--coordinator")
    return Flavor(name) if name else None


def _flavor_of(item: pytest.Item) -> Flavor:
    if forced := _forced(item):
        return forced
    if item.nodeid.startswith(_ON_BOTH):
        return Flavor.of_seed(crc32(item.nodeid.encode()))
    return Flavor.ZOOKEEPER


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item):
    with behaving_as(flavor := _flavor_of(item)), pytest.MonkeyPatch.context() as patch:
        item.stash[_FLAVOR] = flavor
        if _forced(item):
            patch.setattr(Flavor, "of_seed", lambda seed: flavor)
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item):
    report = yield
    if report.failed and item.stash[_FLAVOR] is Flavor.KEEPER:
        report.sections.append(("Coordinator", "Replay with --coordinator=keeper, and compare with zookeeper."))
    return report
