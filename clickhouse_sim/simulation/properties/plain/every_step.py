"""Checks the invariants of a non-replicated table at every rename, log record and response."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable

from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.plain import sometimes
from clickhouse_sim.simulation.properties.plain.block_numbers_are_new import BlockNumbersAreNew
from clickhouse_sim.simulation.properties.plain.detached_is_kept import DetachedIsKept
from clickhouse_sim.simulation.properties.plain.duplicates_have_originals import check_originals, originals
from clickhouse_sim.simulation.properties.plain.kept_unless_dropped import KeptUnlessDropped
from clickhouse_sim.simulation.properties.plain.known_is_not_stored_again import check_not_known
from clickhouse_sim.simulation.properties.plain.log_keeps_its_window import LogKeepsItsWindow
from clickhouse_sim.simulation.properties.plain.log_model import Line, LogModel
from clickhouse_sim.simulation.properties.plain.log_points_to_parts import check_line
from clickhouse_sim.simulation.properties.plain.parts_are_disjoint import check_new_part, check_rows
from clickhouse_sim.simulation.properties.plain.parts_model import Keys, PartsModel
from clickhouse_sim.simulation.properties.plain.statements import Statement, Statements
from clickhouse_sim.simulation.world.disk_image import DiskImage
from replica.api.commands import BlockOutcome, InsertStatus, PartOutcome
from replica.protocol.part_name import PartName
from replica.storage.parts.file_names import DETACHED


class TableInvariants:
    """One table in a folder of a disk image.

    `keys_of_id` returns the rows that an id stands for, `window` how many ids the server remembers now. When
    something breaks, `broken` says what, and `on_broken` is called once.
    """

    def __init__(
        self,
        image: DiskImage,
        folder: str,
        now: Callable[[], float],
        keys_of_id: Callable[[str], Keys],
        window: Callable[[], int],
    ) -> None:
        self._now = now
        self._keys_of_id = keys_of_id
        self._window = window
        self.parts = PartsModel(image, folder, now)
        self.log = LogModel(image, f"{folder}/deduplication_logs", now)
        self.statements = Statements()
        self.kept = KeptUnlessDropped(self.parts, self.statements)
        self.window = LogKeepsItsWindow(self.log)
        self._detached = DetachedIsKept(self.parts, self.statements)
        self._numbers = BlockNumbersAreNew()
        self._life_began = 0.0
        self._lines: Counter[str] = Counter()
        self._seen: Counter[str] = Counter()
        self.broken: PropertyBroken | None = None
        self.on_broken: Callable[[], object] = lambda: None

    @property
    def sometimes(self) -> dict[str, int]:
        """Return how often each state was reached, including 0."""
        return {name: self._seen[name] for name in sometimes.NAMES}

    @property
    def stranded(self) -> set[str]:
        """Return the temporary names in `detached/` that the latest start found."""
        return self._detached.stranded

    # --- events ----------------------------------------------------------------------------------------------

    def moved(self, source: str, target: str) -> None:
        """A path has another name now, "" for none any more."""
        self._judge(lambda: self._moved(source, target))

    def appended(self, path: str) -> None:
        """A file has grown."""
        if self.log.is_log(path):
            self._judge(self._follow_log)

    def life_begins(self) -> None:
        """A server is about to start, on what the disk has."""
        self._judge(self._begin_life)

    def answered(self, outcome: BlockOutcome) -> None:
        """Check the outcome that a client receives."""
        self._judge(lambda: self._hear(outcome.parts))

    def statement_ended(self, statement: Statement, *, done: bool) -> None:
        """A statement was answered: as done, or refused."""
        statement.answered, statement.done = self._now(), done
        if done:
            self._judge(lambda: self.kept.answered(statement))

    # --- checks ------------------------------------------------------------------------------------------------

    def _moved(self, source: str, target: str) -> None:
        if self.log.is_log(source) or self.log.is_log(target):
            self._follow_log()
        self._detached.moved(source, target)
        came, went = self.parts.part_at(target), self.parts.part_at(source)
        if came is not None:
            self._came(came, source)
        if went is not None:
            copies = self.parts.went(went)
            self.kept.went(went, copies)
            self._detached.detached(went, copies)

    def _came(self, name: PartName, source: str) -> None:
        check_new_part(self.parts, name)
        is_attached = self.parts.place(source)[:1] == (DETACHED,)
        copy = self.parts.came(name, is_attached=is_attached)
        if copy is None:
            self._seen[sometimes.MERGED] += 1
            check_rows(self.parts)
        else:
            self._numbers.came(name)

    def _follow_log(self) -> None:
        self.log.resize(self._window())
        before = set(self.log.files)
        for line in self.window.follow():
            self._take(line)
        after = set(self.log.files)
        self._seen[sometimes.ROTATED] += bool(before) and max(after, default=0) > max(before)
        self._seen[sometimes.FILE_GONE] += len(before - after)

    def _take(self, line: Line) -> None:
        check_not_known(self.log, line)
        check_line(self.parts, line, self._keys_of_id)
        if line.adds:
            self._seen[sometimes.STORED_AGAIN] += self._lines[line.block_id] > 0
            self._lines[line.block_id] += 1
        self.log.take(line)

    def _begin_life(self) -> None:
        now = self._now()
        came_back = {copy for copy in self.parts.copies if copy.dropped and not self.parts.is_there(copy)}
        self.kept.crashed(self.parts.read_again())
        self._seen[sometimes.DROP_INTERRUPTED] += sum(map(self.parts.is_there, came_back))
        check_rows(self.parts)
        self._detached.crashed()
        self._seen[sometimes.ATTACH_INTERRUPTED] += self._detached.being_attached
        self._seen[sometimes.DROP_DETACHED_INTERRUPTED] += self._detached.being_deleted
        self.log.window = self._window()
        for line in self.window.crashed():
            self._take(line)
        self.log.reset()
        self._seen[sometimes.TORN] += bool(self.log.torn)
        self._count_halves()
        self._numbers.begin_life(self.parts, self.log)
        self.statements.life_begins(now)
        self._life_began = now

    def _count_halves(self) -> None:
        """Parts of this life without a line, and ids without a part."""
        named = {part for _, part in self.log.came}
        for copy in self.parts.copies:
            alone = not copy.is_attached and str(copy.part) not in named and self.parts.is_there(copy)
            self._seen[sometimes.WITHOUT_LINE] += alone and copy.seconds >= self._life_began
        for part in self.log.known.values():
            self._seen[sometimes.WITHOUT_PART] += not any(map(self.parts.is_there, self.parts.named(part)))

    def _hear(self, parts: Iterable[PartOutcome]) -> None:
        for part in parts:
            self._seen[sometimes.UNKNOWN] += part.status is InsertStatus.UNKNOWN and bool(part.part_name)
            self._seen[sometimes.DUPLICATE] += part.status is InsertStatus.DUPLICATE
            check_originals(self.log, part, self._now())
            for block_id, original in originals(part).items():
                self._seen[sometimes.DUPLICATE_AFTER_START] += self.log.came[block_id, original] < self._life_began
                self._acknowledge(block_id, original)
            if part.status is InsertStatus.STORED and part.block_id:
                for block_id in part.block_id.split(","):
                    self._acknowledge(block_id, part.part_name)

    def _acknowledge(self, block_id: str, part: str) -> None:
        self.kept.acknowledge(part, self._keys_of_id(block_id))
        self.window.acknowledge(block_id, part)

    def _judge(self, look: Callable[[], None]) -> None:
        if self.broken is not None:
            return
        try:
            look()
        except PropertyBroken as broken:
            self.broken = broken
            self.on_broken()
