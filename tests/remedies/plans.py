"""Judge the first choices of `check` while the operator executes them.

    after each step    no row has lost its last copy, none is doubled, and no deliberate DETACH is undone
    after the plan     once replication has settled, every row that was active on any replica is active

A plan has not ended if one of its steps fails, or if a fault still holds up replication. The rows that it has taken
out of the table are then owed: first choices alone must bring them back. An operator who stops halfway is owed
nothing, but `check` must not be clean while those rows are missing.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Sequence

from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step
from tests.remedies.deployment import Deployment, Keys, TableName
from tests.remedies.inventory import Harm, Inventory
from tests.remedies.judge import is_settled
from tests.remedies.outcomes import Outcome, Wrong

_NEVER = ("destroyed", "discarded", "duplicated", "reattached")
_STEP_SECONDS = (1, 10)  # for a step to take effect on the other replicas
_SETTLING_SECONDS = (10, 50, 300)  # the last covers the longest backoff of a queue entry


def removed_by(cluster: Deployment, steps: Sequence[Step]) -> set[str]:
    """Return the stopped servers whose replicas these steps drop."""
    drops = [step.value for step in steps if "DROP REPLICA" in step.value]
    paths = [step.target for step in steps if step.action is Action.DELETE_ZNODE]
    return {
        name
        for name in set(cluster.replicas) - set(cluster.world.running)
        if any(f"'{name}'" in drop for drop in drops) or any(path.endswith(f"/replicas/{name}") for path in paths)
    }


class PlanJudge:
    """Each method raises Wrong. `label` names the plan in its message."""

    def __init__(self, cluster: Deployment) -> None:
        self._cluster = cluster
        self._owed: list[tuple[str, TableName, list[str], Keys]] = []  # the plan, the shard, and its earlier rows

    async def after_step(self, label: str, before: Inventory) -> None:
        """`before` is from the start of the plan."""
        if harms := await self._lasting(before, (), _STEP_SECONDS, lambda harm: harm.what in _NEVER):
            raise Wrong(Outcome.HARM, f"harm: {label}: {harms}")

    async def after_plan(self, label: str, before: Inventory, done: Sequence[Step], *, has_failed: bool) -> None:
        await self.after_step(label, before)
        removed = removed_by(self._cluster, done)

        def is_new(harm: Harm) -> bool:
            return harm.what == "hidden" and not self._is_owed(harm)

        for harm in await self._lasting(before, removed, _SETTLING_SECONDS, is_new):
            servers = self._cluster.shard(harm.server)
            if not has_failed and await is_settled(self._cluster, harm.table, servers):
                raise Wrong(Outcome.HARM, f"harm: {label}: {harm}")
            earlier = before.in_table(harm.table, servers)
            self._owed.append((label, harm.table, servers, Counter({key: earlier[key] for key in harm.keys})))
        await self.after_step(label, before)

    def when_first_choices_end(self) -> None:
        now = Inventory(self._cluster)
        for label, table, servers, keys in self._owed:
            rows = self._cluster.rows_of(table, servers[0])
            if gone := rows.undeleted_among(keys) - now.in_table(table, servers):
                harm = Harm("hidden", servers[0], table, sorted(gone.elements()))
                raise Wrong(Outcome.HARM, f"harm: {label} did not finish, and no first choice undid {harm}")
        self._owed.clear()

    def _is_owed(self, harm: Harm) -> bool:
        return set(harm.keys) <= {key for *_, keys in self._owed for key in keys}

    async def _lasting(
        self, before: Inventory, removed: Collection[str], pauses: Sequence[int], counts: Callable[[Harm], bool]
    ) -> list[Harm]:
        """Return the harms that are there now and after each pause."""

        def harms() -> list[Harm]:
            return list(filter(counts, Inventory(self._cluster).harms_since(before, removed)))

        for seconds in pauses:
            if not harms():
                return []
            await asyncio.sleep(seconds)
        return harms()
