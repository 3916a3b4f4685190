"""With the cache or without, through one broker or two: every verdict is the one that the rules give."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from unittest.mock import patch
from uuid import UUID

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from clickhouse_sim.ingest.partition_log import BrokerSettings, PartitionLog, PushItem, QueueOptions, hash_blocks
from clickhouse_sim.ingest.partition_log.cache import VerificationCache
from clickhouse_sim.ingest.partition_log.log import MEMO_SECONDS
from clickhouse_sim.ingest.partition_log.push import Vouch
from clickhouse_sim.ingest.partition_log.sqlite_storage import SqliteStorage
from tests.clickhouse_sim.ingest.partition_log_databases import START, PostgresDatabase, emptied

SMALL_CACHE = 2_000
PARTITIONS = ("p", "q")


class World:
    """Two brokers on one database, and time."""

    def __init__(self, cache_bytes: int | None, postgres: PostgresDatabase | None = None) -> None:
        self.seconds = 0.0
        self.postgres = postgres
        self.storage = SqliteStorage(":memory:", lambda: int((START + self.seconds) * 1_000_000))
        ids = count(1)
        chosen = BrokerSettings(cache_bytes is not None, cache_bytes or 0)
        self.brokers = [
            PartitionLog(
                postgres.storage() if postgres else self.storage,
                now=lambda: self.seconds,
                new_id=lambda: UUID(int=next(ids)),
                settings=chosen,
            )
            for _ in range(2)
        ]

    def do(self, step: tuple[object, ...]) -> object:
        match step:
            case "push", int(broker), list(items):
                return self.brokers[broker].push([PushItem("queue", id, None, partition) for partition, id in items])
            case "configure", int(broker), int(window), int(retention):
                self.brokers[broker].configure("queue", QueueOptions(window, retention))
            case "time", int(seconds):
                self.seconds += seconds
                if self.postgres:
                    self.postgres.set_clock(START + self.seconds)
            case "retain", int(broker):
                self.brokers[broker].retain()
        return None


BROKER = st.integers(0, 1)
ITEMS = st.lists(st.tuples(st.sampled_from(PARTITIONS), st.integers(0, 12).map(str)), min_size=1, max_size=6)
STEP = st.one_of(
    st.tuples(st.just("push"), BROKER, ITEMS),
    st.tuples(st.just("push"), BROKER, ITEMS),
    st.tuples(st.just("push"), BROKER, ITEMS),
    st.tuples(st.just("time"), st.sampled_from([1, 5, 10, 11, 31, 60])),
    st.tuples(st.just("time"), st.sampled_from([-60, -10, -3])),
    st.tuples(st.just("configure"), BROKER, st.sampled_from([0, 5, 10, 60]), st.sampled_from([0, 3, 20])),
    st.tuples(st.just("retain"), BROKER),
)
HISTORY = st.lists(STEP, max_size=40)


@contextmanager
def sealed_at(hashes: int) -> Iterator[None]:
    """Blocks so small that a short history fills many and sees them expire."""
    with (
        patch.object(hash_blocks, "BLOCK_HASHES", hashes),
        patch.object(hash_blocks, "BLOCK_BYTES", hashes * hash_blocks.HASH_BYTES),
    ):
        yield


@pytest.mark.sample(1)
@pytest.mark.parametrize("block_hashes", [hash_blocks.BLOCK_HASHES, 2])
@pytest.mark.parametrize("cache_bytes", [1 << 29, SMALL_CACHE], ids=["all fits", "under pressure"])
@settings(max_examples=100)
@given(history=HISTORY)
@pytest.mark.slow
def test_with_the_cache_off_every_verdict_is_the_same(
    cache_bytes: int, block_hashes: int, history: list[tuple[object, ...]]
) -> None:
    with sealed_at(block_hashes):
        with_cache, without = World(cache_bytes), World(None)
        for step in history:
            assert with_cache.do(step) == without.do(step), step


@pytest.mark.slow
def test_both_databases_come_to_the_same_verdicts(postgres: Callable[[], str]) -> None:
    address = postgres()

    @settings(max_examples=15)
    @given(history=HISTORY)
    def compared(history: list[tuple[object, ...]]) -> None:
        emptied(address)
        database = PostgresDatabase(address)
        there, here = World(1 << 29, database), World(1 << 29)
        for step in history:
            assert there.do(step) == here.do(step), step
        database.close()

    compared()


@pytest.mark.sample(1)
@pytest.mark.slow
@pytest.mark.parametrize("block_hashes", [hash_blocks.BLOCK_HASHES, 2])
@settings(max_examples=100)
@given(history=HISTORY)
def test_a_vouch_is_true_and_covers_the_window(block_hashes: int, history: list[tuple[object, ...]]) -> None:
    """Nothing that a broker vouched for stands in the sidecar, at or below the watermark and in the window."""
    with sealed_at(block_hashes):
        _see_that_every_vouch_is_true(history)


def _see_that_every_vouch_is_true(history: list[tuple[object, ...]]) -> None:
    world = World(1 << 29)
    world.do(("push", 0, [("p", "first")]))
    for broker in world.brokers:
        cache = broker._cache
        assert cache is not None

        def checked(
            partition_id: int, hashes: list[bytes], cache: VerificationCache = cache, ask: object = cache.vouch
        ) -> Vouch:
            vouch = ask(partition_id, hashes)  # type: ignore[operator]
            with world.storage.transaction() as transaction:
                (partition,) = transaction.lock([partition_id])
                if vouch.verified >= 0 and vouch.window_seconds == partition.options.dedup_window_seconds:
                    now = max(transaction.now(), partition.written_at)
                    found = transaction.first_offsets(
                        partition_id, hashes, partition.txns_start - 1, now - vouch.window_seconds * 1_000_000
                    )
                    assert all(offset > vouch.verified for offset in found.values())
                    first = transaction.first_txns_since(partition_id, now - vouch.window_seconds * 1_000_000)
                    coverage = cache.coverage(partition_id)
                    assert coverage is not None
                    assert first is None or coverage[0] < first
            return vouch

        cache.vouch = checked  # type: ignore[method-assign,assignment]
    for step in history:
        world.do(step)


def test_the_cache_does_vouch() -> None:
    """Or the tests above would prove nothing."""
    world = World(1 << 29)
    for number in range(20):
        world.do(("push", number % 2, [("p", f"{number}")]))
        world.do(("push", number % 2, [("q", f"{number}")]))
    stats = world.brokers[0].stats().cache
    assert stats is not None
    assert stats.narrowed >= stats.asked - 2
    assert stats.hydrations == 2


def test_the_memo_lives_for_30_seconds_and_a_verdict_never_waits_for_it() -> None:
    world = World(1 << 29)
    world.do(("configure", 0, 10, 0))
    world.do(("push", 0, [("p", "a")]))
    world.do(("time", 11))
    world.do(("push", 0, [("p", "b")]))
    world.do(("configure", 1, 60, 0))  # the first broker does not hear of it
    assert world.brokers[0]._state(("queue", "p")).window_seconds == 10
    assert [each.status for each in world.do(("push", 0, [("p", "a")]))] == ["duplicate"]  # type: ignore[attr-defined]
    world.do(("configure", 1, 20, 0))
    assert world.brokers[0]._state(("queue", "p")).window_seconds == 60
    assert MEMO_SECONDS == 30
    world.do(("time", MEMO_SECONDS))
    assert world.brokers[0]._state(("queue", "p")).window_seconds == 20


@pytest.mark.parametrize("count", [1, hash_blocks.BLOCK_HASHES], ids=["hot", "sealed"])
def test_a_block_expires_only_when_its_newest_hash_is_older_than_the_window(count: int) -> None:
    hashes = [number.to_bytes(16) for number in range(count)]
    blocks = hash_blocks.HashBlocks()
    blocks.append(0, 100, b"".join(hashes))
    assert (blocks.expire(100), blocks.has_any(hashes)) == (None, True)
    assert (blocks.expire(101), blocks.has_any(hashes)) == (count - 1, False)
