"""Concurrent writers on PostgreSQL: isolation level, paused writers and locked partitions."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import psycopg
import pytest

from clickhouse_sim.ingest.partition_log import (
    AckItem,
    BrokerSettings,
    PushItem,
    QueueOptions,
    StorageUnavailable,
    open_log,
    postgres_pool,
    postgres_transaction,
)
from clickhouse_sim.ingest.partition_log import log as log_module
from clickhouse_sim.ingest.partition_log.broker import Broker
from clickhouse_sim.ingest.partition_log.client import BrokerClient
from clickhouse_sim.ingest.partition_log.opening import open_storage
from tests.clickhouse_sim.ingest.test_broker_process import Process

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


@pytest.fixture
def address(postgres: Callable[[], str]) -> str:
    return postgres()


def items(id: str, *partitions: str) -> list[PushItem]:
    return [PushItem("q", id, None, partition) for partition in partitions]


@contextmanager
def locked(address: str, *partitions: str) -> Iterator[psycopg.Connection]:
    with psycopg.connect(address) as other:
        other.execute(
            "SELECT 1 FROM partition_log.log_partitions WHERE name = ANY(%s) FOR UPDATE", [list(partitions)]
        )
        yield other


@pytest.mark.parametrize(("level", "cache_bytes"), [("repeatable%5C%20read", 1 << 20), ("serializable", 1000)])
def test_concurrent_pushes_are_exact_under_any_default_isolation(address: str, level: str, cache_bytes: int) -> None:
    address += f"&options=-c%20default_transaction_isolation%3D{level}"
    rng = random.Random(1)
    requests = [items(str(n // 4), *rng.sample("abc", rng.randint(1, 3))) for n in range(300)]
    settings = BrokerSettings(cache_bytes=cache_bytes)
    with (
        closing(open_log(address, settings)) as first,
        closing(open_log(address, settings)) as second,
        ThreadPoolExecutor(6) as threads,
    ):
        results = list(threads.map(lambda n: (first, second)[n % 2].push(requests[n]), range(300)))
        stored = [each.message_id for name in "abc" for each in first.pop("q", name, batch=999).deliveries]
    assert len(stored) == len({(item.partition, item.transaction_id) for request in requests for item in request})
    assert sorted(each.message_id for result in results for each in result if each.status == "queued") == sorted(
        stored
    )


def test_a_paused_writer_is_rolled_back(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with closing(open_log(address)) as log:
        log.push(items("first", "a"))
        monkeypatch.setattr(postgres_pool, "IDLE_TRANSACTION_SECONDS", 1.0)
        offsets = []

        def pause_after_writing() -> None:
            with closing(open_storage(address)) as paused, paused.transaction() as transaction:
                transaction.push_one(transaction.lock([1])[0], [bytes(16)], -1, b"[]")
                offsets.append(log.push(items("second", "a"))[0].offset)

        with pytest.raises(StorageUnavailable):
            pause_after_writing()
        assert (offsets, log.stats().storage.messages) == ([1], 2)


def test_waiting_for_a_lock_times_out(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (postgres_transaction, log_module):
        monkeypatch.setattr(module, "LOCK_WAIT_SECONDS", 0.1)
    with closing(open_log(address)) as log:
        log.push(items("old", "a", "b"))
        log.configure("q", QueueOptions(retention_seconds=1))
        log._storage._rows("UPDATE log_segments SET created_at = 0", ())
        with locked(address, "a"):
            for request in (log.retain, lambda: log.push(items("new", "a", "b")), lambda: log.pop("q")):
                with pytest.raises(StorageUnavailable, match="another transaction has locked"):
                    request()
        assert log.stats().storage.messages == 1  # retention still reached partition b


def test_locked_partitions_do_not_block_the_others(address: str) -> None:
    """More partitions are locked than the pool has connections, and the waiting requests also use the free one."""
    names = [f"p{n}" for n in range(postgres_pool.POOL_SIZE + 2)]
    process = Process(address, "--retention-interval", "0.1")

    def push(name: str) -> list[str]:
        with BrokerClient(process.url) as client:
            return [each.status for each in client.push(items(name, "free", name))]

    try:
        with BrokerClient(process.url) as client, ThreadPoolExecutor(len(names)) as threads:
            client.push(items("first", names[0], "free", *names[1:]))
            with locked(address, *names):
                waiting = [threads.submit(push, name) for name in names]
                while client.stats()["flushes"] <= len(names):
                    assert not any(each.done() for each in waiting)
                    time.sleep(0.01)
                assert client.push(items("second", "free"))[0].offset == 1
                assert client.pop("q").partition == "free"
                assert client.ack([AckItem("q", "first", "free")]) == ["acked"]
                assert not any(each.done() for each in waiting)
            assert [each.result() for each in waiting] == [["queued", "queued"]] * len(names)
    finally:
        process.end()


async def test_only_requests_for_a_locked_partition_leave_the_shared_flush(address: str) -> None:
    broker = Broker(open_log(address), asyncio.to_thread, concurrent=True)
    await asyncio.gather(*(broker.push(items("first", name)) for name in "abc"))
    assert broker.flushes == 1
    with locked(address, "a"):
        pushes = [asyncio.ensure_future(broker.push(items(str(n), name))) for n, name in enumerate("abca")]
        await asyncio.gather(*pushes[1:3])
        assert [each.done() for each in pushes] == [False, True, True, False]
    await broker.close()
    assert [receipt.offset for (receipt,) in await asyncio.gather(*pushes)] == [1, 1, 1, 2]
    assert broker.flushes == 3
