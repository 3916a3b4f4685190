"""Explain wrong rows by what the program was seen to do around a fault of its source, or after a restart.

verify cannot tell a read from an acknowledgement, so it does not say which request was at fault. It states the facts,
and the report lists the requests among the statements.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.traffic import Exchange, SourceHit
from clickhouse_sim.verify.judge.causes.losses import SAVED_POSITION, trusted_partial_insert
from clickhouse_sim.verify.judge.causes.remedies import replace_copies, sentences
from clickhouse_sim.verify.report import Cause, Difference

LONG_LEASE_SECONDS = 300.0

# The causes which report only that rows were not sent.
_NOT_SENT = ("early-checkpoint", "skipped-insert", "dropped-in-outage", "unexplained")
_LEFT_TO_SOURCE = (*_NOT_SENT, "ignored-error", "ignored-source-error", "not-redelivered")
_AFTER_EXECUTION = (Effect.LOSE_SOURCE_REPLY, Effect.CUT_SOURCE_REPLY)
_LEASE = (
    "If the source keeps unacknowledged rows under a lease, as Kafka, SQS and NATS do, these may still come: the "
    "Settle command gives them five minutes with --redelivery. Otherwise they are lost."
)
_SAME_RANGE = (
    "Record the range of each batch before its insert, and resend exactly that range with the same "
    "insert_deduplication_token. Or compute totals from a ReplacingMergeTree with FINAL, instead of storing them."
)


def source_cause(seen: Observation, clean: Observation, found: Cause, differences: Sequence[Difference]) -> Cause:
    """Improve on the cause that the statements alone suggest."""
    lost = {difference.table for difference in differences if difference.lost}
    replay = _replacing_table(clean, {difference.table for difference in differences})
    hit = next(reversed(seen.history.traffic.hits), None)
    cause = found
    if found.kind == "rebuilt-batch" and _is_redelivered(seen):
        cause = Cause(
            found.kind, f"{found.explanation} Its input came again in other batches.", replay or _SAME_RANGE
        )
    elif lost and _is_unsent(seen, clean, found):
        cause = _ignored_error(seen, hit) or _skipped_rows(seen, clean, hit, lost, replay) or found
    if hit:
        return replace(cause, explanation=f"{_event(seen, hit)} {cause.explanation}")
    return cause


def with_lease(cause: Cause, seen: Observation, clean: Observation, differences: Sequence[Difference]) -> Cause:
    """Begin with a warning if the source may still deliver the lost rows, and the user has not stated its lease."""
    is_lost = cause.kind in _LEFT_TO_SOURCE and any(difference.lost for difference in differences)
    if not is_lost or seen.conditions.source.has_lease or _only_reads(clean):
        return cause
    if not seen.exit.stopped_at:
        # A job holds no lease if every run reads the same input, or if it sends nothing that could acknowledge.
        first_insert = next((statement.number for statement in clean.history.statements if statement.attempts), 0)
        may_acknowledge = any(exchange.turn.after >= first_insert for exchange in clean.history.traffic.exchanges)
        if not (seen.conditions.source.is_refilled and may_acknowledge):
            return cause
    return replace(cause, explanation=f"{_LEASE} {cause.explanation}", may_be_lease=True)


def _only_reads(clean: Observation) -> bool:
    """Return True if no other service can know the program's progress. Of HTTP, GET and HEAD change nothing."""
    traffic = clean.history.traffic
    if any(traffic.services.values()):  # the requests to that one are unknown
        return False
    return all(exchange.turn.endpoint.startswith(("GET ", "HEAD ")) for exchange in traffic.exchanges)


def _is_redelivered(seen: Observation) -> bool:
    """Return True if the source or the sender has formed the second batch, and not the program's own retry."""
    has_source = seen.conditions.source.has_service or seen.conditions.source.has_driver
    return has_source and bool(seen.exit.restarts or seen.history.traffic.hits)


def _is_unsent(seen: Observation, clean: Observation, found: Cause) -> bool:
    """Return True if all that is known of the lost rows is that the program did not send them."""
    if found.kind == "unexplained" and any(statement.changes_stored_rows for statement in seen.history.statements):
        return False
    if found.kind == "dropped-in-outage" and not _has_ended_early(seen):
        return False
    return found.kind in _NOT_SENT and not any(trusted_partial_insert(seen, clean, hit) for hit in seen.hits)


def _has_ended_early(seen: Observation) -> bool:
    """Return True if the program has failed or been killed. Any other restart was for `--redelivery`."""
    return bool(seen.history.exits) or any(hit.injection.fault.ends_program for hit in seen.hits)


def _event(seen: Observation, hit: SourceHit) -> str:
    turn, fault = hit.exchange.turn, hit.injection.fault
    when = "Before its first statement"
    if turn.after:
        when = f"After {seen.history.statements[turn.after - 1].label}"
    request = f"request {turn.number} ({hit.exchange.summary().request}) to {turn.service}"
    if not turn.number:
        event = f"{turn.service} closed all connections, and refused new ones for a while"
    elif fault.status:
        event = f"{request} got status {fault.status}"
    elif fault.effect is Effect.LOSE_SOURCE_REPLY:
        event = f"{request} was executed, but its reply was lost"
    elif fault.effect_on_request is Effect.CUT_SOURCE_REPLY:
        event = f"{request} got only a part of its reply"
    elif fault.effect_on_request is Effect.DELAY:
        event = f"{request} got no reply in time"
    elif fault.effect is Effect.KILL_BEFORE_SOURCE_REQUEST:
        event = f"the program was killed just before {request}"
    else:
        event = f"{request} was lost"
    if turn.number and fault.effect is Effect.SOURCE_OUTAGE:
        event += " at the start of an outage"
    return f"{when}, {event}."


