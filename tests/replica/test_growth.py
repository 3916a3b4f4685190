"""The work of a statement, counted in function calls, grows no faster than the number of parts that it changes."""

from __future__ import annotations

import asyncio
import cProfile
from collections.abc import Awaitable

import pyarrow as pa
import pytest

from replica.api.commands import InsertOptions
from replica.api.rows import InsertBlock
from tests.support.cluster import Cluster
from tests.support.paths import ROOT

MUTATION = "ALTER TABLE {} APPLY DELETED MASK SETTINGS mutations_sync = 1"
PARTITIONS = "PARTITION BY k ORDER BY k"
ONE_PARTITION = "ORDER BY k SETTINGS max_bytes_to_merge_at_max_space_in_pool = 1"


async def calls_of(work: Awaitable[object]) -> int:
    """Count the calls of functions in `replica/`."""
    with cProfile.Profile() as profile:
        await work
    folder = str(ROOT / "replica")
    return sum(
        each.callcount for each in profile.getstats() if getattr(each.code, "co_filename", "").startswith(folder)
    )


async def create(cluster: Cluster, name: str, engine: str, parts: int) -> None:
    await cluster.sql(f"CREATE TABLE {name} (k UInt64) ENGINE = {engine}")
    for key in range(parts):
        await cluster.server("r1").insert(
            InsertBlock("default", name, InsertOptions(), 0, pa.table({"k": pa.array([key], "uint64")}))
        )
    await cluster.settled()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "engine", "few"),
    [
        (MUTATION, f"ReplicatedMergeTree {PARTITIONS}", 10),
        (MUTATION, f"ReplicatedMergeTree {ONE_PARTITION}", 12),
        (MUTATION, f"MergeTree {PARTITIONS}", 10),
        ("TRUNCATE TABLE {}", f"ReplicatedMergeTree {PARTITIONS}", 10),
        ("TRUNCATE TABLE {}", f"MergeTree {ONE_PARTITION}", 10),
        ("OPTIMIZE TABLE {} FINAL", f"ReplicatedMergeTree {PARTITIONS}", 10),
    ],
    ids=["mutation", "mutation-one-partition", "mutation-plain", "truncate", "truncate-plain", "optimize"],
)
async def test_calls_per_part_do_not_grow(cluster: Cluster, statement: str, engine: str, few: int) -> None:
    await cluster.start("r1")
    per_part = []
    for name, parts in (("few", few), ("many", 5 * few)):
        await create(cluster, name, engine, parts)
        per_part.append(await calls_of(cluster.sql(statement.format(name))) / parts)
    assert per_part[1] <= 1.3 * per_part[0]


@pytest.mark.parametrize("engine", ["ReplicatedMergeTree", "MergeTree"])
async def test_a_merge_does_not_wake_other_tables(cluster: Cluster, engine: str) -> None:
    await cluster.start("r1")
    for name in ("busy", "idle"):
        await create(cluster, name, f"{engine} ORDER BY k", 2)
    await asyncio.sleep(1)
    idle = cluster.server("r1")._share.tables["default", "idle"]
    wake_up = getattr(idle, "queue_changed", idle.parts_changed)
    assert wake_up not in idle.server.pools.merges_mutations._wake_ups
