"""The three pools of a server: fetches, merges and mutations, and everything else.

A slow merge never delays a fetch, because they never share slots (StorageReplicatedMergeTree.cpp,
`scheduleDataProcessingJob`; sizes in ServerSettings.cpp).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from replica.definition.metadata.settings import ServerSettings
from replica.protocol.log_entry import EntryType
from replica.protocol.pool_kinds import PoolKind, pool_of
from replica.replication.scheduling.throttler import Throttler


class Pool:
    """A fixed number of slots. Freeing one wakes the waiters."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.running = 0
        self._wake_ups: list[asyncio.Event] = []

    def try_start(self) -> bool:
        """Take a slot if there is one."""
        if self.running >= self.capacity:
            return False
        self.running += 1
        return True

    def finish(self) -> None:
        """Give the slot back."""
        self.running -= 1
        self.wake()

    def wake(self) -> None:
        """Make the waiters look at their queues again."""
        for wake_up in self._wake_ups:
            wake_up.set()

    @contextmanager
    def waking_when_free(self, wake_up: asyncio.Event) -> Iterator[None]:
        """Set the event at every slot that is freed during the `with` block."""
        self._wake_ups.append(wake_up)
        try:
            yield
        finally:
            self._wake_ups.remove(wake_up)


class NoFreeSlot(Exception):
    """An attempt turned out to be work for another pool, and that one is full: its entry waits for a slot there."""


class Slot:
    """A place that was taken in a pool, for one attempt from its start to its end."""

    def __init__(self, pool: Pool) -> None:
        self.pool = pool

    def move_to(self, pool: Pool) -> None:
        """Take a place there instead. Raises NoFreeSlot, and stays where it is."""
        if pool is self.pool:
            return
        if not pool.try_start():
            raise NoFreeSlot
        self.pool.finish()
        self.pool = pool

    def give_back(self) -> None:
        self.pool.finish()


class Pools:
    """The pools and the bandwidth that all tables of a server share."""

    def __init__(self, settings: ServerSettings) -> None:
        self.fetches = Pool(settings.background_fetches_pool_size)
        self.merges_mutations = Pool(settings.merges_mutations_at_once)
        self.common = Pool(settings.background_common_pool_size)
        self.fetch_throttler = Throttler(settings.max_replicated_fetches_network_bandwidth_for_server)
        self.send_throttler = Throttler(settings.max_replicated_sends_network_bandwidth_for_server)
        self.by_kind = {
            PoolKind.FETCH: self.fetches,
            PoolKind.MERGE: self.merges_mutations,
            PoolKind.COMMON: self.common,
        }

    def of(self, entry_type: EntryType) -> Pool:
        """The pool whose slots entries of this type take."""
        return self.by_kind[pool_of(entry_type)]

    @contextmanager
    def waking_when_free(self, wake_up: asyncio.Event) -> Iterator[None]:
        """As `Pool.waking_when_free`, for a slot of any of them."""
        with ExitStack() as stack:
            for pool in (self.fetches, self.merges_mutations, self.common):
                stack.enter_context(pool.waking_when_free(wake_up))
            yield
