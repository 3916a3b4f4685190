"""An uncommitted part is discarded even if the session ends while it is being deleted."""

import asyncio

from replica.protocol.part_name import PartName


async def test_the_part_does_not_stay_pre_active(cluster, monkeypatch):
    await cluster.start("r1")
    await cluster.create("r1")
    await cluster.insert("r1", 1)
    state, disk, name = cluster.state("r1"), cluster.world.life("r1").disk, PartName.parse("0_9_9_0")
    await state.store.publish(await state.store.copy(state.store, state.store.active_parts()[0]), name, state.now())
    rename, session = disk.rename, state.writable_session()

    async def rename_as_the_session_ends(*paths, **options):
        cluster.world.service.expire(session.session_id)
        await asyncio.sleep(1)
        await rename(*paths, **options)

    monkeypatch.setattr(disk, "rename", rename_as_the_session_ends)
    state.unsettled_parts.add(name)
    await asyncio.sleep(10)
    assert not session.alive
    assert state.store.get(name) is None
