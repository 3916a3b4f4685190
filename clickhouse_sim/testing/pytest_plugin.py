"""The pytest fixture `chsim_cluster`.

pytest loads this plugin in every run. To keep that fast, the fixture imports the cluster only when a test uses it.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest

from clickhouse_sim._imports import Finder, PlainFinder, name_clash

if TYPE_CHECKING:
    from clickhouse_sim.throwaway.cluster import ThrowawayCluster


# pytest rewrites the assertions of every module that is installed with a plugin, which takes seconds for ours.
sys.meta_path.insert(sys.meta_path.index(Finder) + 1 if Finder in sys.meta_path else 0, PlainFinder)


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("chsim")
    for flag, metavar, meaning in (
        ("cluster", "NAME", "A cluster name"),
        ("macro", "NAME=VALUE", "A macro"),
        ("config", "FILE", "A ClickHouse configuration file"),
        ("schema", "FILE", "A file of SQL for each new cluster"),
    ):
        text = f"{meaning} of the fixture chsim_cluster. Repeatable."
        group.addoption(f"--chsim-{flag}", action="append", default=[], metavar=metavar, help=text)
    group.addoption(
        "--chsim-shards", type=int, metavar="N", help="The number of shards of the fixture chsim_cluster."
    )
    group.addoption(
        "--chsim-deployment",
        default="default",
        metavar="NAME",
        help="cloud or operator, for the fixture chsim_cluster.",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "chsim(schema, shards, ...): arguments of the fixture chsim_cluster")


def _arguments(request: pytest.FixtureRequest) -> dict[str, Any]:
    """Return the arguments of `ThrowawayCluster`. The closest marker that has one wins, then the command line."""
    pairs = (each.partition("=") for each in request.config.getoption("chsim_macro", []))
    arguments = {
        "clusters": request.config.getoption("chsim_cluster", []),
        "macros": {name: value for name, _, value in pairs},
        "schema": request.config.getoption("chsim_schema", []),
        "deployment": request.config.getoption("chsim_deployment", "default"),
    }
    markers = list(request.node.iter_markers("chsim"))
    if not any({"shards", "replicas", "config"} & set(each.kwargs) for each in markers):
        arguments["config"] = request.config.getoption("chsim_config", [])
    if not any("config" in each.kwargs for each in markers):
        shards = request.config.getoption("chsim_shards", None)
        arguments["shards"] = 1 if shards is None else shards
    for marker in reversed(markers):
        if marker.args:
            pytest.fail('The marker chsim takes keywords, as in chsim(clusters=["main"])', pytrace=False)
        arguments |= marker.kwargs
    files = [arguments["schema"]] if isinstance(arguments["schema"], str | os.PathLike) else arguments["schema"]
    arguments["schema"] = [each if os.path.exists(each) else request.config.rootpath / each for each in files or ()]
    return arguments


@pytest.fixture
def chsim_cluster(request: pytest.FixtureRequest) -> Iterator[ThrowawayCluster]:
    """A new cluster of three replicas, empty or with a schema. The marker `chsim` has its arguments.

    The test fails if a fault that it injected did not fire.
    """
    if clash := name_clash():
        pytest.fail(clash, pytrace=False)
    from clickhouse_sim.throwaway.cluster import ThrowawayCluster
    from replica.api.errors import ClickHouseError

    try:
        cluster = ThrowawayCluster(**_arguments(request))
    except ClickHouseError as error:
        raise pytest.fail.Exception(f"chsim_cluster cannot start: {error.message} ({error.name})", False) from None
    with cluster:
        yield cluster
        if pending := cluster.pending_faults():
            pytest.fail(f"Injected faults did not fire: {', '.join(pending)}", pytrace=False)
