"""Judge what first choices do to the answers of a table. It uses nothing of the inspector.

    A first choice leaves the answer of the best replica as it is, and only brings other replicas to that answer.

The best replica has every insert that another has, and has missed no drop that another has executed. If there is
none, the replicas have diverged and no answer may change, unless Keeper still has the log that orders their inserts.

One mistake is excused, since nothing shows it: without the log, a replica that dropped the very newest rows, and has
no directory of their partition left, may be taken for one that lags.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from replica.api.rows import Scan
from replica.storage.parts.file_names import DETACHED, table_folder
from tests.remedies.deployment import Deployment, TableName
from tests.remedies.finals import Answer, Row, final, receipts
from tests.remedies.inventory import paths_in, read_rows, stored_parts
from tests.remedies.outcomes import Outcome, Wrong

_DECISION_SECONDS = 60  # for the operator's own steps to take effect
_SETTLING_SECONDS = (10, 50, 300)  # the last covers the longest backoff of a queue entry


def answer(cluster: Deployment, server: str, table: TableName) -> Answer:
    """Return what a server answers, or would answer if it loaded the table."""
    parts = stored_parts(cluster.world.images[server], table)
    if server in cluster.world.running and cluster.server(server).started.is_set():
        for state in cluster.server(server).stored_tables():
            if (state.database, state.name) == table:
                parts = [part.name for part in state.store.active_parts()]
    folders = (f"{table_folder(*table)}/{part}" for part in sorted(parts))
    return final(cluster.histories[table].engine, _rows(cluster, server, folders))


def only_detached(cluster: Deployment, table: TableName) -> set[int]:
    """Return the inserts that are in no replica's table but in a detached/, and that nobody dropped or gave up."""
    history, detached, active = cluster.histories[table], set(), set()
    if history.is_decided:
        return set()
    for server in cluster.replicas:
        folders = paths_in(cluster.world.images[server], f"{table_folder(*table)}/{DETACHED}")
        detached |= {row.id for row in _rows(cluster, server, folders)}
        active |= receipts(answer(cluster, server, table))
    return (detached & history.inserts.keys()) - history.dropped - active


def _rows(cluster: Deployment, server: str, folders: Iterable[str]) -> Iterator[Row]:
    for folder in folders:
        if (rows := read_rows(cluster.world.images[server], folder)) is not None:
            yield from (Row(**row) for row in rows.to_pylist())


def _has_trace(cluster: Deployment, server: str, table: TableName, inserts: set[int]) -> bool:
    """Whether the server has any directory of the partitions of these inserts, be it empty, outdated or detached."""
    days = {str(cluster.histories[table].inserts[receipt][0].day) for receipt in inserts}
    image, folder = cluster.world.images[server], table_folder(*table)
    for path in paths_in(image, folder) + paths_in(image, f"{folder}/{DETACHED}"):
        numbers = filter(str.isdigit, path.rpartition("/")[2].split("_"))
        if next(numbers, None) in days:
            return True
    return False


def _allowed_answers(cluster: Deployment, table: TableName, answers: dict[str, Answer]) -> set[Answer]:
    """Return the answers to which a first choice may bring the replicas of one shard."""
    history = cluster.histories[table]
    has_log = not (cluster.keeper_lost_at or cluster.is_keeper_restored)
    inserts = {server: receipts(found) for server, found in answers.items()}

    def is_as_good(server: str, other: str) -> bool:
        lacking, extra = inserts[other] - inserts[server], inserts[server] - inserts[other]
        if lacking - history.dropped:
            return False
        stale = extra & history.dropped
        if not stale or not inserts[other]:
            return True
        were_newest = min(stale) > max(inserts[other])
        return not has_log and were_newest and not _has_trace(cluster, other, table, stale)

    best = {answers[server] for server in answers if all(is_as_good(server, other) for other in answers)}
    if best or not has_log:
        return best
    return {history.answer_of(set().union(*inserts.values()) - history.dropped)}


@dataclass(frozen=True)
class _Baseline:
    """One shard of a table before a first choice."""

    table: TableName
    answers: dict[str, Answer]
    allowed: set[Answer]


class AnswerJudge:
    """Each method can raise Wrong.

    A replica may pass through other answers while it is read-only or has work queued. Its baseline is then kept for
    the following first choices. When those end, a best replica must have its answer in any case.
    """

    def __init__(self, cluster: Deployment) -> None:
        self._cluster = cluster
        self._baselines: dict[tuple[TableName, str], _Baseline] = {}
        self._plans: list[str] = []
        self._decided_at = -_DECISION_SECONDS

    async def before_first_choice(self, label: str) -> None:
        cluster = self._cluster
        if not cluster.histories:
            return
        await asyncio.sleep(max(0, self._decided_at + _DECISION_SECONDS - cluster.world.now()))
        await self.after_first_choice()
        self._plans.append(label)
        for table in cluster.histories:
            for shard in cluster.topology.shards:
                place = table, shard.replicas[0]
                if place not in self._baselines or not self._changed(self._baselines[place]):
                    answers = {server: answer(cluster, server, table) for server in shard.replicas}
                    self._baselines[place] = _Baseline(table, answers, _allowed_answers(cluster, table, answers))

    async def after_first_choice(self) -> None:
        await self._require_no_harm(has_ended=False)

    async def when_first_choices_end(self) -> None:
        await self._require_no_harm(has_ended=True)
        self._baselines.clear()
        self._plans.clear()

    def after_decision(self, texts: Sequence[str]) -> None:
        """Note that the operator has taken an alternative. It is about the tables that these texts name."""
        self._decided_at = self._cluster.world.now()
        for table, history in self._cluster.histories.items():
            if any(table[1] in text for text in texts):
                history.is_decided = True

    def _changed(self, baseline: _Baseline) -> dict[str, Answer]:
        """Return the answers that are neither what they were nor allowed."""
        now = {server: answer(self._cluster, server, baseline.table) for server in baseline.answers}
        return {
            name: found for name, found in now.items() if found not in (baseline.answers[name], *baseline.allowed)
        }

    async def _require_no_harm(self, *, has_ended: bool) -> None:
        for seconds in _SETTLING_SECONDS:
            if not await self._harm(has_ended=has_ended):
                return
            await asyncio.sleep(seconds)
        if harm := await self._harm(has_ended=has_ended):
            raise Wrong(Outcome.HARM, f"harm: {' and '.join(dict.fromkeys(self._plans))}: {harm}")

    async def _harm(self, *, has_ended: bool) -> str:
        for baseline in self._baselines.values():
            for server, found in self._changed(baseline).items():
                earlier = baseline.answers[server]
                may_catch_up = baseline.allowed and earlier not in baseline.allowed
                if (has_ended and not may_catch_up) or await self._is_idle(server, baseline.table):
                    best = sorted(baseline.allowed) or "none, as the replicas had diverged"
                    return f"the answer of {baseline.table[1]} on {server} was {earlier} and is {found}; best: {best}"
        return ""

    async def _is_idle(self, server: str, table: TableName) -> bool:
        """Whether the replica is writable, and has executed the whole log."""
        if server not in self._cluster.world.running:
            return False
        for row in (await self._cluster.server(server).scan(Scan("system", "replicas"))).to_pylist():
            if (row["database"], row["table"]) == table:
                has_copied_log = row["log_max_index"] < max(row["log_pointer"], 1)
                return has_copied_log and not row["is_readonly"] and not row["queue_size"]
        return False
