"""Acknowledged rows exist exactly once unless a statement dropped them, and dropped rows do not return."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.plain.parts_model import Copy, Keys, PartsModel
from clickhouse_sim.simulation.properties.plain.statements import Statement, Statements
from replica.api.commands import DropPart, DropPartition
from replica.protocol.part_name import PartName

NAME = INVARIANTS.add("acknowledged rows are durable")


class KeptUnlessDropped:
    """A part may disappear only if it is covered, dropped by a statement, or not yet acknowledged."""

    def __init__(self, reference: PartsModel, statements: Statements) -> None:
        self._reference = reference
        self._statements = statements

    def acknowledge(self, part: str, keys: Keys) -> None:
        """Record that these rows were acknowledged in this part."""
        copies = [
            copy for copy in self._reference.named(part) if set(keys) <= set(copy.keys) and not copy.is_attached
        ]
        if not copies:
            raise PropertyBroken(NAME, f"{part} with keys {keys} was acknowledged but never stored")
        copies[-1].is_acknowledged = True
        if copies[-1].lost:
            raise PropertyBroken(NAME, f"{part} was acknowledged after it was lost in a crash")

    def went(self, name: PartName, copies: Iterable[Copy]) -> None:
        """A part has lost its name, and nothing else has these rows."""
        gone = list(copies)
        if gone and not self._statements.taking_away(name):
            raise PropertyBroken(NAME, f"{name} was removed although no statement dropped it")
        for copy in gone:
            copy.dropped = True

    def crashed(self, missing: Iterable[Copy]) -> None:
        """These existed before a crash and were not dropped."""
        for copy in missing:
            copy.lost = not copy.dropped
            if copy.lost and copy.is_acknowledged:
                raise PropertyBroken(NAME, f"acknowledged part {copy.part} was lost in a crash")
        self._check_dropped()
        for copy in self._reference.copies:
            if copy.dropped and self._reference.is_there(copy):
                copy.dropped = False  # its statement died with the server

    def answered(self, statement: Statement) -> None:
        """Record a finished drop: the parts that preceded it must never return."""
        if not isinstance(statement.command, DropPartition | DropPart):
            return
        for copy in self._reference.copies:
            if copy.seconds < statement.asked and statement.takes_away(copy.part):
                copy.for_good = True
        self._check_dropped()

    def _check_dropped(self) -> None:
        for copy in self._reference.copies:
            if copy.for_good and self._reference.is_there(copy):
                raise PropertyBroken(NAME, f"{copy.part} was dropped but still exists")

    def check(self, acknowledged: Iterable[Keys], shown: Iterable[int]) -> None:
        """At the end, acknowledged rows are stored unless they were dropped, and inserted rows are in active
        parts."""
        there = [copy for copy in self._reference.copies if self._reference.is_there(copy)]
        expected = Counter(key for copy in there for key in copy.keys)
        if (found := Counter(shown)) != expected:
            raise PropertyBroken(
                NAME, f"the table has extra rows {found - expected} and is missing {expected - found}"
            )
        dropped = {key for copy in self._reference.copies if copy.dropped for key in copy.keys}
        for keys in acknowledged:
            if missing := [key for key in keys if not expected[key] and key not in dropped]:
                raise PropertyBroken(NAME, f"keys {missing} were acknowledged and not dropped, but are missing")
