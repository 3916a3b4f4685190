"""A covering part arrives after a broken part is detached and before it is unregistered."""

from __future__ import annotations

import pytest

from replica.api.commands import OptimizeTable
from replica.background.part_check import check_part
from replica.operations.fetch_again import fetch_again
from tests.support.small_world import SmallWorld, keys_of, play


@pytest.mark.parametrize("retried", [False, True], ids=["same check", "retried check"])
def test_only_the_detached_part_is_unregistered(retried: bool) -> None:
    async def scenario(small: SmallWorld) -> None:
        await small.start("r1")
        await small.create("r1")
        await small.insert("r1", 1, 2)
        state = small.state("r1")
        broken = state.store.active_parts()[0]
        await small.execute("r1", OptimizeTable("default", "t", final=True))
        await state.store.detach(broken, "broken")
        before = set(await small.registered("r1"))
        if retried:
            await check_part(state, state.writable_session(), state.puller(), broken.name)
        else:
            await fetch_again(state, state.writable_session(), broken.name, state.puller())
        assert before - set(await small.registered("r1")) == {str(broken.name)}
        assert await small.keys("r1") == keys_of(1, 2)

    play(scenario)
