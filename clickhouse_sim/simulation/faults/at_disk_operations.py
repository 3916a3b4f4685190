"""Faults right after a disk operation."""

from __future__ import annotations

from collections import Counter

from clickhouse_sim.simulation.faults.at_a_moment import CRASH, FULL_DISK, AtAMoment
from clickhouse_sim.simulation.faults.kinds import Scene
from clickhouse_sim.simulation.model.standard_table import FOLDER
from replica.protocol.part_name import PartName
from replica.storage.parts.file_names import DETACHED, FETCH_PREFIX

# At once, or before the next operations of the same statement are over.
_AFTER = tuple(step / 10_000 for step in range(30))
_AT_ONCE = (0.0,)


class CrashBeforeRegistration(AtAMoment):
    """Crashes a replica when a merged part that it fetched has its name and no znode yet, for one in three."""

    def __init__(self, scene: Scene) -> None:
        super().__init__(scene, CRASH, "crash before a fetched part is registered", 3, _AT_ONCE)

    def moved(self, name: str, source: str, target: str) -> None:
        part = PartName.try_parse(target.removeprefix(f"{FOLDER}/"))
        if part is not None and part.level and FETCH_PREFIX in source:
            self.comes(name)


class AtDiskOperations:
    """Crashes the server of a non-replicated table or fills its disk, after a rename of a part or a log append."""

    def __init__(self, scene: Scene, name: str, folder: str) -> None:
        self._name = name
        self._folder = folder
        came = "crash after a part is added"
        went = "crash after a part is removed"
        logged = "crash after a log append"
        no_room = "full disk after a part is added"
        self._part_came = AtAMoment(scene, CRASH, came, 25, _AFTER)
        self._part_went = AtAMoment(scene, CRASH, went, 12, _AFTER)
        self._line_came = AtAMoment(scene, CRASH, logged, 25, _AFTER)
        self._detached = AtAMoment(scene, CRASH, "crash in detached/", 3, _AFTER)
        self._no_room = AtAMoment(scene, FULL_DISK, no_room, 25, _AT_ONCE)
        self._all = self._part_came, self._part_went, self._line_came, self._detached, self._no_room

    @property
    def seen(self) -> Counter[str]:
        """Return how often each fault was injected."""
        return Counter({each.name: each.seen for each in self._all if each.seen})

    def moved(self, source: str, target: str) -> None:
        """A path has another name now, "" for none any more."""
        if self._is_part(target):
            self._part_came.comes(self._name)
            self._no_room.comes(self._name)
        elif self._is_part(source):
            self._part_went.comes(self._name)
        if any(path.startswith(f"{self._folder}/{DETACHED}/") for path in (source, target)):
            self._detached.comes(self._name)

    def appended(self, path: str) -> None:
        """A file has grown: it is one of the log's."""
        self._line_came.comes(self._name)

    def heal(self) -> None:
        for each in self._all:
            each.heal()

    def _is_part(self, path: str) -> bool:
        folder, _, name = path.rpartition("/")
        return folder == self._folder and PartName.try_parse(name) is not None
