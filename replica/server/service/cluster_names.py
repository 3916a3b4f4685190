"""The clusters in system.clusters: the declared ones, those of Replicated databases, and those that ON CLUSTER used.

ClickHouse refuses an undeclared name. Here it means all servers, so that a schema runs without configuration.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

from replica.cluster.database.membership import shards_of
from replica.cluster.database.worker import DatabaseWorker
from replica.protocol.macros import as_engine_argument, expanded
from replica.protocol.topology import Shard
from replica.server.service.identity import ServerConfig
from replica.storage.parts import versioned_json
from replica.storage.runtime.cancellation import to_the_end
from replica.storage.runtime.environment import Disk

_FILE = "clusters.json"
_FORMAT_VERSION = 1

_log = logging.getLogger(__name__)


class ClusterNames:
    def __init__(
        self, disk: Disk, config: ServerConfig, databases: Mapping[str, DatabaseWorker] | None = None
    ) -> None:
        self._databases = {} if databases is None else databases
        self._disk = disk
        self._config = config
        self._macros = config.macros
        named = self._macros.get("cluster", "default")
        self._declared = {"default", named, *config.names.clusters, *config.topology().clusters}
        self._used: set[str] | None = None
        self._last_listed: set[str] | None = None
        self._lock = asyncio.Lock()

    async def listed(self) -> list[dict[str, Any]]:
        """See `ListClusters`."""
        async with self._lock:
            self._last_listed = self._declared | await self._loaded() | set(self._databases)
            members = {
                name: {"members": [*map(asdict, await worker.current_members())]}
                for name, worker in sorted(self._databases.items())
            }
            return [self._row(name) | members.get(name, {}) for name in sorted(self._last_listed)]

    def describe(self, text: str) -> dict[str, Any]:
        """See `DescribeCluster`. Raises NoElementsInConfig for an unknown macro."""
        port = self._config.native_port
        name = expanded(text, self._macros)
        row = self._row(name) | ({"native_port": port} if port else {})
        if self._config.topology().clusters and name not in self._declared and name not in self._databases:
            row["is_unconfigured"] = True
        return row

    def layout(self, text: str) -> tuple[Shard, ...]:
        """Return the shards of a cluster name, which may contain macros. Raises BadArguments for an unknown macro."""
        with as_engine_argument():
            return self._shards(expanded(text, self._macros)) or (Shard((self._config.name,)),)

    def _row(self, name: str) -> dict[str, Any]:
        return {"name": name, "shards": [asdict(each) for each in self._shards(name)]}

    def _shards(self, name: str) -> tuple[Shard, ...]:
        """A declared name hides the cluster of a database (Context.cpp, `tryGetCluster`)."""
        if name in self._databases and name not in self._declared:
            return shards_of(self._databases[name].members) or (Shard((self._config.name,)),)
        return self._config.topology().layout(name)

    async def use(self, text: str) -> dict[str, Any]:
        """See `UseCluster`. Raises NoElementsInConfig for an unknown macro."""
        name = expanded(text, self._macros)
        if worker := self._databases.get(name):
            await worker.current_members()
            return {"name": name, "is_declared": True, "was_missed": False}
        if name not in self._declared:
            await to_the_end(self._add(name))
        was_missed = self._last_listed is not None and name not in self._last_listed
        return {"name": name, "is_declared": name in self._declared, "was_missed": was_missed}

    async def _add(self, name: str) -> None:
        async with self._lock:
            if name not in (used := await self._loaded()):
                data = versioned_json.encode({"names": sorted({*used, name})}, _FORMAT_VERSION)
                await self._disk.write(f"{_FILE}.tmp", data)
                await self._disk.fsync(f"{_FILE}.tmp")
                await self._disk.rename(f"{_FILE}.tmp", _FILE, fsync=True)
                used.add(name)

    async def _loaded(self) -> set[str]:
        if self._used is None:
            data = await self._disk.read(_FILE) if await self._disk.exists(_FILE) else None
            try:
                self._used = set(map(str, versioned_json.decode(data, _FORMAT_VERSION)["names"] if data else ()))
            except (ValueError, KeyError, TypeError, versioned_json.NewerFormat):
                _log.warning("Ignoring the unreadable %s. ON CLUSTER lists its names again", _FILE)
                self._used = set()
        return self._used
