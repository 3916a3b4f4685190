"""The steps that restore the znodes of one table from a replica's disk.

The replica that creates the table's znodes attaches its parts under new names. The others clone it and keep theirs in
detached/ (StorageReplicatedMergeTree.cpp, `restoreMetadataInZooKeeper`). So the first replica decides the rows.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cached_property
from itertools import count, groupby
from operator import attrgetter

from clickhouse_sim.inspector.diagnosis.facts.inventory import Holding
from clickhouse_sim.inspector.diagnosis.facts.lag import lacking_parts
from clickhouse_sim.inspector.diagnosis.facts.parts import Part, counted_rows
from clickhouse_sim.inspector.diagnosis.recovery.pauses import while_paused
from clickhouse_sim.inspector.diagnosis.remedies.remedy_values import dropping_znodes
from clickhouse_sim.inspector.diagnosis.remedies.rule import Rule
from clickhouse_sim.inspector.diagnosis.remedies.steps import Effect, Step, Type
from clickhouse_sim.inspector.model.shards import SendQueue
from clickhouse_sim.inspector.model.table import Replica
from replica.protocol.plurals import listed

_MOST_PARTITIONS = 5
_PAUSE = Step(Type.PAUSE_INSERTS, text=", and check again if one has succeeded since this check")


@dataclass(eq=False)
class Restore:
    """`outside` are the replicas that have no znodes. If there are `ahead` replicas, the znodes are outdated."""

    rule: Rule
    path: str
    outside: list[Holding]
    ahead: Collection[Replica] = ()

    @property
    def members(self) -> list[Holding]:
        return [holding for holding in self.rule.inventory.groups[self.path] if holding.replica]

    @property
    def holdings(self) -> list[Holding]:
        """Those with the most rows first."""
        return sorted([*self.members, *self.outside], key=lambda holding: -holding.rows)

    @property
    def servers(self) -> frozenset[str]:
        return frozenset(holding.label for holding in self.holdings)

    @cached_property
    def is_read(self) -> bool:
        """Whether the parts of every replica that can decide the rows are known."""
        if self.members and not self.ahead:
            return True
        is_listed = not self.ahead or all(holding.state and holding.is_listed for holding in self.holdings)
        return is_listed and not self.rule.inventory.unread_peers(self.holdings[0])

    @cached_property
    def plans(self) -> dict[str, list[Step]]:
        """For each replica, the steps that make its rows those of the table. Znodes that exist come first."""
        plans = {}
        if self.members and not self.ahead:
            plans[listed(holding.label for holding in self.members)] = _restoring(self.outside)
        for first in self.holdings:
            if first.state and (self.ahead or first in self.outside):
                others = [other for other in self.holdings if other.state and other is not first]
                preparation = [*self._drops(first), *_freeing(first)]
                plans[first.label] = [*preparation, *_restoring([first]), *_restoring(others)]
        return plans

    @cached_property
    def first_choice(self) -> list[Step]:
        """While a replica is unread, that is to make it readable. [] if no plan passes the rule."""
        if self.is_read:
            return next((plan for plan in self.plans.values() if self.rule.review(plan, self.path).keeps_rows), [])
        inventory, some = self.rule.inventory, self.holdings[0]
        peers = inventory.unattached_peers(some)
        if not self.ahead:
            down = (Step(Type.START_SERVER, report.name) for report in inventory.snapshot.servers if report.is_down)
            return [*down, *(Step(Type.ATTACH_TABLE, name, some.name) for name in peers)]
        # An interruption can leave the table detached. Without znodes, every server lists all its parts.
        registered = {holding.label for holding in self.members}
        detached = (name for name, is_certain in peers.items() if is_certain and name not in registered)
        stopped = (holding.replica_name for holding in self.members if holding.replica and holding.replica.on_disk)
        return [
            *(Step(Type.ATTACH_TABLE, name, some.name) for name in detached),
            *self._drops(some),
            *(Step(Type.START_SERVER, name) for name in stopped),
        ]

    @property
    def is_diverged(self) -> bool:
        return self.is_read and not self.first_choice

    def comparison(self) -> str:
        """Return the rows of each replica if they differ, and of diverged ones what the others lack."""
        holdings = self.holdings
        if len({holding.rows for holding in holdings}) == 1 and not self.is_diverged:
            return ""
        counts = listed((f"{counted_rows(holding.active)} on {holding.label}" for holding in holdings), 5)
        sentences = [f"{'.'.join(holdings[0].name)} has {counts}."]
        if self.is_diverged:
            sentences += ["The parts do not prove that this is only lag.", *_differences(holdings)]
        return " ".join(sentences)

    def _drops(self, first: Holding) -> list[Step]:
        """The replica that will decide the rows leaves last, so that it gets every insert that is still accepted."""
        table = self.rule.inventory.tables.get(self.path)
        if not (table and table.replicas):
            return []
        return dropping_znodes(table, order=lambda replica: (replica in self.ahead, replica is first.replica))


def _restoring(holdings: Sequence[Holding]) -> list[Step]:
    types = (Type.RESTART_REPLICA, Type.RESTORE_REPLICA)
    return [Step(each, holding.label, holding.name) for each in types for holding in holdings]


def _freeing(holding: Holding) -> Iterator[Step]:
    for name in holding.taken_names:
        names = (f"ignored_{name}_try{number}" for number in count(1))
        free = next(candidate for candidate in names if candidate not in holding.directories)
        yield Step(Type.RENAME_DETACHED, holding.label, holding.name, name, free)


def _differences(holdings: list[Holding]) -> Iterator[str]:
    """Yield a sentence for each partition, with the parts that some replica is not proven to have."""
    partitions: dict[str, dict[Holding, dict[Part, None]]] = defaultdict(lambda: defaultdict(dict))
    for holding in holdings:
        for part in (part for other in holdings if other is not holding for part in lacking_parts(other, holding)):
            partitions[part.name.partition_id][holding][part] = None
    for partition, owners in sorted(partitions.items())[:_MOST_PARTITIONS]:
        clauses = (f"{holding.label} has {_described(list(parts))}" for holding, parts in owners.items())
        yield f"Not on every replica, in partition {partition}: {'; '.join(clauses)}."
    if rest := sorted(partitions)[_MOST_PARTITIONS:]:
        yield f"The partitions {listed(rest, 10)} differ too."


def _described(parts: list[Part]) -> str:
    """Return a phrase such as "5 rows in all_1_1_0, written 2026-01-02 03:04:05 UTC"."""
    text = f"{counted_rows(parts)} in {listed(part.name for part in parts)}"
    if not (times := [part.time for part in parts if part.time]):
        return text
    ends = dict.fromkeys(f"{datetime.fromtimestamp(time, UTC):%F %T}" for time in (min(times), max(times)))
    return f"{text}, written {' to '.join(ends)} UTC"


def by_remedy(restores: Sequence[Restore]) -> list[list[Restore]]:
    """Group the tables that share a script. If one has diverged, that is a decision for all tables of its servers."""
    decisions: dict[tuple[frozenset[str], frozenset[str]], list[Restore]] = defaultdict(list)
    for restore in restores:
        if restore.is_diverged:
            decisions[restore.servers, frozenset(restore.plans)].append(restore)
    by_servers = {servers: group for (servers, _), group in decisions.items()}
    others: list[Restore] = []
    for restore in restores:
        if not restore.is_diverged:
            (by_servers.get(restore.servers, others) if restore.is_read else others).append(restore)
    return [*filter(None, [others]), *decisions.values()]


def restore_values(restores: Sequence[Restore]) -> dict[str, object]:
    """Return the values of the remedy for a group from `by_remedy`."""
    names = {holding.name for restore in restores for holding in restore.holdings}
    inventory = restores[0].rule.inventory
    queues = [each for each in inventory.send_queues if each.target in names or each.is_refused_by_view]
    if restores[0].is_diverged:
        scripts = {label: _script(_choice(restores, label), queues) for label in restores[0].plans}
        return {"choices": [{"first": label, "choice": script} for label, script in scripts.items()]}
    unread = (next(iter(each.plans.values())) for each in restores if not (each.is_read or each.ahead))
    return {
        "restore": _script((restore.first_choice for restore in restores), queues) or None,
        "restore_if_all_read": _script(unread, queues) or None,
    }


def _choice(restores: Sequence[Restore], label: str) -> Iterator[list[Step]]:
    """Yield the plans with which `label` decides the rows of the diverged tables. The others lose nothing."""
    for restore in restores:
        plan = restore.plans.get(label, [])
        if restore.is_diverged or (plan and restore.rule.review(plan, restore.path).keeps_rows):
            yield plan
        else:
            yield restore.first_choice


def _script(plans: Iterable[list[Step]], queues: Iterable[SendQueue]) -> list[Step]:
    """Join the plans of tables, each in its own order, so that the operator changes servers as seldom as possible.

    Inserts pause until every table is restored. One would outdate the comparison of the replicas, or reach a table
    before the target of its view works. Servers start last, since outdated znodes would make them detach parts.
    """
    distinct = dict.fromkeys(tuple(plan) for plan in plans if plan)
    rounds: dict[int, dict[str, list[Step]]] = defaultdict(lambda: defaultdict(list))
    for plan in distinct:
        for number, (server, steps) in enumerate(groupby(plan, attrgetter("replica"))):
            rounds[number][server] += (step for step, _ in groupby(steps))  # one restart serves two purposes
    joined = [step for servers in rounds.values() for steps in servers.values() for step in steps]
    script = [step for step in joined if step.type is not Type.START_SERVER]
    script += dict.fromkeys(step for step in joined if step.type is Type.START_SERVER)
    if not any(step.effect in (Effect.RESTORES, Effect.DROPS) for step in script):
        return script
    return while_paused(_PAUSE, queues, script)
