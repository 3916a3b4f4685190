"""What `--deployment` changes in a server's catalog. docs/reference/deployments.md has the source of each rule."""

from __future__ import annotations

from dataclasses import replace
from typing import TypeVar

from replica.api.commands import CreateReplicatedDatabase, CreateTable, CreateView, Engine
from replica.protocol.configured import Configured

T = TypeVar("T")

REPLICATED_DEFAULT = CreateReplicatedDatabase(
    "default", uuid="00000000-0000-4000-8000-000000000001", zookeeper_path="/clickhouse/databases/default"
)


def as_reported(definition: T, configured: Configured) -> T:
    """Return a definition with the engine that clients see: on Cloud, Shared in place of Replicated."""
    if configured.is_cloud and isinstance(definition, CreateView):
        return replace(definition, inner=as_reported(definition.inner, configured))
    if configured.is_cloud and isinstance(definition, CreateTable) and definition.engine is not Engine.MERGE_TREE:
        return replace(definition, engine=Engine.SHARED_MERGE_TREE)
    return definition
