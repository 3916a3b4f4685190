"""A reference model that replays the replication log over the known rows.

The log orders all inserts, merges, drops, attaches and replacements, so after quiescence each replica must have
exactly the resulting rows. The deduplication ids in a commit identify the inserts that its part contains.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field

from clickhouse_sim.simulation.model.client_history import InsertHistory, block_of, rows_of
from clickhouse_sim.simulation.model.places import ID_DIRECTORIES, place
from clickhouse_sim.simulation.properties.block_ids import Id, ids_of_blocks
from coordinator.core.processor import Transaction
from coordinator.core.tree import NodeCreated
from replica.dedup.hashes import HashKind
from replica.definition.metadata.table_structure import TableStructure
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.protocol.znodes import TableZnodes, sequence_number
from replica.schema import conform
from replica.storage.parts.checksums import PartHeader
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.parts.part_files import build_part

Keys = tuple[int, ...]
"""The rows of a part, by their keys in order."""


class LogContradiction(Exception):
    """An entry that cannot be there after those before it."""


@dataclass
class Replay:
    """The state after some entries: `alive` parts with their rows, `dropped` parts, and how often each row was
    `inserted`, by its key."""

    alive: dict[PartName, Keys] = field(default_factory=dict)
    dropped: list[PartName] = field(default_factory=list)
    ranges: list[PartName] = field(default_factory=list)
    inserted: Counter[int] = field(default_factory=Counter)

    def rows(self) -> Counter[int]:
        """Return how often each key is stored."""
        return Counter(key for keys in self.alive.values() for key in keys)

    def holds(self, part: PartName) -> bool:
        """Whether the rows of a part that once was are still there, whatever they have been merged into."""
        gone = any(each.contains(part) for each in (*self.dropped, *self.ranges))
        return not gone and PartSet(self.alive).containing(part) is not None

    def add(self, part: PartName, keys: Keys) -> None:
        for drop_range in self.ranges:
            if drop_range.contains(part):
                raise LogContradiction(f"{part} comes after {drop_range}, which contains it")
        self.alive[part] = keys

    def drop(self, drop_range: PartName) -> None:
        for part in [part for part in self.alive if drop_range.contains(part)]:
            del self.alive[part]


class LogLedger:
    """Follows every transaction; `history` has the inserts, and `copied` the blocks from another table."""

    def __init__(
        self, table: TableZnodes, structure: TableStructure, history: InsertHistory, copied: Iterable[int]
    ) -> None:
        self._table = table
        self.structure = structure
        self._history = history
        self._entries: dict[int, LogEntry] = {}
        self._checksums: dict[PartName, str] = {}
        self._ids: defaultdict[PartName, set[Id]] = defaultdict(set)
        self._failed: set[int] = set()
        self._keys_of_ids: dict[Id, Keys] = {}
        self._content: dict[Keys, str] = {}
        self._keys_of_content: dict[str, Keys] = {}
        for number in copied:
            for _, rows in structure.partition_key.split(block_of(number)):
                self._remember(tuple(rows.column("k").to_pylist()))

    def follow(self, transaction: Transaction) -> None:
        """Record new log entries, the ids of inserted blocks, and the content of parts."""
        for change in transaction.changes:
            if isinstance(change, NodeCreated):
                match place(self._table, change.path):
                    case ["log", name]:
                        entry = LogEntry.parse((change.data or b"").decode(), znode_ctime_ms=0)
                        self._entries[sequence_number(name)] = entry
                    case [directory, name] if directory in ID_DIRECTORIES:
                        part = PartName.parse((change.data or b"").decode())
                        self._ids[part].add((HashKind(directory), name))
                    case ["quorum", "failed_parts", name]:
                        self._note_failed(PartName.parse(name))
                    case ["replicas", _, "parts", name] if change.data:
                        self._checksums.setdefault(PartName.parse(name), PartHeader.parse(change.data).total)

    def _note_failed(self, part: PartName) -> None:
        """A part that failed its quorum never counted; one that was dropped before it got there did."""
        made = max(number for number, entry in self._entries.items() if entry.new_part == part)
        later = [entry.drop_range for number, entry in self._entries.items() if number > made]
        if not any(dropped.contains(part) for dropped in later if dropped is not None):
            self._failed.add(made)

    def count(self, *types: EntryType) -> int:
        """Return the number of entries of these types so far."""
        return sum(entry.type in types for entry in self._entries.values())

    def replay(self) -> Replay:
        """Raises LogContradiction."""
        replay = Replay()
        for number in range(len(self._entries)):
            if number not in self._failed:
                self._apply(self._entries[number], replay)
        return replay

    def _apply(self, entry: LogEntry, replay: Replay) -> None:
        part, replace = entry.new_part, entry.replace_range
        match entry.type:
            case EntryType.GET_PART if part is not None:
                keys = self._inserted(part)
                replay.inserted.update(keys)
                replay.add(part, keys)
            case EntryType.ATTACH_PART if part is not None:
                replay.add(part, self._keys_of_content[entry.part_checksum])
            case EntryType.MERGE_PARTS if part is not None:
                if missing := [str(source) for source in entry.source_parts if source not in replay.alive]:
                    raise LogContradiction(f"source parts of {part} no longer exist: {missing}")
                merged = sorted(key for source in entry.source_parts for key in replay.alive.pop(source))
                keys = tuple(sorted(set(merged)) if entry.deduplicate else merged)
                self._remember(keys)
                replay.add(part, keys)
            case EntryType.DROP_RANGE if part is not None:
                replay.drop(part)
                replay.ranges.append(part)
            case EntryType.DROP_PART if part is not None:
                if part not in replay.alive:
                    raise LogContradiction(f"the log drops {part}, which does not exist")
                del replay.alive[part]
                replay.dropped.append(part)
            case EntryType.REPLACE_RANGE if replace is not None:
                if entry.drop_range is not None:
                    replay.drop(entry.drop_range)
                    replay.ranges.append(entry.drop_range)
                for each in replace.parts:
                    replay.add(each.new, self._keys_of_content[each.checksum])
            case _:
                raise LogContradiction(f"unexpected log entry: {entry}")

    def _inserted(self, part: PartName) -> Keys:
        """The rows that the ids of a part stand for; it must hold these and no others."""
        keys = tuple(sorted({key for known in self._ids[part] for key in self._rows_of(known)}))
        if self._remember(keys) != self._checksums[part]:
            raise LogContradiction(f"{part} does not hold the rows {keys} of its ids {sorted(self._ids[part])}")
        return keys

    def _rows_of(self, known: Id) -> Keys:
        if known not in self._keys_of_ids:
            blocks = ids_of_blocks(self.structure, self._history)
            self._keys_of_ids = {each_id: each.keys for each in blocks for each_id in each.ids}
        if known not in self._keys_of_ids:
            raise LogContradiction(f"{'/'.join(known)} does not belong to any inserted block")
        return self._keys_of_ids[known]

    def _remember(self, keys: Keys) -> str:
        """Know the rows again by the checksum of a part that has them, which is returned."""
        if keys not in self._content:
            rows = conform(rows_of(keys), self.structure.schema)
            self._content[keys] = build_part(rows, self.structure.schema, ArrowCodec()).header.total
            self._keys_of_content[self._content[keys]] = keys
        return self._content[keys]
