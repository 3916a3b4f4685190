"""How a broker fuses what comes while its database is busy."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar
from uuid import uuid4

import pytest

from clickhouse_sim.ingest.partition_log import PartitionLog, PushItem, Receipt, StorageUnavailable, broker
from clickhouse_sim.ingest.partition_log.sqlite_storage import SqliteStorage

pytestmark = pytest.mark.real_time

T = TypeVar("T")


async def at_once(work: Callable[[], T]) -> T:
    return work()


def pushed(made: broker.Broker, *ids: str) -> list[asyncio.Task[list[Receipt]]]:
    """A request for each id."""
    return [asyncio.ensure_future(made.push([PushItem("q", id, "x" * 98)])) for id in ids]


@pytest.fixture
def log() -> PartitionLog:
    return PartitionLog(SqliteStorage(":memory:"), now=lambda: 0.0, new_id=uuid4)


@pytest.mark.parametrize(
    ("limit", "value", "flushes"),
    [
        ("LARGEST_FLUSH", 5, 1),
        ("LARGEST_FLUSH", 2, 3),
        ("LARGEST_FLUSH_BYTES", 299, 3),
        ("LARGEST_FLUSH_BYTES", 99, 5),
    ],
)
async def test_a_flush_ends_at_so_many_items_or_bytes_but_a_request_is_whole(
    log: PartitionLog, monkeypatch: pytest.MonkeyPatch, limit: str, value: int, flushes: int
) -> None:
    monkeypatch.setattr(broker, limit, value)
    made = broker.Broker(log, at_once)
    receipts = await asyncio.gather(*pushed(made, *"abcde"))
    assert [receipt.offset for (receipt,) in receipts] == [0, 1, 2, 3, 4]
    assert made.flushes == flushes


async def test_requests_of_a_flush_share_its_failure_and_the_next_ones_do_not(
    log: PartitionLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    made = broker.Broker(log, at_once)
    with monkeypatch.context() as broken:
        broken.setattr(log, "flush", lambda items: (_ for _ in ()).throw(StorageUnavailable("gone")))
        ended = await asyncio.gather(*pushed(made, *"ab"), return_exceptions=True)
    assert [str(each) for each in ended] == ["gone", "gone"]
    ((receipt,),) = await asyncio.gather(*pushed(made, "a"))
    assert receipt.status == "queued"
