"""Deleting a part succeeds when its folder is gone or is being deleted by another task."""

import asyncio

import pytest

from tests.support.cluster import FOLDER


@pytest.mark.parametrize("ways", [("cleanup", "drop"), ("drop", "cleanup"), ("cleanup",), ("drop",)])
async def test_the_part_is_gone_and_no_deletion_fails(cluster, ways):
    await cluster.start("r1")
    await cluster.create("r1")
    await cluster.insert("r1", 1)
    await cluster.settled("r1")
    store, image = cluster.state("r1").store, cluster.world.images["r1"]
    part = store.active_parts()[0]
    store.drop(part.name)
    if len(ways) == 1:
        image.remove(f"{FOLDER}/{part.name}")
    await asyncio.gather(
        *(store.delete(part) if way == "cleanup" else store.delete_dropped(part.name) for way in ways)
    )
    assert store.get(part.name) is None
    assert [name for name in image.names(FOLDER) if str(part.name) in name] == []
