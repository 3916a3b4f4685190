"""`--coordinator`: whether our coordinator behaves as ZooKeeper or as ClickHouse Keeper.

The choice holds for every coordinator that is started in the test process, on virtual time or over TCP. A test's own
mark, `coordinator("keeper")`, wins over the option.
"""

from __future__ import annotations

import pytest

from coordinator.core.tree import Flavor, behaving_as


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--coordinator", choices=[each.value for each in Flavor], help="how our coordinator behaves")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "coordinator(name): our coordinator behaves as zookeeper or as keeper")


def _flavor_of(item: pytest.Item) -> Flavor:
    if mark := item.get_closest_marker("coordinator"):
        return Flavor(mark.args[0])
    return Flavor(item.config.getoption("--coordinator") or "zookeeper")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item):
    with behaving_as(_flavor_of(item)):
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item):
    report = yield
    if report.failed and _flavor_of(item) is Flavor.KEEPER:
        report.sections.append(("Coordinator", "It behaved as Keeper. Compare with --coordinator=zookeeper."))
    return report
