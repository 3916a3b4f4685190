"""A throwaway cluster for tests. pytest imports this package in every run, so its contents load on first use."""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from clickhouse_sim.testing.cluster import ThrowawayCluster

__all__ = ["ThrowawayCluster"]


def __getattr__(name: str) -> object:
    if name not in __all__:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(f"{__name__}.cluster"), name)
