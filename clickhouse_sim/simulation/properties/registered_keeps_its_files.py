"""A registered part has intact, durable files, which are deleted only after its znode.

Other replicas fetch registered parts, and the deduplication ids reject their rows. Broken parts and parts that failed
their quorum are exceptions: they move to `detached/` first.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from clickhouse_sim.simulation.model.places import TableTransaction
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from coordinator.core.tree import NodeCreated, NodeDeleted
from replica.protocol.part_name import PartName
from replica.storage.parts.file_names import DETACHED

NAME = INVARIANTS.add("a registered part has its files")


class RegisteredKeepsItsFiles:
    """`folder` has the table's parts on every disk. `is_safe(replica, path)` returns whether the part matches its
    checksums and would survive a loss of power. It returns True for a replica that is down. `late_copies` returns the
    replicas and parts of the current transaction that are exempt; see `PartitionDefects`."""

    def __init__(
        self,
        folder: str,
        is_safe: Callable[[str, str], bool],
        late_copies: Callable[[], Collection[tuple[str, str]]] = tuple,
    ) -> None:
        self._late_copies = late_copies
        self._folder = folder
        self._is_safe = is_safe
        self._parts: dict[str, set[str]] = {}

    def follow(self, transaction: TableTransaction) -> None:
        new: dict[tuple[str, str], None] = {}
        late = self._late_copies()
        for change in transaction.changes:
            match change:
                case ["replicas", replica, "parts", name], NodeCreated() if (replica, name) not in late:
                    new[replica, name] = None
                    self._parts.setdefault(replica, set()).add(name)
                case ["replicas", replica, "parts", name], NodeDeleted():
                    new.pop((replica, name), None)
                    self._parts.get(replica, set()).discard(name)
        for replica, name in new:
            if not self._is_safe(replica, f"{self._folder}/{name}"):
                raise PropertyBroken(
                    NAME,
                    f"{replica} registered {name}, but its files are corrupted or not durable",
                )

    def moved(self, replica: str, source: str, target: str) -> None:
        """A path has another name now, "" for none any more."""
        folder, _, name = source.rpartition("/")
        if folder != self._folder or PartName.try_parse(name) is None or name not in self._parts.get(replica, ()):
            return
        if not target.startswith(f"{self._folder}/{DETACHED}/"):
            raise PropertyBroken(NAME, f"{replica} removed the files of {name} while the part is registered")