def _later_exchanges(seen: Observation, hit: SourceHit) -> list[Exchange]:
    exchanges = seen.history.traffic.exchanges
    return [later for later in exchanges[exchanges.index(hit.exchange) + 1 :] if later.turn.service == hit.service]


def _ignored_error(seen: Observation, hit: SourceHit | None) -> Cause | None:
    """Find a program that neither got past a failed request nor failed itself."""
    if hit is None or _has_ended_early(seen):
        return None
    failed, later = hit.exchange, _later_exchanges(seen, hit)
    successes = [exchange for exchange in later if exchange.has_reply and not exchange.fault]
    if failed.turn.endpoint:
        is_whole = "…" not in failed.label
        successes = [
            other for other in successes if other.is_repetition or (is_whole and other.label == failed.label)
        ]
    if successes:
        return None
    if any(exchange.is_repetition for exchange in later):
        why = "Its retries failed too. The program then left out rows, and did not exit with an error."
        remedy = "A limit on attempts must end the program with an error. Do not catch that error and continue."
        return Cause("ignored-source-error", why, remedy)
    if hit.injection.fault.effect_on_request is Effect.CUT_SOURCE_REPLY:
        why = "The program left out rows without the rest of that reply, and did not exit with an error."
        remedy = (
            "Check that the whole body has arrived, and otherwise retry the request or exit with an error. Python's "
            "http.client checks the length in read(), but not in a loop over lines or pieces."
        )
        return Cause("ignored-source-error", why, remedy)
    return Cause(
        "ignored-source-error",
        "The program left out rows without an answer to that request, and did not exit with an error.",
        "Retry the request until it succeeds, or exit with an error. A failed read is not the end of the input.",
    )


def _skipped_rows(
    seen: Observation, clean: Observation, hit: SourceHit | None, lost: set[str], replay: str
) -> Cause | None:
    """Name what the program had to go by when it continued without the rows: a table, a file, or a service."""
    has_ended = _has_ended_early(seen)
    why = "The program then did not send the missing rows."
    if has_ended:
        place = "" if hit or not seen.hits else f" after the fault at {seen.hits[-1].place}"
        why = f"The program was restarted{place}, and did not send the missing rows afterwards."
    elif hit is None:
        return None
    for read in seen.history.statements:
        if read.start and read.is_read and not read.error and lost & set(map(seen.tables.shown, read.reads)):
            remedy = (
                "If it resumes from that result, it skips rows that tie with the last stored one, or that come out "
                "of order. Resume with an overlap, as with >= instead of >."
            )
            return Cause(
                "skipped-insert", f"{why} It had read their table in {read.label}.", sentences(remedy, replay)
            )
    if has_ended and seen.exit.has_used_state:
        if not seen.conditions.source.has_service:
            return None  # the statements show as much
        kind = "early-checkpoint" if _only_reads(clean) else "not-redelivered"
        return Cause(kind, f"{why} It keeps a checkpoint in files.", sentences(SAVED_POSITION, replay))
    if not _only_reads(clean):
        return _not_redelivered(seen, hit, why, replay)
    if has_ended and seen.conditions.source.has_driver:
        remedy = "Respond only after the insert has succeeded, or first write the rows to a durable queue."
        return Cause("early-response", f"{why} The driver had no request left to repeat.", sentences(remedy, replay))
    return None


def _not_redelivered(seen: Observation, hit: SourceHit | None, why: str, replay: str) -> Cause:
    """Explain rows that the source did not deliver again.

    The rows are gone from the source or pending in it. Only the user can read the requests to tell which.
    """
    if hit is None or hit.injection.fault.effect_on_request not in _AFTER_EXECUTION:
        remedy = (
            "Check whether rows are removed or acknowledged before their insert, as with autocommit, auto_ack, "
            "Kafka's default enable.auto.commit, or Celery without task_acks_late. If they stay pending, claim them "
            "again, as with XAUTOCLAIM."
        )
    elif any(later.is_repetition for later in _later_exchanges(seen, hit)):
        why = f"The client sent it again, so it was executed twice. {why}"
        remedy = (
            "If that request acknowledges rows, it must name them by id or position, not by count. If it takes rows, "
            "the program must get those of the lost reply again."
        )
    else:
        remedy = "If that request takes rows, the program must get them again: claim them, or read without removing."
    return Cause("not-redelivered", why, sentences(remedy, replay))


def _replacing_table(clean: Observation, wrong: set[str]) -> str:
    """Return the step that makes a second delivery harmless. No token does, since its batches can differ.

    It names a table with `wrong` rows, and preferably one that the program inserts into, not a view's target.
    """
    direct = {clean.tables.shown(attempt.table) for attempt in clean.attempts}
    written = wrong & clean.tables_written(clean.attempts) & clean.tables.contents.keys()
    for table in sorted(written, key=lambda table: (table not in direct, table)):
        if not clean.tables.contents[table].unmerged:
            return replace_copies(clean, table)
    return ""
