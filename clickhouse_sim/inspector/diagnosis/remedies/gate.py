"""The one safety rule, which every remedy passes before it is shown.

The steps of a first choice are applied to the inventory, once as printed and once with each step repeated:

- what a step destroys has a proven copy at that moment, so the operator can stop halfway;
- what a step activates is proven to be absent from the table;
- at the end, every row that was active on any replica is active.

Steps that break a rule, or whose effect is unknown, become an alternative, with what they can give up.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from clickhouse_sim.inspector.diagnosis.facts.inventory import Inventory
from clickhouse_sim.inspector.diagnosis.facts.parts import Part, newest
from clickhouse_sim.inspector.diagnosis.remedies.effects import Harm, Run, UnknownEffect, is_inert
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step
from clickhouse_sim.inspector.model.ddl import Database
from replica.protocol.plurals import counted, listed

# For each harm, the fact under which it is none, and the risk.
_HARMS = {
    Harm.DESTROYED: (
        "the rows below are not needed",
        "gives up {rows} for good, unless they have another copy: {parts}",
    ),
    Harm.LEFT_OUT: (
        "the rows below are not needed",
        "gives up {rows}, unless other active parts have them too: {parts}",
    ),
    Harm.DOUBLED: ("the table lacks the rows below", "duplicates {rows} if the table has them already: {parts}"),
    Harm.HIDDEN: (
        "you can run all steps without a break",
        "detaches {rows}, which no check reports if you stop before they are attached: {parts}",
    ),
    Harm.MATCHED: ("equal rows are copies", "loses any of {rows} that only equal the row of another insert: {parts}"),
}
_MOST_TABLES = 10


class Review(NamedTuple):
    """`risk` is "" if the steps may be a first choice. Otherwise `condition` is the fact that they need."""

    condition: str = ""
    risk: str = ""
    rows: str = ""


class Gate:
    """The reviews are a pure function of the snapshot and the steps."""

    def __init__(self, inventory: Inventory, databases: Sequence[Database] = ()) -> None:
        self.inventory, self._databases = inventory, databases
        self._reviews: dict[tuple[tuple[Step, ...], str], Review] = {}

    def review(self, steps: Sequence[Step], path: str = "") -> Review:
        """`path` decides between replicas of one name in several shards."""
        if all(map(is_inert, steps)):
            return Review()
        if (key := (tuple(steps), self.inventory.path(path))) not in self._reviews:
            self._reviews[key] = self._review(*key)
        return self._reviews[key]

    def _review(self, steps: Sequence[Step], path: str) -> Review:
        once, twice = Run(self.inventory, self._databases, path), Run(self.inventory, self._databases, path)
        for number, step in enumerate(steps, 1):
            try:
                for run in (once, twice, twice):
                    run.apply(step)
            except UnknownEffect as reason:
                risk = f"Step {number} {reason}, so it can lose or duplicate rows."
                return Review("If you have a backup of the rows", risk)
        once.finish()
        twice.finish()
        risks = [*_risks(once, {}), *(f"{risk} if a step is repeated" for risk in _risks(twice, once.harms))]
        facts = dict.fromkeys(_HARMS[harm][0] for harm, _ in (*once.harms, *twice.harms))
        if not risks:
            return Review(rows=self._rows(once))
        return Review(f"If {listed(facts)}", f"This {'. It '.join(_shortened(risks))}.", self._rows(once))

    def _rows(self, run: Run) -> str:
        """Return the rows now, those to expect and the query, for each table whose rows the steps move."""
        before, sentences = self.inventory.holdings, {}
        for place in (place for place in run.moved if place in before and place in run.holdings):
            table, group = place[1], run.holdings[place].group
            if (table, group) in sentences:
                continue
            places = {*self.inventory.groups[before[place].group], *(each.place for each in run.group(group))}
            copies = (before[own] for own in sorted(places) if own[1] == table and own in before)
            now = [f"{_count(copy.active)} on {self._name(copy.place[0], copy.replica)}" for copy in copies]
            expected = ("" if run.is_count_exact(place) else "at most ") + _count(newest(run.table_parts(place)))
            sentences[table, group] = (
                f"{table} now has {listed(now, 5)}. Afterwards, expect {expected} from SELECT count() FROM "
                f"{table} on each replica"
            )
            if left_out := run.harms.get((Harm.LEFT_OUT, table)):
                sentences[table, group] += f", which is without {_count(newest(left_out))} in doubt"
        return "".join(f"{sentence}. " for sentence in _shortened(list(sentences.values()))).rstrip()

    def _name(self, server: str, replica: str) -> str:
        return self.inventory.labels.get(server, replica)


def _risks(run: Run, known: dict[tuple[Harm, str], dict[Part, None]]) -> Iterator[str]:
    """Yield a clause for each harm and table, without the parts for which that harm is `known`."""
    destroyed = {part for (harm, _), parts in run.harms.items() if harm is Harm.DESTROYED for part in parts}
    for (harm, table), found in run.harms.items():
        parts = [part for part in found if part not in known.get((harm, table), ())]
        parts = newest(part for part in parts if harm is not Harm.LEFT_OUT or part not in destroyed)
        if parts:
            names = listed(f"{part.directory} on {part.server}" for part in parts)
            yield _HARMS[harm][1].format(rows=f"{_count(parts)} of {table}", parts=names)


def _count(parts: Sequence[Part]) -> str:
    """ClickHouse does not show the rows of a detached part, nor do znodes those of any."""
    known = counted(sum(part.rows or 0 for part in parts), "row")
    unknown = sum(part.rows is None for part in parts)
    if not unknown:
        return known
    uncounted = f"the rows of {counted(unknown, 'part')}"
    return uncounted if unknown == len(parts) else f"{known} and {uncounted}"


def _shortened(sentences: list[str]) -> list[str]:
    if (rest := len(sentences) - _MOST_TABLES) > 0:
        return [*sentences[:_MOST_TABLES], f"`chsim check TABLE` has this for each of {rest:,} more"]
    return sentences
