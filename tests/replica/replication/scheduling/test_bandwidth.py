"""Bandwidth limits on fetches and sends. The expected behaviour of fetches was observed on ClickHouse 26.11."""

from __future__ import annotations

import asyncio
import random

import pytest

from replica.api.commands import Action
from replica.api.errors import ClickHouseError
from replica.definition.metadata.settings import MergeTreeSettings, ServerSettings
from tests.support.cluster import Cluster, eventually, let_run

FETCHES, SENDS = "max_replicated_fetches_network_bandwidth", "max_replicated_sends_network_bandwidth"
CREATE = "CREATE TABLE {} (k UInt64) ENGINE = ReplicatedMergeTree ORDER BY k SETTINGS {}"
NO_MERGES = "max_bytes_to_merge_at_max_space_in_pool = 1"
RUNNING = "SELECT table, total_size_bytes_compressed, progress FROM system.replicated_fetches"


async def start(cluster: Cluster, tables: str = "t", **settings: int) -> None:
    await cluster.start("r1", "r2")
    for table in tables:
        await cluster.sql(CREATE.format(table, ", ".join([NO_MERGES, *(f"{k} = {v}" for k, v in settings.items())])))


async def insert(cluster: Cluster, seed: int, table: str = "t") -> None:
    numbers = random.Random(seed)
    await cluster.sql(
        f"INSERT INTO {table} VALUES {','.join(f'({numbers.getrandbits(63)})' for _ in range(500))}", "r1"
    )


async def seconds_until_fetched(cluster: Cluster, parts: int = 1) -> float:
    loop = asyncio.get_running_loop()
    started = loop.time()
    await eventually(lambda: len(cluster.parts("r2")) == parts, 1000)
    return loop.time() - started


async def reasons(cluster: Cluster) -> list[str]:
    rows = await cluster.sql("SELECT postpone_reason FROM system.replication_queue WHERE num_tries = 0", "r2")
    return [reason for (reason,) in rows]


@pytest.mark.parametrize("setting", [FETCHES, SENDS, f"{FETCHES}_for_server", f"{SENDS}_for_server"])
async def test_a_fetch_takes_its_size_over_the_limit_even_beyond_the_timeout(cluster: Cluster, setting: str) -> None:
    if setting.endswith("_for_server"):
        cluster.settings = ServerSettings.from_text({setting: "20"})
        await start(cluster)
    else:
        await start(cluster, **{setting: 20})
    await insert(cluster, 1)
    await let_run(2)
    ((_, size, progress),) = await cluster.sql(RUNNING, "r2")
    assert progress == 0
    assert size / 20 > 2 * cluster.settings.replicated_fetches_timeout_seconds
    assert 2 + await seconds_until_fetched(cluster) == pytest.approx(size / 20 - 1, abs=1)  # a second's burst is free


async def test_a_throttled_fetch_postpones_the_next_of_its_table_only(cluster: Cluster) -> None:
    await start(cluster, "tu", **{FETCHES: 200})
    await insert(cluster, 1)
    await let_run(2)
    await insert(cluster, 2)
    await insert(cluster, 3, "u")
    await let_run(2)
    assert sorted(table for table, _, _ in await cluster.sql(RUNNING, "r2")) == ["t", "u"]
    assert await reasons(cluster) == [
        "Not executing fetch of part all_1_1_0 because fetches have already throttled by network settings "
        f"<{FETCHES}> or <{FETCHES}_for_server>."
    ]
    await seconds_until_fetched(cluster, parts=2)


async def test_the_limit_of_the_server_postpones_other_tables_until_a_fetch_without_a_slot_ends(
    cluster: Cluster,
) -> None:
    cluster.settings = ServerSettings(max_replicated_fetches_network_bandwidth_for_server=200)
    await start(cluster, "tu")
    await cluster.sql("SYSTEM STOP REPLICATION QUEUES u", "r2")
    await insert(cluster, 1, "u")
    ((path,),) = await cluster.sql("SELECT zookeeper_path FROM system.replicas WHERE table = 'u'", "r2")
    fetching = asyncio.create_task(cluster.sql(f"ALTER TABLE u FETCH PARTITION tuple() FROM '{path}'", "r2"))
    await let_run(2)
    await insert(cluster, 2)
    await let_run(2)
    assert any("throttled" in reason for reason in await reasons(cluster))
    await fetching
    await let_run(2)
    assert [table for table, _, _ in await cluster.sql(RUNNING, "r2")] == ["t"]


async def test_slow_sends_fill_the_pool(cluster: Cluster) -> None:
    cluster.settings = ServerSettings(background_fetches_pool_size=2)
    await start(cluster, **{SENDS: 200})
    for seed in range(3):
        await insert(cluster, seed)
    await let_run(2)
    assert await reasons(cluster) == [
        "Not executing fetch of part all_2_2_0 because 2 fetches already executing, max 2."
    ]
    assert await seconds_until_fetched(cluster, parts=3) > 3 * 4000 / 200 - 3


@pytest.mark.parametrize("event", ["sender crashes", "sends stop", "fetches stop"])
async def test_a_slow_transfer_can_be_interrupted(cluster: Cluster, event: str) -> None:
    await start(cluster, **{SENDS: 200})
    await insert(cluster, 1)
    await let_run(2)
    if event == "sender crashes":
        await cluster.kill("r1")
    elif event == "sends stop":
        await cluster.stop_action("r1", Action.REPLICATED_SENDS)
    else:
        await cluster.stop_action("r2", Action.FETCHES)
    await let_run(100)
    assert cluster.parts("r2") == []
    assert await cluster.sql("SELECT last_exception != '' FROM system.replication_queue", "r2") == [(1,)]


async def test_a_changed_limit_applies_after_a_restart_of_the_replica(cluster: Cluster) -> None:
    await start(cluster, **{FETCHES: 200})
    await cluster.sql(f"ALTER TABLE t MODIFY SETTING {FETCHES} = 0")
    await insert(cluster, 1)
    assert await seconds_until_fetched(cluster) > 15
    await cluster.sql("SYSTEM RESTART REPLICA t", "r2")
    await insert(cluster, 2)
    assert await seconds_until_fetched(cluster, parts=2) < 2


@pytest.mark.parametrize(
    ("name", "text", "value"),
    [
        (FETCHES, "10M", 10_000_000),
        (SENDS, "1Ki", 1024),
        (FETCHES, "1000000.0", 1_000_000),
        ("sleep_before_commit_local_part_in_replicated_table_ms", "1K", 1000),
    ],
)
def test_spellings_that_earlier_releases_stored_are_read(name: str, text: str, value: int) -> None:
    assert getattr(MergeTreeSettings.from_text({name: text}), name) == value


def test_a_limit_must_be_a_number() -> None:
    with pytest.raises(ClickHouseError):
        MergeTreeSettings.from_text({FETCHES: "fast"})
    assert ServerSettings.from_text({f"{FETCHES}_for_server": "1250000000", f"{SENDS}_for_server": "0"})
