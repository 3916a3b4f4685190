"""Explain wrong values by a retry that computed its rows again, from the clock or from the table itself."""

from __future__ import annotations

from collections.abc import Set

from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.report import Cause
from replica.api.fault_points import Point


def repeated_update(seen: Observation) -> Cause | None:
    """Find a stored insert whose retry was computed from the table that already had it."""
    for hit in seen.hits:
        if not (hit.attempt and hit.attempt.times_at(Point.AFTER_COMMIT)):
            continue
        retry = next((later for later in seen.history.repetitions(hit.statement) if not later.error), None)
        if not (retry and any(attempt.stored() for attempt in retry.attempts)):
            continue
        until_retry = seen.history.statements[hit.statement.number : retry.number]
        read = {seen.tables.shown(table) for statement in until_retry for table in statement.reads}
        if read & seen.tables_written([hit.attempt]):
            return Cause(
                "repeated-update",
                f"Insert {hit.attempt.number} was stored, and {retry.label} was computed from its result, "
                "so the update was applied twice.",
                "Give the update an insert_deduplication_token that is made from its input, and keep it on retries.",
            )
    return None


def restamped_retry(seen: Observation, clean: Observation, tables: Set[str]) -> Cause | None:
    """Find a retry with a new timestamp, where a merge or a later mutation can act on it.

    A column counts as a timestamp if it differs from the run without faults, while some other column does not.
    """
    acknowledged = [attempt for attempt in seen.attempts if not attempt.error]
    if len(acknowledged) != len(clean.attempts):
        return None  # the inserts of the two runs cannot be paired by position
    for hit in seen.hits:
        first, position = hit.attempt, hit.injection.position
        if not (first and position) or seen.tables.shown(first.table) not in tables:
            continue
        retry, usual = acknowledged[position - 1], clean.attempts[position - 1]
        changed, varying = _changed_columns(first, retry), _changed_columns(first, usual)
        user = _user_of_values(seen, first.table, retry)
        if user and changed and changed <= varying < set(first.values):
            columns = ", ".join(f"`{name}`" for name in sorted(changed))
            return Cause(
                "changed-value",
                f"The retry of {hit.place} has another value in {columns}, which can change what {user} keeps.",
                f"Send {columns} with each row, with a value that retries and restarts keep, such as one from the "
                "input. A token alone does not help.",
            )
    return None


def _changed_columns(attempt: Attempt, other: Attempt) -> set[str]:
    return {name for name, values in attempt.values.items() if values != other.values.get(name)}


def _user_of_values(seen: Observation, table: str, retry: Attempt) -> str:
    """Name the later mutation, or else the merging engine, that acts on the table's rows. Return "" if none does."""
    for statement in seen.history.statements[retry.statement :]:
        if statement.mutates(table):
            return statement.label
    name = seen.tables.shown(table)
    contents = seen.tables.contents.get(name)
    return f"the engine of {name}" if contents and contents.unmerged else ""
