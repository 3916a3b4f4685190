"""Decide many cells in few runs. In a sweep, one fault fires once at each of its places."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from clickhouse_sim.verify.coverage import BEHIND_FINDING, Verdict
from clickhouse_sim.verify.history.schedule import Place, Schedule
from clickhouse_sim.verify.report import Run

_NOWHERE = (2**63, 0)


@dataclass(frozen=True, slots=True)
class Tried:
    """One run of some cells, of which `fired` were reached.

    If it is right, it shows that for the cells of `shown`, and `equivalent` ones need no run. At those of `gave_up`,
    only a restart that the user has not declared made it right. At `doubtful` ones, that is so after several faults
    in one start, which may have used up a budget of retries. `entry` describes the run as that of some cells.
    """

    cells: Schedule
    fired: Schedule
    verdict: Verdict
    gap: str
    entry: Callable[[Schedule, Verdict, str], Run]
    shown: Schedule = ()
    equivalent: Schedule = ()
    gave_up: Schedule = ()
    doubtful: Schedule = ()
    is_finished: bool = True


@dataclass(frozen=True, slots=True)
class Decision:
    """With `spreads`, the later cells of the same shapes would end alike, one in each run."""

    cells: Schedule
    verdict: Verdict
    gap: str = ""
    run: Run | None = None
    is_equivalent: bool = False
    spreads: bool = False


RunCells = Callable[[Schedule], Tried]


def cover(cells: Schedule, run_cells: RunCells) -> Iterator[Decision]:
    """Yield a decision for every cell. Those that a sweep does not decide make up the next one."""
    known_gaps: set[str] = set()
    while cells:
        decisions = [
            found for found in _decisions(run_cells(cells), run_cells, known_gaps, is_whole=True) if found.cells
        ]
        yield from decisions
        decided = {cell for decision in decisions for cell in decision.cells}
        known_gaps.update(decision.gap for decision in decisions if decision.gap)
        for decision in decisions:
            shapes = {cell.shape for cell in decision.cells if decision.spreads}
            if alike := tuple(cell for cell in cells if cell.shape in shapes and cell not in decided):
                verdict = decision.verdict if decision.gap else Verdict.INCONCLUSIVE
                yield Decision(alike, verdict, decision.gap or BEHIND_FINDING)
                decided.update(alike)
        cells = tuple(cell for cell in cells if cell not in decided)


def culprit(probes: Tried, suspects: Schedule, run_cells: RunCells) -> Decision:
    """Reduce a wrong run of probes to one of the suspects, or else to as few cells as possible."""
    tried = next((alone for cell in suspects if (alone := run_cells((cell,))).verdict.exit_code == 1), probes)
    *_, decision = _decisions(tried, run_cells, set())
    return decision


def _decisions(
    tried: Tried, run_cells: RunCells, known_gaps: set[str], *, is_whole: bool = False
) -> Iterator[Decision]:
    """Decide at least one cell. A sweep that is not right is divided until few cells explain it."""
    right = Verdict.EXACTLY_ONCE
    if tried.verdict is right:
        yield Decision(tried.equivalent, right, is_equivalent=True)
        if tried.gave_up:
            run = tried.entry(tried.gave_up[:1], Verdict.GAVE_UP, "gave-up")
            yield Decision(tried.gave_up, Verdict.GAVE_UP, "gave-up", run)
            yield Decision(tuple(cell for cell in tried.shown if cell not in tried.gave_up), right)
        elif tried.shown:
            yield Decision(tried.shown, right, run=tried.entry(tried.shown, right, ""))
        elif tried.doubtful:
            yield from _decisions(run_cells(tried.doubtful[:1]), run_cells, known_gaps)
        return
    if len(tried.fired) > 1 and not (tried.is_finished and tried.gap in known_gaps):
        for part in _parts(tried.fired, is_whole):
            smaller = run_cells(part)
            if smaller.verdict is right:
                yield from _decisions(smaller, run_cells, known_gaps)
            elif smaller.verdict.severity >= tried.verdict.severity:
                yield from _decisions(smaller, run_cells, known_gaps)
                return
        if tried.gap:
            return  # only so many faults together cause the gap, and each cell stands for one fault
    cells = tried.fired or tried.cells
    run = tried.entry(cells, tried.verdict, tried.gap)
    yield Decision(cells, tried.verdict, tried.gap, run, spreads=not (tried.gap and tried.is_finished))


def _parts(cells: Schedule, is_whole: bool) -> list[Schedule]:
    """Most bugs show at the first cell. One that needs two faults shows in a half, or across the middle."""
    middle = len(cells) // 2
    parts = [cells[:1]] if is_whole else []
    parts += [cells[:middle], cells[middle:], cells[middle - 1 : middle + 1]]
    return [part for part in dict.fromkeys(parts) if len(part) < len(cells)]


def unmasked(fired: Schedule, repeated: Sequence[tuple[int, Place]]) -> Schedule:
    """Return the cells whose damage no later fault can have repaired.

    `repeated` has each write that the program sent again, with the number of faults until then. A fault is masked
    if a later one made the program go back over its place, and further than the fault itself did. A late request
    does its damage after the program has gone back, so any later return masks it.
    """
    earliest = [_NOWHERE] * (len(fired) + 1)
    for faults, place in repeated:
        earliest[faults] = min(earliest[faults], place)
    kept, later = [], _NOWHERE
    for cell, own in zip(reversed(fired), reversed(earliest), strict=False):
        if later > cell.place or (later >= own and not cell.fault.is_late):
            kept.append(cell)
        later = min(later, own)
    return tuple(reversed(kept))
