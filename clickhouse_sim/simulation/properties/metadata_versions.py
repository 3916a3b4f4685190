"""The `metadata_version` znode never claims too much, and a replica that starts with too little cannot ALTER."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Collection

from clickhouse_sim.simulation.model.places import TableTransaction, entry_of
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.defects import HALF_ALTERED
from coordinator.core.tree import DataSet, NodeCreated

STALE_ASSIGNS_NOTHING = INVARIANTS.add("a replica with a stale metadata_version assigns no ALTER")
VERSION_IS_HELD = INVARIANTS.add("metadata_version never exceeds the local version")
REFUSED = "a stale metadata_version refused an ALTER"
CORRECTED = "a metadata_version of 0 was corrected at startup"


class MetadataVersions:
    """A znode is stale while it holds less than its `highest` value so far.

    `version_on` returns the version of a replica's definition, if it is loaded. `sent` has the markers of all ALTERs.
    """

    def __init__(
        self, version_on: Callable[[str], int | None], sent: Collection[str], sometimes: dict[str, int]
    ) -> None:
        self._version_on = version_on
        self._sent = sent
        self._sometimes = sometimes
        self.highest: Counter[str] = Counter()
        self.stale: dict[str, int] = {}
        self._sent_before_stale_start: dict[str, set[str]] = {}  # these may have been accepted, and commit late

    def follow(self, transaction: TableTransaction) -> None:
        """Raises PropertyBroken."""
        for change in transaction.changes:
            match change:
                case ["replicas", replica, "metadata_version"], DataSet(data=bytes(data)):
                    self._written(replica, int(data), is_alone=len(transaction.changes) == 1)
                case ["replicas", replica, "is_active"], NodeCreated() if replica in self.stale:
                    self._sent_before_stale_start.setdefault(replica, set(self._sent))
                case ["log", _], NodeCreated(data=text) if (entry := entry_of(text)) and entry.alter_metadata:
                    # CLEAR COLUMN repeats the definition, which has no marker before the first ALTER.
                    if markers := re.findall(r"alter_\d+", entry.alter_metadata.metadata):
                        self._assigned(entry.source_replica, markers[-1])

    def _written(self, replica: str, version: int, *, is_alone: bool) -> None:
        """An ALTER writes the columns too, and does so before it changes the local definition."""
        if is_alone and (own := self._version_on(replica)) is not None and version > max(own, self.highest[replica]):
            raise PropertyBroken(VERSION_IS_HELD, f"{replica} has version {own}, but its znode was set to {version}")
        if version < self.highest[replica] and not is_alone:  # the operator's workaround
            self._sometimes[HALF_ALTERED] = self._sometimes.get(HALF_ALTERED, 0) + 1
        elif version < self.highest[replica]:
            self.stale[replica] = version
            return
        self.highest[replica] = version
        has_started = self._sent_before_stale_start.pop(replica, None) is not None
        if self.stale.pop(replica, None) == 0 and has_started and is_alone:
            self._sometimes[CORRECTED] += 1

    def _assigned(self, replica: str, marker: str) -> None:
        if marker not in self._sent_before_stale_start.get(replica, self._sent):
            raise PropertyBroken(
                STALE_ASSIGNS_NOTHING, f"{replica} assigned {marker} although its znode holds {self.stale[replica]}"
            )
