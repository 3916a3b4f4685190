"""A detached part stays intact in `detached/` until it is attached or dropped.

It is the only copy of its rows.
"""

from __future__ import annotations

from collections.abc import Iterable

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.plain.parts_model import Copy, Keys, PartsModel, keys_of
from clickhouse_sim.simulation.properties.plain.statements import Statements
from replica.protocol.part_name import PartName
from replica.storage.parts.file_names import ATTACHING_PREFIX, DELETING_PREFIX, DETACHED

NAME = INVARIANTS.add("detached parts are kept")


class DetachedIsKept:
    """Follows the folders in `detached/` by the rows that they have."""

    def __init__(self, reference: PartsModel, statements: Statements) -> None:
        self._reference = reference
        self._statements = statements
        self._kept: dict[str, Keys] = {}
        self.stranded: set[str] = set()  # by a crash during ATTACH or DROP DETACHED, as in ClickHouse

    def moved(self, source: str, target: str) -> None:
        """Paths below `detached/` come and go."""
        match self._reference.place(source):
            case [folder, name] if folder == DETACHED and name in self._kept:
                keys = self._kept.pop(name)
                if not target and not (self._statements.may_drop_detached() or name.startswith(DELETING_PREFIX)):
                    raise PropertyBroken(NAME, f"detached/{name} with keys {keys} was removed without DROP DETACHED")
        match self._reference.place(target):
            case [folder, name] if folder == DETACHED:
                self._kept[name] = self._reference.keys_at(f"{DETACHED}/{name}")

    def detached(self, name: PartName, copies: Iterable[Copy]) -> None:
        """A part has gone, with the last of these copies, by statements that keep it."""
        statements = self._statements.taking_away(name)
        rows = keys_of(copies)
        if rows and statements and all(each.keeps for each in statements) and not self._has(rows):
            raise PropertyBroken(NAME, f"{name} was detached, and its rows {rows} are not in detached/")

    def _has(self, rows: Keys) -> bool:
        return any(
            set(rows) <= set(keys) for name, keys in self._kept.items() if not name.startswith(DELETING_PREFIX)
        )

    def crashed(self) -> None:
        """Rows that were detached are there, or attached, or being dropped."""
        now = {name: self._keys_of_whole(name) for name in self._reference.detached()}
        there = {key for keys in (*now.values(), *self._reference.on_disk.values()) for key in keys}
        for name, keys in self._kept.items():
            missing = set(keys) - there
            if missing and not (name.startswith(DELETING_PREFIX) or self._statements.may_drop_detached()):
                raise PropertyBroken(NAME, f"detached/{name} with keys {sorted(missing)} was lost in a crash")
        self._kept = now
        self.stranded = {name for name in now if name.startswith((ATTACHING_PREFIX, DELETING_PREFIX))}

    def _keys_of_whole(self, name: str) -> Keys:
        """A removal may have got half way."""
        return () if name.startswith(DELETING_PREFIX) else self._reference.keys_at(f"{DETACHED}/{name}")

    @property
    def being_attached(self) -> int:
        return sum(name.startswith(ATTACHING_PREFIX) for name in self._kept)

    @property
    def being_deleted(self) -> int:
        return sum(name.startswith(DELETING_PREFIX) for name in self._kept)
