"""What a program did because of a fault, in a form that can be compared between faults and places."""

from __future__ import annotations

from typing import NamedTuple

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.history.statements import Statement


class Step(NamedTuple):
    """A statement that the run without faults does not have at that point.

    `order` is 0 at the failed place, -1 at an earlier one, 1 at a later one, and None elsewhere. `changes` name what
    differs from the failed statement or, at another place, from the last one there.
    """

    shape: str
    order: int | None = None
    changes: frozenset[str] = frozenset()
    has_failed: bool = False


EXIT, WAIT = Step("an exit"), Step("a wait until the statement succeeds")

Reaction = tuple[Step, ...]
"""Each step occurs once, so that the number of rounds in a loop does not matter. A restart follows `EXIT`."""


def reactions(seen: Observation) -> dict[Injection, Reaction]:
    """Return the reaction to each fault, unless that cannot be separated from the reaction to another."""
    hits, is_concurrent = {hit.statement: hit for hit in seen.hits}, seen.conditions.is_concurrent
    steps: dict[Statement, list[Step]] = {failed: [] for failed in hits}
    for failed in (hit.statement for hit in seen.hits if hit.injection in seen.history.outwaited):
        steps[failed].append(WAIT)
    sent: dict[int, Statement] = {}  # the latest statement at each place
    unanswered: dict[int, Statement] = {}  # the failed ones that have not been repeated with success
    mixed: set[Statement] = set()
    latest, is_open = None, False
    for statement in seen.history.statements:
        place, owner = statement.usual_number, latest if is_open else None
        is_new = bool(place) and (place not in sent or (latest is not None and place > latest.usual_number))
        if latest and statement.start > latest.start:
            steps[latest].append(EXIT)
        waiting = unanswered.get(place)
        overlapping = [failed for failed in unanswered.values() if latest and failed.start == latest.start]
        if is_concurrent and waiting and waiting.start == statement.start:
            owner, is_new = waiting, False
        elif is_concurrent and not is_new and len(overlapping) > 1:
            mixed.update(overlapping)
        elif waiting and waiting is not latest and (waiting.start == statement.start or not waiting.is_read):
            mixed.add(waiting)  # either fault may have caused this retry
        if owner and not is_new and (seen.exit.has_used_state or not _is_replayed(statement, owner)):
            has_failed = bool(statement.error) and statement not in hits and statement.start == owner.start
            earlier = owner if place == owner.usual_number else sent.get(place, owner)
            changes = _changes(earlier, statement, hits[owner].next_server)
            steps[owner].append(Step(statement.shape, _order(owner, statement), changes, has_failed))
        if not statement.error:
            unanswered.pop(place, None)
        if latest and latest.usual_number not in unanswered and (is_new or statement.start > latest.start):
            is_open = False  # the program is back on its usual course
        if statement in hits:
            latest, is_open, unanswered[place] = statement, True, statement
        if place:
            sent[place] = statement
    if latest and seen.exit.status:
        steps[latest].append(EXIT)
    return {hits[failed].injection: tuple(dict.fromkeys(steps[failed])) for failed in hits if failed not in mixed}


def _is_replayed(statement: Statement, failed: Statement) -> bool:
    """Without a checkpoint, every restart sends the earlier batches again. The first batch differs only in that."""
    return statement.is_insert and statement.start > failed.start and _order(failed, statement) == -1


def _order(failed: Statement, statement: Statement) -> int | None:
    if not statement.usual_number:
        return None
    return (statement.usual_number > failed.usual_number) - (statement.usual_number < failed.usual_number)


def _changes(earlier: Statement, statement: Statement, next_server: str) -> frozenset[str]:
    """A token replaces the hash of the rows, so under one only their number is compared."""
    before, after = earlier.facts.settings, statement.facts.settings
    changes = {name for name in {*before, *after} if before.get(name) != after.get(name)}
    for one, other in zip(earlier.attempts, statement.attempts, strict=False):
        if len(one.block) != len(other.block) or one.block.column_names != other.block.column_names:
            changes.add("rows")
        elif not one.token:
            changes.update(f"column {name}" for name in one.values if one.values[name] != other.values[name])
    is_same = {
        "text": statement.sql == earlier.sql,
        "tables": earlier.facts.tables == statement.facts.tables,
        "query id": bool(statement.query_id) and statement.query_id == earlier.query_id,
        "server": statement.replica == next_server or bool(statement.connection),  # Cloud chooses for each
    }
    return frozenset(changes | {name for name, same in is_same.items() if not same})
