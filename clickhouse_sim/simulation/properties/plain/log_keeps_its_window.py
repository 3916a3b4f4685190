"""Local log records survive crashes and are kept until newer records fill the window.

A crash may lose unacknowledged records. A torn record counts as never written.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.plain.log_book import Line, LogBook, grown

NAME = INVARIANTS.add("a local log keeps its window", "the deduplication log keeps its window")

_Entry = tuple[str, str]  # an id, and the part that it came with


class LogKeepsItsWindow:
    """`follow` whenever a file has changed, `crashed` at every start, `tell` when a client hears of an id."""

    def __init__(self, book: LogBook) -> None:
        self._book = book
        self._told: set[_Entry] = set()
        self._lost: set[_Entry] = set()

    def follow(self) -> Iterator[Line]:
        """Check the earlier lines and return the new ones."""
        before, after = self._book.files, self._book.read()
        self._book.files = after
        for number in before:
            if number not in after and self._book.lines_after(number) < self._book.window:
                raise PropertyBroken(
                    NAME, f"log file {number} was deleted before {self._book.window} newer records existed"
                )
        for number, lines in sorted(after.items()):
            new = grown(before.get(number, []), lines)
            if new is None:
                raise PropertyBroken(NAME, f"existing records of log file {number} changed")
            yield from self._written(new)

    def crashed(self) -> Iterator[Line]:
        """A start finds the files as a crash has left them: the lines that came in its last moment.

        The last lines may be gone that were not durable, and a file that went may be there again.
        """
        before, after = self._book.files, self._book.read()
        self._book.files = after
        for number, lines in sorted(before.items()):
            new = grown(lines, after.get(number, []))
            if new is not None:
                yield from self._written(new)
            elif number in after or self._book.lines_after(number) < self._book.window:
                self._lose(lines[len(after.get(number, [])) :])
        for number in after:
            if number > max(before, default=0):
                yield from self._written(after[number])

    def _written(self, lines: Iterable[Line]) -> Iterator[Line]:
        """A lost record can be written again: once its part is dropped, a restart may reuse the part's name."""
        for line in lines:
            if line.adds:
                self._lost.discard((line.block_id, line.part))
            yield line

    def _lose(self, lines: Sequence[Line]) -> None:
        lost = {(line.block_id, line.part) for line in lines if line.adds}
        self._lost |= lost
        self._check_told(lost)

    def tell(self, block_id: str, part: str) -> None:
        """Record that this id was acknowledged with this part."""
        self._told.add((block_id, part))
        if (block_id, part) not in self._book.came:
            raise PropertyBroken(NAME, f"id {block_id} of {part} was acknowledged without a log record")
        self._check_told({(block_id, part)} & self._lost)

    def _check_told(self, lost: set[_Entry]) -> None:
        if told := sorted(lost & self._told):
            raise PropertyBroken(NAME, f"acknowledged id {told[0][0]} of {told[0][1]} was lost in a crash")

    def check_memory(self, known: dict[str, str]) -> None:
        """What a server knows while nothing happens is what its files say."""
        if known != self._book.known:
            raise PropertyBroken(NAME, f"the server has {known} in memory, but its log files hold {self._book.known}")
