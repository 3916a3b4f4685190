"""The one safety rule: a first choice changes no answer on a table's best replica, and brings the others to it.

Steps pass if all of these hold:

- none of them can change answers by itself (`Effect.DECIDES`);
- none can let a pending mutation, drop or TTL run;
- a replica gives up only rows that the remaining ones are proven to have;
- without its znodes, it must also be proven to lag behind them, and not to have dropped what it lacks;
- a table keeps its deduplication ids while a send queue retries an insert that the table may have stored.

ClickHouse: StorageReplicatedMergeTree.cpp (`checkPartsImpl`, `cloneReplica`, `restoreMetadataInZooKeeper`).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from clickhouse_sim.inspector.diagnosis.facts.inventory import Holding, Inventory
from clickhouse_sim.inspector.diagnosis.facts.lag import lacking_parts, may_have_dropped
from clickhouse_sim.inspector.diagnosis.facts.parts import Part, Rows, counted_rows
from clickhouse_sim.inspector.diagnosis.remedies.pending import Command, released_commands
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Effect, Step, Type
from clickhouse_sim.inspector.model.copies import is_inner
from replica.protocol.plurals import listed

_MOST_TABLES = 10
_RELEASING = (Effect.UNBLOCKS, Effect.JOINS, Effect.RESUMES, Effect.MERGES, Effect.RELOADS, Effect.FORCES)
_NEEDS_PARTS = (Effect.FORCES, Effect.RESTORES)


class Review(NamedTuple):
    """Why steps are no first choice: the numbers of those that decide, what they can cost, and what they release.

    `repeats` says which inserts they can store twice, and `rows` what to expect after a restore.
    """

    decisions: tuple[int, ...] = ()
    losses: tuple[str, ...] = ()
    commands: tuple[Command, ...] = ()
    repeats: tuple[str, ...] = ()
    rows: str = ""

    @property
    def keeps_rows(self) -> bool:
        return not (self.decisions or self.losses or self.commands)

    @property
    def is_safe(self) -> bool:
        return self.keeps_rows and not self.repeats


class Rule:
    """Decides whether the steps of a remedy are safe. A review is a pure function of the snapshot and the steps."""

    def __init__(self, inventory: Inventory) -> None:
        self.inventory = inventory
        self._reviews: dict[tuple[tuple[Step, ...], str], Review] = {}

    def review(self, steps: Sequence[Step], path: str = "") -> Review:
        """Return what the steps can cost. `path` selects the table if several shards have a replica of one name."""
        if (key := (tuple(steps), path)) not in self._reviews:
            self._reviews[key] = self._review(*key)
        return self._reviews[key]

    def _review(self, steps: Sequence[Step], path: str) -> Review:
        tables: dict[str, _TableReview] = {}
        losses = []
        for step in steps:
            if step.effect in (Effect.NONE, Effect.DECIDES):
                continue
            holdings = self._subjects(step, path)
            if step.effect in _NEEDS_PARTS and not holdings:
                losses.append(f"The parts on {step.replica or step.name} were not read, so this can lose rows.")
            for holding in holdings:
                if holding.path not in tables:
                    tables[holding.path] = _TableReview(self.inventory, self.inventory.groups[holding.path])
                tables[holding.path].apply(step, holding)
        losses += (loss for table in tables.values() for loss in table.losses())
        return Review(
            tuple(number for number, step in enumerate(steps, 1) if step.effect is Effect.DECIDES),
            tuple(_shortened(list(dict.fromkeys(losses)))),
            tuple(dict.fromkeys(command for table in tables.values() for command in table.commands)),
            tuple(dict.fromkeys(repeat for table in tables.values() for repeat in table.repeats())),
            " ".join(_shortened([rows for table in tables.values() if (rows := table.rows())])),
        )

    def _subjects(self, step: Step, path: str) -> list[Holding]:
        """Return the replicas of tables on which the step acts."""
        inventory = self.inventory
        if step.effect is Effect.JOINS:
            return self._joined(step, path)
        if step.path:
            found = inventory.groups.get(inventory.path(step.path), [])
        else:
            database, table = step.table or ("", "")
            found = [
                holding
                for holding in inventory.on_server(step.replica, path)
                if not database or (holding.name[0] == database and table in ("", holding.name[1]))
            ]
            if step.effect is not Effect.DROPS:
                return found
            found = [peer for holding in found for peer in inventory.groups[holding.path]]
        return [holding for holding in found if step.name in ("", holding.replica_name)]

    def _joined(self, step: Step, path: str) -> list[Holding]:
        """Return the replicas of the tables that the step creates, in every shard unless `path` names one."""
        database, table = step.table or ("", "")
        is_view = step.name == "MATERIALIZED VIEW"
        found = [
            holding
            for holdings in self.inventory.groups.values()
            for holding in holdings
            if holding.name[0] == database
            and (table in ("", holding.name[1]) or (is_view and is_inner(holding.name)))
        ]
        own = {holding.name for holding in found if holding.path == path}
        return [holding for holding in found if holding.path == path or holding.name not in own]


class _TableReview:
    """Follows which replicas of one table keep their rows through the steps, and which take those of others."""

    def __init__(self, inventory: Inventory, holdings: list[Holding]) -> None:
        self.commands: list[Command] = []
        self._inventory, self._holdings = inventory, holdings
        self._name = ".".join(holdings[0].name)
        self._keeping = [holding for holding in holdings if holding.replica]  # those in the znodes
        self._lost = {holding for holding in holdings if holding.replica and holding.replica.is_lost}
        self._dropped: list[Holding] = []
        self._restored: list[Holding] = []  # without the one that has created the znodes
        self._creator: Holding | None = None
        self._stopped: set[Holding] = set()
        self._reloaded: set[Holding] = set()
        self._killed: set[str] = set()
        self._freed: set[tuple[Holding, str]] = set()  # names in detached/ that a later restore will not attach
        self._doubts: list[str] = []
        self._earlier: list[str] = []  # the losses that dropping the znodes afterwards does not undo

    def apply(self, step: Step, holding: Holding) -> None:
        if step.type is Type.KILL_MUTATION:
            self._killed.add(f"mutation {step.name}")
        if step.effect in _RELEASING:
            self._release(step.effect, holding)
        elif step.effect is Effect.DROPS and holding.replica and holding.replica.report:
            self._release(Effect.JOINS, holding)  # a Replicated database then creates the table again
        if step.effect is Effect.FORCES and holding.replica and holding.replica.absence:
            self._lost.add(holding)  # it has failed to load, so any of its parts may be broken
            self._dropped.append(holding)
        elif step.effect in _NEEDS_PARTS and not holding.is_listed:
            self._doubts.append(f"Not all parts on {holding.label} were read")
        match step.effect:
            case Effect.FREES_NAME:
                self._freed.add((holding, step.name))
            case Effect.STOPS:
                self._stopped.add(holding)
            case Effect.RELOADS if holding.is_taken:
                self._stopped.discard(holding)
            case Effect.RELOADS | Effect.FORCES:
                self._stopped.discard(holding)
                self._reloaded.add(holding)
            case Effect.LOSES:
                self._lost.add(holding)
                self._reloaded.add(holding)
            case Effect.TRUSTS:
                self._lost.discard(holding)
                self._reloaded |= self._lost
            case Effect.DROPS if holding in self._keeping:
                if holding.is_working and holding not in self._stopped and step.action is Action.SQL:
                    self._doubts.append(f"{holding.label} is active, and cannot be dropped")
                if holding in self._reloaded or self._followers:
                    self._earlier = list(self.losses())
                self._keeping.remove(holding)
                self._dropped.append(holding)
            case Effect.RESTORES if holding not in (*self._keeping, *self._restored):
                self._restore(holding)

    def _release(self, effect: Effect, holding: Holding) -> None:
        if not (holding.table and holding.replica and holding in self._keeping) or self._creator:
            return  # the commands are gone with the znodes
        if effect in (Effect.RELOADS, Effect.FORCES) and not holding.is_working:
            effect = Effect.UNBLOCKS
        if effect not in (Effect.UNBLOCKS, Effect.JOINS) and holding.table.gaps:
            self._doubts.append(f"Some znodes of {self._name} cannot be read, and may have a DELETE or a drop")
        released = released_commands(holding.table, holding.replica, effect)
        self.commands += (command for command in released if command.name not in self._killed)

    def _restore(self, holding: Holding) -> None:
        if self._keeping:
            for member in self._keeping:  # the new replica has none of their stops
                self._release(Effect.JOINS, member)
            self._restored.append(holding)
            return
        self._creator, self._keeping = holding, [holding]
        self._lost.clear()
        if unread := self._inventory.unread_peers(holding):
            self._doubts.append(f"The parts of {self._name} on {listed(unread)} were not read")
        if taken := [name for name in holding.taken_names if (holding, name) not in self._freed]:
            self._doubts.append(f"{holding.label} would attach an older {listed(taken)} from detached/")

    @property
    def _sources(self) -> list[Holding]:
        return [holding for holding in self._keeping if holding not in self._lost]

    @property
    def _followers(self) -> list[Holding]:
        """The replicas without znodes that get the rows of the others. Once one is restored, that is all the rest."""
        return [each for each in self._holdings if each is not self._creator] if self._creator else self._restored

    def losses(self) -> Iterator[str]:
        yield from self._earlier
        yield from (f"{doubt}, so this can lose rows." for doubt in self._doubts)
        sources = self._sources
        if not self._keeping:
            return  # every replica is read-only, with all its parts
        kept = Rows(part for each in sources for part in (each.active if self._creator else each.registered))
        leaving = {
            holding: parts
            for holding in self._holdings
            if (parts := [part for part in self._leaving(holding) if part.rows != 0 and not kept.has(part)])
        }
        for holding, parts in leaving.items():
            yield (
                f"This gives up {counted_rows(parts)} of {self._name} on {holding.label} "
                f"({listed((part.name for part in parts), 10)}), unless another replica has them."
            )
        if not sources:
            return
        best = _fullest(sources)
        for holding in self._followers:
            if holding not in leaving and may_have_dropped(holding, best):
                lacking = lacking_parts(holding, best)
                yield (
                    f"{holding.label} lacks {counted_rows(lacking)} in partition {_partitions(lacking)} of "
                    f"{self._name}. If it has dropped them, they come back."
                )

    def repeats(self) -> Iterator[str]:
        loses_ids = self._dropped and (self._creator or not self._keeping)
        if not loses_ids:
            return
        for queue in self._inventory.send_queues:
            if queue.target == self._holdings[0].name and queue.is_refused_by_view:
                yield (
                    f"{'.'.join(queue.table_name)} on {queue.server} retries an insert for {queue.destination} that "
                    f"a view has refused. If {self._name} has its rows already, this duplicates them."
                )

    def _leaving(self, holding: Holding) -> list[Part]:
        """Return the active parts of the replica that it detaches, or takes out of the table with it."""
        if holding is self._creator:
            return []
        if holding in self._followers:
            return list(holding.active)
        staying = [part for part in holding.active if not (holding.queue and holding.queue.dropper(part.name))]
        if holding in self._dropped:
            return staying
        if holding not in self._reloaded:
            return []
        if holding in self._lost and self._sources:  # it keeps the parts that its source has yet to fetch
            if holding.replica and holding.replica.is_lost:  # it has missed log entries, and a drop may be one
                staying = [part for part in staying if not all(each.shows_drop_of(part) for each in self._sources)]
            return [part for part in staying if not all(source.expects(part) for source in self._sources)]
        return [part for part in staying if part in holding.unregistered]

    def rows(self) -> str:
        """Return the rows to expect after a restore, and those that appear on each replica."""
        if not (self._sources and (self._creator or self._restored)):
            return ""
        best = _fullest(self._sources)
        bound = "" if best.keeps_rows else "at most "
        # A new replica gets what its source has registered or queued, which is not always what that one has.
        is_inexact = any(each.unregistered or (each.queue and each.queue.entries) for each in self._sources)
        if is_inexact and not self._creator:
            bound = "about "
        sentences = [
            f"Afterwards, expect {bound}{counted_rows(best.active)} from SELECT count() FROM "
            f"{self._name} on {listed(sorted(holding.label for holding in self._holdings))}."
        ]
        for holding in self._followers:
            if lacking := lacking_parts(holding, best):
                gain = f"{holding.label} gets {counted_rows(lacking)} in partition {_partitions(lacking)}"
                replaced = holding.rows + sum(part.rows or 0 for part in lacking) - best.rows
                sentences.append(f"{gain}, in place of {replaced:,} of its own." if replaced > 0 else f"{gain}.")
        return " ".join(sentences)


def _fullest(holdings: list[Holding]) -> Holding:
    return max(holdings, key=lambda holding: holding.rows)


def _partitions(parts: list[Part]) -> str:
    return listed(sorted({part.name.partition_id for part in parts}), 10)


def _shortened(sentences: list[str]) -> list[str]:
    if (rest := len(sentences) - _MOST_TABLES) > 0:
        return [*sentences[:_MOST_TABLES], f"`chsim check TABLE` has this for each of {rest:,} more."]
    return sentences
