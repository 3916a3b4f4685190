"""Choose the errors that must also hit the retry of a write whose response was lost.

Some errors say that nothing was stored, and a program may act on that: it splits the batch, or takes a new token.
That is right after the error alone, but not if an earlier attempt was stored:

    INSERT rows 1 and 2    stored, but the connection closes
    INSERT rows 1 and 2    MEMORY_LIMIT_EXCEEDED
    INSERT row 1           stored again
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import replace

from clickhouse_sim.faults.catalog import FAULTS, Effect, Fault
from clickhouse_sim.verify.history.reactions import Reaction
from clickhouse_sim.verify.history.schedule import Injection, Place, Schedule
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.search.plan.record import Record, Signal
from replica.api.fault_points import Point

_LOST_RESPONSE = FAULTS["lost-response"]
_HARMLESS_CHANGES = frozenset(("query id", "server"))


def second_errors(cells: Mapping[Fault, Sequence[Injection]], clean: History, record: Record) -> Iterator[Schedule]:
    """Yield a lost response and an error, at one place of each site, for each reaction that needs it.

    A plain retry does not, nor does the reaction to a signal that other cells send after the whole effect.
    """
    at_places: dict[Place, list[Injection]] = defaultdict(list)
    for cell in (cell for row in cells.values() for cell in row):
        if cell.fault.effect is Effect.FAIL and not clean.statements[cell.statement - 1].is_read:
            at_places[cell.place].append(cell)
    sites: dict[Hashable, list[Injection]] = {}
    for _, at_place in sorted(at_places.items()):
        sites[record.site(at_place[0])] = at_place
    for at_place in sites.values():
        for error in _untested(at_place, record):
            yield replace(error, fault=_LOST_RESPONSE), error


def _untested(cells: Sequence[Injection], record: Record) -> Iterator[Injection]:
    """Take the cells of one place, and yield one for each reaction that no cell has after the whole effect."""
    tested: set[Signal | Reaction] = set()
    for cell in filter(_follows_effect, cells):
        tested.update((record.signal(cell), _outcome(cell, record)))
    for cell in sorted(filter(record.is_probe, cells), key=lambda cell: cell.fault.lasts):
        outcome = _outcome(cell, record)
        if record.signal(cell) in tested or outcome in tested or (cell.fault.lasts and record.only_exits(cell)):
            continue
        tested.add(outcome)
        if isinstance(outcome, Signal) or not _is_plain_retry(outcome):
            yield cell


def _follows_effect(cell: Injection) -> bool:
    return cell.fault.point in (Point.BEFORE_RESPONSE, None) and not (cell.fault.is_in_result or cell.fault.is_late)


def _outcome(cell: Injection, record: Record) -> Signal | Reaction:
    """Return the reaction to the cell's signal. One that no run has shown may be any, so the signal stands for it."""
    reaction = record.reaction(cell, record.signal(cell))
    if reaction is None:
        return record.signal(cell)
    return tuple(dict.fromkeys(step._replace(has_failed=False) for step in reaction))


def _is_plain_retry(reaction: Reaction) -> bool:
    return all(step.order == 0 and step.changes <= _HARMLESS_CHANGES for step in reaction)
