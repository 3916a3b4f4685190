"""Derives from client and operator results which blocks a view must have and may have processed.

A view processes inserts on its own replica while it exists. A request without a response may have taken effect at any
later time, or never.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Sequence
from dataclasses import dataclass
from math import inf

import pyarrow as pa

from clickhouse_sim.simulation.harness.client import InsertClient
from clickhouse_sim.simulation.model.client_history import ROWS_PER_BLOCK
from clickhouse_sim.simulation.world.fault_state import ClientBehavior
from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus
from replica.dedup.tokens import SourceToken

_KNOWN = (InsertStatus.STORED, InsertStatus.DUPLICATE)

Block = tuple[int, SourceToken]
"""A block by its number, and what it was known by."""


@dataclass(slots=True)
class _Life:
    """The lifetime of a view on one replica: when its CREATE and its DROP were first sent, and when executed."""

    creating: float
    created: float = inf
    dropping: float = inf
    dropped: float = inf


@dataclass(slots=True)
class _Attempt:
    """One insert attempt. `until` is the time of its acknowledgement, `latest` the last time at which it can have an
    effect, and `covered` the view targets that the acknowledgement covers."""

    replica: str
    blocks: tuple[Block, ...]
    since: float
    until: float = inf
    latest: float = inf
    covered: frozenset[str] = frozenset()


class SeenByViews:
    """Views are known by their numbers. Seconds are those of the running loop."""

    def __init__(self) -> None:
        self._lives: dict[tuple[str, int], list[_Life]] = {}
        self._attempts: list[_Attempt] = []

    # --- the operator's statements ---------------------------------------------------------------------------

    def is_there(self, replica: str, view: int) -> bool:
        """As far as the last statement about it was answered."""
        lives = self._lives.get((replica, view))
        return lives is not None and lives[-1].dropping == inf

    def creating(self, replica: str, view: int) -> None:
        self._lives.setdefault((replica, view), []).append(_Life(_now()))

    def created(self, replica: str, view: int) -> None:
        self._lives[replica, view][-1].created = _now()

    def dropping(self, replica: str, view: int) -> None:
        self._lives[replica, view][-1].dropping = _now()

    def dropped(self, replica: str, view: int) -> None:
        self._lives[replica, view][-1].dropped = _now()

    # --- the clients' inserts --------------------------------------------------------------------------------

    def watch(self, client: InsertClient, client_behavior: ClientBehavior) -> InsertClient:
        """The same client, whose inserts are noted from now on."""
        return _Watched(client, client_behavior, self._attempts)

    # --- expected rows ---------------------------------------------------------------------------------------

    def at_least(self, target: str, views: Sequence[int]) -> Counter[int]:
        """Return how often each block, by number, must have reached a target through these views."""
        seen: set[Block] = set()
        for attempt in self._attempts:
            if attempt.until < inf and all(self._was_there(attempt, view) for view in views):
                seen.update(attempt.blocks)
            if target in attempt.covered:
                seen.update(attempt.blocks)
        return Counter(number for number, _ in seen)

    def at_most(self, views: Sequence[int]) -> Counter[int]:
        """Return how often each block can have passed these views: once for each token."""
        seen: set[Block] = set()
        for attempt in self._attempts:
            if all(self._can_have_been_there(attempt, view) for view in views):
                seen.update(attempt.blocks)
        return Counter(number for number, _ in seen)

    def _was_there(self, attempt: _Attempt, view: int) -> bool:
        lives = self._lives[attempt.replica, view]
        return any(life.created <= attempt.since and attempt.until <= life.dropping for life in lives)

    def _can_have_been_there(self, attempt: _Attempt, view: int) -> bool:
        lives = self._lives[attempt.replica, view]
        return any(life.creating <= attempt.latest and attempt.since <= life.dropped for life in lives)


@dataclass(frozen=True)
class _Watched:
    client: InsertClient
    client_behavior: ClientBehavior
    attempts: list[_Attempt]

    async def insert(
        self, replica: str, table: str, options: InsertOptions, block: pa.Table, source_number: int = 0
    ) -> BlockOutcome:
        token = SourceToken(block.num_rows, options.insert_deduplication_token, source_number)
        inserting = self.client.insert(replica, table, options, block, source_number)
        return await self._noted(replica, block, [token], inserting, ignores_errors=options.ignores_view_errors)

    async def insert_together(
        self, replica: str, table: str, tokens: Sequence[SourceToken], block: pa.Table
    ) -> BlockOutcome:
        return await self._noted(replica, block, tokens, self.client.insert_together(replica, table, tokens, block))

    async def _noted(
        self,
        replica: str,
        block: pa.Table,
        tokens: Sequence[SourceToken],
        inserting: Awaitable[BlockOutcome],
        *,
        ignores_errors: bool = False,
    ) -> BlockOutcome:
        numbers = block["k"].to_pylist()[::ROWS_PER_BLOCK]
        blocks = tuple(zip((key // ROWS_PER_BLOCK for key in numbers), tokens, strict=True))
        attempt = _Attempt(replica, blocks, _now())
        self.attempts.append(attempt)
        sent_twice = self.client_behavior.sends_twice
        outcome = await inserting
        attempt.covered = _covered_targets(outcome)
        # An insert that has ignored a failed view guarantees only the targets that it has covered.
        has_ignored = ignores_errors and any(view.is_ignored for view in outcome.views)
        if outcome.status in _KNOWN and not has_ignored:
            attempt.until = _now()
            attempt.latest = inf if sent_twice else attempt.until
        return outcome


def _covered_targets(outcome: BlockOutcome) -> frozenset[str]:
    return frozenset(
        view.table
        for view in outcome.views
        if not view.error and view.parts and all(part.status in _KNOWN for part in view.parts)
    )


def _now() -> float:
    return asyncio.get_running_loop().time()
