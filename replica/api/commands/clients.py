"""What a server records about its clients: the cluster names that they use, and their queries. No table changes."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ListClusters:
    """Return the `name` of each cluster, for a client that reads system.clusters."""


@dataclass(frozen=True, slots=True)
class UseCluster:
    """List a name of ON CLUSTER from now on.

    Returns one row: the `name` with its macros expanded, whether it `is_declared` in the configuration, and whether
    it `was_missed`, that is, absent when system.clusters was last read.
    """

    name: str


ClientCommand = ListClusters | UseCluster
