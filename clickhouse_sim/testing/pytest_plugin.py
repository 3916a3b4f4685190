"""The pytest fixture `chsim_cluster`.

pytest loads this plugin in every run. To keep that fast, the fixture imports the cluster only when a test uses it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest

from clickhouse_sim._imports import name_clash

if TYPE_CHECKING:
    from clickhouse_sim.testing.cluster import ThrowawayCluster


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("chsim")
    for flag, metavar, meaning in (
        ("cluster", "NAME", "A cluster name"),
        ("macro", "NAME=VALUE", "A macro"),
    ):
        text = f"{meaning} of the fixture chsim_cluster. Repeatable."
        group.addoption(f"--chsim-{flag}", action="append", default=[], metavar=metavar, help=text)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "chsim(clusters, macros, ...): arguments of the fixture chsim_cluster")


def _arguments(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Return the arguments of `ThrowawayCluster`. The closest marker that has one wins, then the command line."""
    pairs = (each.partition("=") for each in request.config.getoption("chsim_macro", []))
    arguments = {
        "clusters": request.config.getoption("chsim_cluster", []),
        "macros": {name: value for name, _, value in pairs},
    }
    for marker in reversed(list(request.node.iter_markers("chsim"))):
        if marker.args:
            pytest.fail('The marker chsim takes keywords, as in chsim(clusters=["main"])', pytrace=False)
        arguments |= marker.kwargs
    return arguments


@pytest.fixture
def chsim_cluster(request: pytest.FixtureRequest) -> Iterator[ThrowawayCluster]:
    """An empty cluster of three replicas. The test fails if a fault that it injected did not fire.

    The marker `chsim` passes its keywords to `ThrowawayCluster`.
    """
    if clash := name_clash():
        pytest.fail(clash, pytrace=False)
    from clickhouse_sim.testing.cluster import ThrowawayCluster

    with ThrowawayCluster(**_arguments(request)) as cluster:
        yield cluster
        if pending := cluster.pending_faults():
            pytest.fail(f"Injected faults did not fire: {', '.join(pending)}", pytrace=False)
