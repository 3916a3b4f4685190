"""Decide that this replica has finished a mutation (ReplicatedMergeTreeQueue.cpp, `tryFinalizeMutations`)."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from itertools import takewhile

from coordinator.api import CoordinationError, NoNode, SessionLost, Set
from replica.api.errors import ClickHouseError, LogicalError
from replica.protocol.znodes import sequence_number
from replica.replication.keeper.session import ServerSession
from replica.replication.state.mutations import Mutation
from replica.replication.state.replicated import Puller, TableState

log = logging.getLogger(__name__)

_SHORTEST_SECONDS, _LONGEST_SECONDS = 0.02, 5.0


async def finalise_mutations(state: TableState, session: ServerSession, puller: Puller) -> None:
    """Finish mutations and advance `mutation_pointer`, until the session is lost."""
    pointer, seconds = "", _SHORTEST_SECONDS
    while True:
        candidates = [each for each in state.mutations.unfinished() if not state.has_parts_to_do(each)]
        if not candidates and _last_done(state) <= pointer:
            await state.mutations.wait(None)
            continue
        finished = []
        try:
            finished = await _finished(state, session, puller, candidates) if candidates else []
            if (last := _last_done(state, *finished)) > pointer:
                if (await session.get(state.znodes.mutation_pointer))[0] < last.encode():
                    await session.multi_checked([Set(state.znodes.mutation_pointer, last.encode())])
                pointer = last
        except SessionLost:
            return
        except LogicalError:
            raise
        except (ClickHouseError, CoordinationError) as problem:
            log.info("%s: cannot finish mutations: %s", state.full_name, problem)
        for mutation in finished:
            state.mutations.finish(mutation, state.now())
            state.queue_changed.set()  # the next ALTER may have waited for it
            if mutation.entry.alter_version >= 0:
                state.parts_changed.set()  # and so may the assignment of later mutations
        if finished:
            seconds = _SHORTEST_SECONDS
        else:
            await asyncio.sleep(seconds)
            seconds = min(2 * seconds, _LONGEST_SECONDS)


def _last_done(state: TableState, *finished: Mutation) -> str:
    """The pointer never passes an unfinished mutation, which could then be cleaned up before it is applied."""
    done = takewhile(lambda each: each.is_done or each in finished, state.mutations)
    return max((each.id for each in done), default="")


async def _finished(
    state: TableState, session: ServerSession, puller: Puller, candidates: list[Mutation]
) -> list[Mutation]:
    """Locks are listed before the pull, so an earlier block is either still locked or in the queue."""
    locks: list[tuple[str, int]] = []
    for partition in sorted({name for each in candidates for name in each.entry.block_numbers}):
        with suppress(NoNode):
            names = await session.children(state.znodes.table.partition(partition))
            locks += [(partition, sequence_number(name)) for name in names if name.startswith("block-")]
    await puller.pull()
    return [
        each
        for each in candidates
        if all(number >= each.number_in(partition) for partition, number in locks) and not state.has_parts_to_do(each)
    ]


async def reset_progress(state: TableState, session: ServerSession) -> None:
    """Call before cloning a replica, whose parts may lack mutations that this one had finished."""
    if (await session.get(state.znodes.mutation_pointer))[0]:
        await session.multi_checked([Set(state.znodes.mutation_pointer, b"")])
    for mutation in state.mutations:
        mutation.is_done, mutation.finish_time = False, 0
