"""Find the failures that a proxy cannot cause on real servers. Each that can matter is the gap `needs-model`."""

from __future__ import annotations

from collections.abc import Iterator, Set

from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import parse_schedule
from clickhouse_sim.verify.history.statements import Sender, Statement
from clickhouse_sim.verify.judge.deduplication import ends_deduplicated_copy
from clickhouse_sim.verify.judge.gaps.open_inserts import beyond_proxy
from clickhouse_sim.verify.judge.tables.live_tables import live_tables
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.report import Cause
from replica.api.commands import AttachPartition, MovePartition
from replica.api.errors import QueryWasCancelled, TimeoutExceeded, UnknownStatusOfInsert
from replica.api.fault_points import Point

_REMEDY = "Verify it without --against too. If that passes, accept this gap."
_IN_A_COMMIT = (QueryWasCancelled, TimeoutExceeded, UnknownStatusOfInsert)


def needs_model(clean: Observation, options: Options) -> Iterator[Cause]:
    """Yield a gap for each failure of this program's writes that a proxy cannot cause.

    As with any cell, options that select other faults leave it out.
    """
    named = set(options.faults)
    if options.schedule:
        named.update(cell.fault.name for cell in parse_schedule(options.schedule))
    buffered = next((attempt for attempt in clean.attempts if attempt.is_buffered), None)
    if buffered and not named:
        why = f"Inserts into {buffered.table} wait in a Buffer table, where a crash loses them. That was not tested."
        yield Cause("needs-model", why, "Insert into the Buffer table's destination, with async_insert if needed.")
    midway = (Point.BETWEEN_PARTITIONS, Point.BETWEEN_TABLE_AND_VIEW)
    divided = next((attempt for attempt in clean.attempts if attempt.times_at(*midway)), None)
    if divided and (not named or "session-lost-after-commit" in named):
        why = f"Insert {divided.number} can fail after a part of its effect, which a proxy cannot make it do."
        yield Cause("needs-model", why, _REMEDY)
    awaited = next((attempt for attempt in clean.attempts if attempt.has_quorum), None)
    if awaited and (not named or "quorum-timeout" in named):
        why = f"Insert {awaited.number} can fail before it has its quorum, which a proxy cannot make it do."
        yield Cause("needs-model", why, _REMEDY)
    copy = next((attempt for attempt in clean.attempts if ends_deduplicated_copy(clean.history, attempt)), None)
    if copy and not named:
        why = f"Insert {copy.number} copies a table, and relies on deduplication. No merge came before its retry."
        yield Cause("needs-model", why, _REMEDY)
    if not named or "live-insert" in named:
        places = (beyond_proxy(table, clean) for table in live_tables(options, clean))
        if place := next(filter(None, places), ""):
            yield Cause("needs-model", f"A proxy cannot keep another client's insert open {place}.", _REMEDY)
    change = next(filter(_has_commits_inside, clean.history.statements), None)
    if change and not named:
        why = f"A proxy cannot make {change.label} fail between its commits, or within one."
        yield Cause("needs-model", why, _REMEDY)


def _has_commits_inside(statement: Statement) -> bool:
    """Return True for MOVE PARTITION, and for an ATTACH of detached parts."""
    return any(isinstance(command, MovePartition | AttachPartition) for command in statement.commands)


def replicated_tables(seen: Observation) -> set[str]:
    """Return the names of the replicated tables of a run, also of those that the program has dropped again."""
    names = {name for name, table in seen.tables.contents.items() if "" not in table.copies}
    for name, definitions in seen.history.initial.items():
        if any(definition.engine.startswith("Replicated") for definition in definitions):
            names.add(name)
    return names | {attempt.table for attempt in seen.attempts if attempt.paths}


def untested_lag(seen: Observation, replicated: Set[str], options: Options) -> Cause | None:
    """Return a gap if the program has read a replicated table on the only server, where no read can be stale.

    `replicated` are the tables of a run without faults. After any fault, another replica could be behind, so this
    does not depend on which faults the options select.
    """
    if len(options.against) != 1 or options.replicas == 1:
        return None
    replicated = replicated | replicated_tables(seen)
    for statement in seen.history.statements:
        read = replicated if _counts_rows(statement) else replicated & set(map(seen.tables.shown, statement.reads))
        if read and statement.sender is not Sender.WRITER:
            why = (
                f"The replicated table {min(read)} is read, and with one server no read can be stale. "
                "A replica that lags was not tested."
            )
            remedy = (
                "Repeat --against for a second replica, or state --replicas 1 if production has only one. Otherwise "
                "verify without --against too, and accept this gap if that passes."
            )
            return Cause("needs-model", why, remedy)
    return None


def _counts_rows(statement: Statement) -> bool:
    """Return True if it takes the parts or the number of rows of tables from a system table."""
    named = statement.facts.tables
    if ("system", "tables") in named and any(token[0] == "total_rows" for token in tokens(statement.sql)):
        return True
    return ("system", "parts") in named


def unshown_part(seen: Observation) -> Cause | None:
    """Return a gap if the program used a table after an error that can leave an uncommitted part visible there."""
    if not seen.is_proxied:
        return None
    for hit in seen.hits:
        fault, attempt = hit.injection.fault, hit.attempt
        if not (attempt and attempt.paths and fault.error in _IN_A_COMMIT and fault.is_before) or fault.is_late:
            continue
        if read := _deciding_read(seen, hit.statement, attempt.table):
            why = (
                f"After {fault.error.name}, the rows of {hit.place} can be visible without being committed, and "
                f"{read.label} would use them. A proxy cannot cause that."
            )
            return Cause("needs-model", why, _REMEDY)
    return None


def _deciding_read(seen: Observation, failed: Statement, table: str) -> Statement | None:
    """Return a copy of the table, or a read before the insert has succeeded, unless the table was emptied first."""
    is_retried = False
    for later in seen.history.statements[failed.number :]:
        if later.empties(table):
            return None
        if table in later.reads and not (later.is_read and is_retried):
            return later
        is_retried |= later.repeats(failed) and not later.error
    return None
