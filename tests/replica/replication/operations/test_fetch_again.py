"""A covering part arrives after a broken part is detached and before it is unregistered."""

from __future__ import annotations

import pytest

from replica.api.commands import OptimizeTable
from replica.replication.background.part_check import check_part
from replica.replication.operations.fetch_again import fetch_again
from tests.support.cluster import Cluster, keys_of


@pytest.mark.parametrize("retried", [False, True], ids=["same check", "retried check"])
async def test_only_the_detached_part_is_unregistered(cluster: Cluster, retried: bool) -> None:
    await cluster.start("r1")
    await cluster.create("r1")
    await cluster.insert("r1", 1, 2)
    state = cluster.state("r1")
    broken = state.store.active_parts()[0]
    await cluster.execute("r1", OptimizeTable("default", "t", final=True))
    await state.store.detach(broken, "broken")
    before = set(await cluster.registered("r1"))
    if retried:
        await check_part(state, state.writable_session(), state.puller(), broken.name)
    else:
        await fetch_again(state, state.writable_session(), broken.name, state.puller())
    assert before - set(await cluster.registered("r1")) == {str(broken.name)}
    assert await cluster.keys("r1") == keys_of(1, 2)
