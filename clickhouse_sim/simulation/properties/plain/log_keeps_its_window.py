"""Local log records survive crashes and are kept until newer records fill the window.

A crash may lose unacknowledged records. A torn record counts as never written.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.plain.log_model import Line, LogModel, grown

NAME = INVARIANTS.add("the deduplication log keeps its window")

_Entry = tuple[str, str]  # an id, and the part that it came with


class LogKeepsItsWindow:
    """Call `follow` when a file has changed, `crashed` at every start, and `acknowledge` when a client gets an id."""

    def __init__(self, reference: LogModel) -> None:
        self._reference = reference
        self._acknowledged: set[_Entry] = set()
        self._lost: set[_Entry] = set()

    def follow(self) -> Iterator[Line]:
        """Check the earlier lines and return the new ones."""
        before, after = self._reference.files, self._reference.read()
        self._reference.files = after
        for number in before:
            if number not in after and self._reference.lines_after(number) < self._reference.window:
                raise PropertyBroken(
                    NAME, f"log file {number} was deleted before {self._reference.window} newer records existed"
                )
        for number, lines in sorted(after.items()):
            new = grown(before.get(number, []), lines)
            if new is None:
                raise PropertyBroken(NAME, f"existing records of log file {number} changed")
            yield from self._written(new)

    def crashed(self) -> Iterator[Line]:
        """Read the files as a crash has left them, and yield the lines that were written just before it.

        The last lines may be lost if they were not durable, and a deleted file may be back.
        """
        before, after = self._reference.files, self._reference.read()
        self._reference.files = after
        for number, lines in sorted(before.items()):
            new = grown(lines, after.get(number, []))
            if new is not None:
                yield from self._written(new)
            elif number in after or self._reference.lines_after(number) < self._reference.window:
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
        self._check_acknowledged(lost)

    def acknowledge(self, block_id: str, part: str) -> None:
        """Record that this id was acknowledged with this part."""
        self._acknowledged.add((block_id, part))
        if (block_id, part) not in self._reference.came:
            raise PropertyBroken(NAME, f"id {block_id} of {part} was acknowledged without a log record")
        self._check_acknowledged({(block_id, part)} & self._lost)

    def _check_acknowledged(self, lost: set[_Entry]) -> None:
        if acknowledged := sorted(lost & self._acknowledged):
            raise PropertyBroken(
                NAME, f"acknowledged id {acknowledged[0][0]} of {acknowledged[0][1]} was lost in a crash"
            )

    def check_memory(self, known: dict[str, str]) -> None:
        """An idle server has the same ids in memory as in its files."""
        if known != self._reference.known:
            raise PropertyBroken(
                NAME, f"the server has {known} in memory, but its log files hold {self._reference.known}"
            )
