"""Clients that insert blocks and retry on any replica until they are acknowledged.

Each block always uses the same method: alone, in a multi-block INSERT, with a token, batched with another block, or
as one of two concurrent asynchronous inserts. A token may change once, which makes the same rows a new block.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from clickhouse_sim.simulation.harness.client import InsertClient
from clickhouse_sim.simulation.harness.waiting import pause
from clickhouse_sim.simulation.model.client_history import ROWS_PER_BLOCK, InsertHistory, Way, block_of
from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus
from replica.api.errors import ClickHouseError, TooFewLiveReplicas
from replica.dedup.tokens import SourceToken
from replica.protocol.part_name import PartName
from replica.storage.runtime.environment import Chance

NO_QUORUM = (InsertOptions(),)
MOSTLY_NO_QUORUM = (
    *([InsertOptions()] * 4),
    InsertOptions(insert_quorum="auto", insert_quorum_timeout=5000),
    InsertOptions(insert_quorum="2", insert_quorum_timeout=5000, insert_quorum_parallel=False),
    InsertOptions(insert_quorum="3", insert_quorum_timeout=5000),
)
"""What an insert may wait for; most wait for nothing."""
ALL_QUORUMS = (
    InsertOptions(),
    *(
        InsertOptions(insert_quorum=size, insert_quorum_timeout=milliseconds, insert_quorum_parallel=parallel)
        for size in ("auto", "2", "3")
        for milliseconds in (500, 5000, 60_000)  # the last lets a wait end because members have died
        for parallel in (False, True)
    ),
)
"""The same where quorums are what matters."""
_ASYNCHRONOUS = (
    InsertOptions(async_insert=True),
    *(
        InsertOptions(
            async_insert=True,
            async_insert_use_adaptive_busy_timeout=False,
            async_insert_busy_timeout_max_ms=milliseconds,
        )
        for milliseconds in (10, 2000)
    ),
)
"""How long asynchronous inserts wait for others; first as a server does it where nothing is said."""
_KNOWN = (InsertStatus.STORED, InsertStatus.DUPLICATE)


async def insert_blocks(
    client: InsertClient,
    chance: Chance,
    replicas: list[str],
    numbers: range,
    pause_seconds: int,
    history: InsertHistory,
    *,
    rows_twice: bool = True,
    quorums: Sequence[InsertOptions] = MOSTLY_NO_QUORUM,
) -> None:
    """Insert the blocks one after another, each until it is acknowledged; now and then once more after that.

    With `rows_twice` a block may be inserted again under another token. What an insert waits for is drawn from
    `quorums`. Asynchronously a block waits for those of other clients, so the rows of a part are not known in
    advance.
    """
    inserting = _Inserting(client, chance, replicas, history, rows_twice, quorums)
    left = list(numbers)
    while left:
        way = chance.choose("way to insert", tuple(Way))
        taken, left = (left[:2], left[2:]) if way.is_async else (left[:1], left[1:])
        if way is Way.ASYNCHRONOUSLY:
            await inserting.insert_asynchronously(taken)
        else:
            await inserting.insert(way, taken)
        await pause(chance, pause_seconds, "pause between inserts")


@dataclass(frozen=True)
class _Inserting:
    client: InsertClient
    chance: Chance
    replicas: list[str]
    history: InsertHistory
    rows_twice: bool
    quorums: Sequence[InsertOptions]

    async def insert(self, way: Way, numbers: list[int]) -> None:
        """Until all are acknowledged; of several, one alone or all of them, whether some are known or not."""
        token = f"token of {numbers[0]}" if way is Way.BY_TOKEN else ""
        quorum = InsertOptions() if way is Way.TOGETHER else self.chance.choose("quorum", self.quorums)
        left = list(numbers)
        while left:
            some = self.chance.choose("blocks at a time", (left[:1], numbers)) if len(numbers) > 1 else left
            status = await self._until_known(way, some, token, quorum)
            self.history.acknowledged |= dict.fromkeys([each for each in some if each in left], status)
            left = [number for number in left if number not in some]
        if self.chance.choose("retry after success", (False, False, False, True)):
            await self._until_known(way, numbers, token, quorum)
        if (
            self.rows_twice
            and way is Way.BY_TOKEN
            and self.chance.choose("same rows, other token", (False, False, True))
        ):
            await self._until_known(way, numbers, f"other {token}", quorum)

    async def insert_asynchronously(self, numbers: list[int]) -> None:
        """All at once, in inserts that may wait for each other, until all are known; now and then once more."""
        parallel = tuple(each for each in self.quorums if each.insert_quorum_parallel)  # there is no other for them
        quorum = self.chance.choose("quorum", parallel)
        for number in numbers:
            self.history.note(number, Way.ASYNCHRONOUSLY, token_of(Way.ASYNCHRONOUSLY, number))
        await self._until_all_known(numbers, quorum)
        if self.chance.choose("retry after success", (False, False, False, True)):
            await self._until_all_known(numbers, quorum)

    async def _until_all_known(self, numbers: list[int], quorum: InsertOptions) -> None:
        """A queued block is not known yet: it is sent again, with what else is not, and waited for."""
        left, waits = numbers, self.chance.choose("waits for an asynchronous insert", (True, True, False))
        while left:
            replica = self.chance.choose("replica to insert into", self.replicas)
            options = replace(
                self.chance.choose("busy timeout", _ASYNCHRONOUS),
                wait_for_async_insert=waits,
                insert_quorum=quorum.insert_quorum,
                insert_quorum_timeout=quorum.insert_quorum_timeout,
            )
            statuses = await asyncio.gather(*(self._try_queued(replica, options, number) for number in left))
            ended = {number: status for number, status in zip(left, statuses, strict=True) if status in _KNOWN}
            self.history.acknowledged |= ended
            if InsertStatus.UNKNOWN in statuses:
                await asyncio.sleep(1)
            left, waits = [number for number in left if number not in ended], True

    async def _try_queued(self, replica: str, options: InsertOptions, number: int) -> InsertStatus:
        options = replace(options, insert_deduplication_token=token_of(Way.ASYNCHRONOUSLY, number).by_user)
        with suppress(ClickHouseError):
            return self.history.status_of(await self.client.insert(replica, "t", options, block_of(number)))
        return InsertStatus.UNKNOWN

    async def _until_known(self, way: Way, numbers: list[int], token: str, quorum: InsertOptions) -> InsertStatus:
        tokens = [token_of(way, number, token) for number in numbers]
        for number, each in zip(numbers, tokens, strict=True):
            self.history.note(number, way, each)
        while True:
            status = InsertStatus.UNKNOWN
            try:
                outcome = await self._try(way, numbers, tokens, quorum)
                status = self.history.status_of(outcome)
                if status in _KNOWN and not quorum.insert_quorum_parallel:
                    names = [PartName.parse(name) for part in outcome.parts for name in part.part_name.split(", ")]
                    self.history.sequential.setdefault(numbers[0], names)
                self.history.rewritten_parts += sum(part.rewrites > 0 for part in outcome.parts)
            except TooFewLiveReplicas:
                self.history.unreachable_quorums += 1
            except ClickHouseError:
                pass
            if status in _KNOWN:
                return status
            await asyncio.sleep(1)

    async def _try(
        self, way: Way, numbers: list[int], tokens: list[SourceToken], quorum: InsertOptions
    ) -> BlockOutcome:
        replica = self.chance.choose("replica to insert into", self.replicas)
        if way is Way.TOGETHER:
            return await self.client.insert_together(replica, "t", tokens, block_of(*numbers))
        (token,) = tokens
        options = replace(quorum, insert_deduplication_token=token.by_user)
        if way is Way.BY_DATA:  # these give up early, and so leave uncertain parts
            limit = (("max_execution_time", "2"),)
            options = replace(options, view_settings=limit, insert_keeper_max_retries=None if numbers[0] % 2 else 0)
        if way is Way.BY_TOKEN and numbers[0] % 2:
            options = replace(options, view_settings=(("materialized_views_ignore_errors", "1"),))
        return await self.client.insert(replica, "t", options, block_of(*numbers), token.source_number)


def token_of(way: Way, number: int, token: str = "") -> SourceToken:
    """Return a block's token. Of two asynchronous inserts that are sent together, one has a user token."""
    if way is Way.ASYNCHRONOUSLY and number % 2:
        token = f"token of {number}"
    return SourceToken(ROWS_PER_BLOCK, token, 0 if way.is_async else number % 3)
