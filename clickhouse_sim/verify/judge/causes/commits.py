"""Explain wrong rows by what a fault in a commit left behind. docs/reference/clickhouse-defects.md has most of it."""

from __future__ import annotations

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Hit, Statement
from clickhouse_sim.verify.judge.causes.remedies import FOREGROUND, copy_once, on_all_servers, sentences, subject
from clickhouse_sim.verify.judge.gaps.safer_model import SEQUENTIAL_QUORUM
from clickhouse_sim.verify.report import Cause
from replica.api.commands import AttachPartition, MovePartition
from replica.api.fault_points import Point


def failed_quorum(seen: Observation) -> Cause | None:
    """Find a retry that was acknowledged as the duplicate of a part whose quorum then failed, or had failed."""
    for hit in seen.hits:
        first = hit.attempt
        if not (first and hit.injection.fault.stays_down):
            continue
        retries = [later for later in seen.attempts[first.number :] if later.table == first.table and not later.error]
        retry = next((later for later in retries if later.deduplicated()), None)
        if first.is_queued:
            retry = first  # its send queue has repeated it
        if retry:
            return Cause(
                "failed-quorum",
                f"A replica was killed with the only copy of {hit.place}, and its quorum failed. ClickHouse still "
                f"acknowledged the retry as a duplicate, which is a defect.",
                sentences(f"{FOREGROUND}." if first.is_queued else "", SEQUENTIAL_QUORUM),
            )
    return None


def uncertain_part(seen: Observation) -> Cause:
    """Explain a run that is right if no statement reads the part of a commit that was not applied."""
    hits = [hit for hit in seen.hits if hit.injection.fault.leaves_uncertain_part]
    reads = [read for read in seen.history.statements if read.uncertain_reads]
    read = next((read for read in reads if not read.is_read), reads[0])
    hit = next((hit for hit in reversed(hits) if hit.statement.number < read.number), hits[0])
    table = seen.tables.shown(min(read.uncertain_reads))
    why = (
        f"After {hit.statement.error or 'the fault'}, the rows of {hit.place} were not committed, but that replica "
        f"shows them for five minutes, even if a retry stores them again. {subject(read)} read them."
    )
    waiting = f"wait until SELECT sum(parts_to_check) FROM {on_all_servers(seen, 'system.replicas')} returns 0"
    if read.is_read or table in seen.tables_written(read.attempts):
        remedy = f"After an error or a restart, {waiting}, and only then read {table}."
    else:
        remedy = (
            f"After any error of an insert into {table}, and at each start, TRUNCATE it and fill it again. If it "
            f"must keep its rows, {waiting} before the copy."
        )
    return Cause("uncertain-part", why, remedy)


def interrupted_command(seen: Observation) -> Cause | None:
    """Find a MOVE PARTITION with only one of its commits, or an ATTACH that did not put its part back."""
    for hit in seen.hits:
        point, command = hit.injection.fault.point, hit.statement.last_command
        if point is Point.BETWEEN_COMMITS and isinstance(command, MovePartition) and _is_moving(hit):
            return _half_moved(seen, hit.statement)
        if point is Point.BEFORE_COMMIT and isinstance(command, AttachPartition):
            return Cause(
                "stranded-part",
                f"{subject(hit.statement)} ended before its commit, and ClickHouse does not put that part back. It "
                "ends in detached/ under another name, so a repeated ATTACH succeeds without it.",
                "Do not keep the only copy of rows in detached/. Keep them in another table, copy them with REPLACE "
                "PARTITION, and drop them there last.",
            )
    return None


def _is_moving(hit: Hit) -> bool:
    """Return True if the fault fired within one command of an ALTER. One between two commands names no table."""
    return bool(hit.table)


def _half_moved(seen: Observation, move: Statement) -> Cause:
    again = next((later for later in seen.history.repetitions(move) if not later.error), None)
    why = f"{subject(move)} got {move.error} after its first commit. The rows were in the destination, and "
    why += "at least the other replicas still had them in their old table."
    if again:
        why += " It was then repeated."
    return Cause("half-moved", why, copy_once(seen, move))
