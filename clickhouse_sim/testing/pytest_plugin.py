"""The pytest fixture `chsim_cluster`.

pytest loads this plugin in every run. To keep that fast, the fixture imports the cluster only when a test uses it.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

from clickhouse_sim._imports import name_clash

if TYPE_CHECKING:
    from clickhouse_sim.testing.cluster import ThrowawayCluster


@pytest.fixture
def chsim_cluster() -> Iterator[ThrowawayCluster]:
    """An empty cluster of three replicas. The test fails if a fault that it injected did not fire."""
    if clash := name_clash():
        pytest.fail(clash, pytrace=False)
    from clickhouse_sim.testing.cluster import ThrowawayCluster

    with ThrowawayCluster() as cluster:
        yield cluster
        if pending := cluster.pending_faults():
            pytest.fail(f"Injected faults did not fire: {', '.join(pending)}", pytrace=False)
