"""The table of an idle replica, with the ways into it that tests of the insert path take."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

import pyarrow as pa

from replica.api.commands import BlockOutcome, InsertOptions
from replica.dedup.tokens import SourceToken
from replica.replication.insert.sink import insert_block, insert_tokens
from replica.replication.state.scan import scan_parts
from replica.storage.telemetry.profile_events import ProfileEvent
from tests.support.cluster import ROOT, Cluster, rows
from tests.support.idle import IdleReplica, activate, idle_replica

IDS = f"{ROOT}/deduplication_hashes"


@dataclass
class IdleTable:
    """A replica of a table partitioned by `k % 2`, writable, in which nothing runs by itself."""

    replica: IdleReplica

    async def insert(
        self, *keys: int, number: int = 0, block: pa.Table | None = None, **options: Any
    ) -> BlockOutcome:
        rows_ = rows(*keys) if block is None else block
        return await insert_block(self.replica.state, InsertOptions(**options), number, rows_)

    async def together(self, *parts: tuple[str, list[int]]) -> BlockOutcome:
        """One block of several asynchronous inserts, each with its token or none."""
        tokens = [SourceToken(len(keys), token) for token, keys in parts]
        block = rows(*[key for _, keys in parts for key in keys])
        return await insert_tokens(self.replica.state, InsertOptions(), tokens, block, is_async=True)

    async def keys(self) -> list[int]:
        return sorted((await scan_parts(self.replica.table.state, ["k"])).column("k").to_pylist())

    async def ids(self) -> list[str]:
        return await self.replica.session.children(IDS)

    def count(self, event: ProfileEvent) -> int:
        return self.replica.state.server.events[event]


@contextlib.asynccontextmanager
async def idle_table(cluster: Cluster, name: str = "r1", **settings: str) -> AsyncIterator[IdleTable]:
    """A replica of that name; `settings` are those of the table."""
    async with idle_replica(cluster, name, settings=settings) as replica:
        activate(replica.state, replica.session)
        yield IdleTable(replica)
