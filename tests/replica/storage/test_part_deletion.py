"""Deleting a part succeeds when its folder is gone or is being deleted by another task."""

import asyncio

import pytest

from tests.support.small_world import FOLDER, simulated


@pytest.mark.parametrize("ways", [("cleanup", "drop"), ("drop", "cleanup"), ("cleanup",), ("drop",)])
@simulated
async def test_the_part_is_gone_and_no_deletion_fails(small, ways):
    await small.start("r1")
    await small.create("r1")
    await small.insert("r1", 1)
    await small.settled("r1")
    store, image = small.state("r1").store, small.world.images["r1"]
    part = store.active_parts()[0]
    store.drop(part.name)
    if len(ways) == 1:
        image.remove(f"{FOLDER}/{part.name}")
    await asyncio.gather(
        *(store.delete(part) if way == "cleanup" else store.delete_dropped(part.name) for way in ways)
    )
    assert store.get(part.name) is None
    assert [name for name in image.names(FOLDER) if str(part.name) in name] == []
