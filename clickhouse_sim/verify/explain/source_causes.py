"""Explain wrong rows by the program's requests to its source, or by its responses to the driver.

verify cannot read those requests. It compares their first words before and after the first insert. A consumer that
sends XREADGROUP before it, and XACK and XREADGROUP after it, acknowledges with XACK. One that sends only an UPDATE
on both sides records its progress as it reads.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.explain.loss_causes import trusted_partial_insert
from clickhouse_sim.verify.explain.remedies import sentences
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Hit, Statement
from clickhouse_sim.verify.history.traffic import Exchange, SourceHit
from clickhouse_sim.verify.history.words import CHANGING, TAKING
from clickhouse_sim.verify.report import Cause, Difference

# The causes which report only that rows were not sent.
_NOT_SENT = ("early-checkpoint", "skipped-insert", "dropped-in-outage", "unexplained")
_LEASE = "If the source hands them out again after a lease, give its length with --redelivery."
_AFTER_INSERT = "Read without removing or marking the rows, and record them as done only after their insert."
_DELIVERY_LIMIT = "If it returns a failed batch to a broker, a limit on deliveries may have dropped it."
_SAME_RANGE = (
    "Record the range of each batch before its insert, and resend exactly that range with the same "
    "insert_deduplication_token. Or compute totals from a ReplacingMergeTree with FINAL, instead of storing them."
)


def source_cause(seen: Observation, clean: Observation, found: Cause, differences: Sequence[Difference]) -> Cause:
    """Improve on the cause that the statements alone suggest."""
    is_unsent = any(difference.lost for difference in differences) and found.kind in _NOT_SENT
    replay = _replacing_table(clean, {difference.table for difference in differences})
    if found.kind == "rebuilt-batch" and _is_redelivered(seen):
        found = Cause(
            found.kind, f"{found.explanation} Its input came again in other batches.", replay or _SAME_RANGE
        )
    if hits := seen.history.traffic.hits:
        hit = hits[-1]
        cause = _torn_progress(clean, hit) if is_unsent or found.kind in ("changed-token", "reused-token") else None
        if cause is None and is_unsent:
            cause = _after_source_fault(seen, clean, hit, replay)
        return _after_event(_event(seen, hit), cause or found)
    if found.kind == "dropped-in-outage" and seen.conditions.has_service and _has_outlived_outage(seen):
        return Cause(found.kind, sentences(found.explanation, _DELIVERY_LIMIT), found.remedy)
    if not (is_unsent and seen.exit.restarts and seen.hits):
        return found
    if any(trusted_partial_insert(seen, clean, hit) for hit in seen.hits):
        return found  # it keeps its progress in ClickHouse
    if cause := _timed_progress(seen, seen.hits[-1], replay):
        return cause
    if not seen.exit.has_used_state and (cause := _after_restart(seen, clean, replay)):
        return _after_event(f"The program was restarted after the fault at {seen.hits[-1].place}.", cause)
    return found


def _after_event(event: str, cause: Cause) -> Cause:
    return Cause(cause.kind, f"{event} {cause.explanation}", cause.remedy)


def _has_outlived_outage(seen: Observation) -> bool:
    """Return True if the program has neither failed nor been killed. Any further start was for `--redelivery`."""
    return not (seen.history.exits or any(hit.injection.fault.ends_program for hit in seen.hits))


def _is_redelivered(seen: Observation) -> bool:
    """Return True if the source or the sender has formed the second batch, and not the program's own retry."""
    has_source = seen.conditions.has_service or seen.conditions.has_driver
    return has_source and bool(seen.exit.restarts or seen.history.traffic.hits)


def _event(seen: Observation, hit: SourceHit) -> str:
    turn = hit.turn
    when = "Before its first statement"
    if turn.after:
        when = f"After {seen.history.statements[turn.after - 1].label}"
    if not turn.number:
        return f"{when}, all connections to {turn.service} were closed."
    request = f"request {turn.number}{f' ({turn.word})' if turn.word else ''} to {turn.service}"
    events = {
        Effect.LOSE_SOURCE_REPLY: f"{request} was executed, but its reply was lost",
        Effect.LOSE_SOURCE_REQUEST: f"{request} was lost",
        Effect.SOURCE_OUTAGE: f"an outage began at {request}",
        Effect.KILL_BEFORE_SOURCE_REQUEST: f"the program was killed just before {request}",
    }
    return f"{when}, {events[hit.injection.fault.effect]}."


def _torn_progress(clean: Observation, hit: SourceHit) -> Cause | None:
    """Find a fault between two of the requests that record the progress after an insert."""
    turn, words = hit.injection.turn, _acknowledgements(clean)
    if turn is None or not turn.after or hit.is_repeated:
        return None
    usual = (exchange.turn for exchange in clean.history.traffic.between(turn.after, turn.after + 1))
    steps = [step for step in usual if step.word in words and step.service == turn.service]
    is_executed = hit.injection.fault.effect is Effect.LOSE_SOURCE_REPLY
    done = [step for step in steps if step.number < turn.number or (is_executed and step == turn)]
    if not 0 < len(done) < len(steps):
        return None
    return Cause(
        "torn-checkpoint",
        f"The program records its progress in {len(steps)} requests, and continued from the state that only a part "
        "of them had left.",
        "Record the whole progress in one request or transaction. After a restart, resend a batch with the same rows "
        "and token.",
    )


def _after_source_fault(seen: Observation, clean: Observation, hit: SourceHit, replay: str) -> Cause | None:
    is_executed = hit.injection.fault.effect is Effect.LOSE_SOURCE_REPLY
    if is_executed and hit.is_repeated and _is_acknowledgement(clean, hit):
        return Cause(
            "repeated-acknowledgement",
            "The program or its client sent it again, which acknowledged rows that had not been inserted.",
            sentences(
                "Acknowledge by id or by an absolute position, so that a repetition changes nothing. Or turn off the "
                "client's retries, and read the batch again after an error.",
                replay,
            ),
        )
    is_unknown = not hit.turn.word and (
        _takes_rows(clean) or hit.turn.service not in clean.history.traffic.readable()
    )
    may_have_taken_rows = is_executed and (hit.turn.word in TAKING or is_unknown)
    if may_have_taken_rows or seen.history.restarts > hit.start:
        return _after_restart(seen, clean, replay)
    return Cause(
        "ignored-source-error",
        "The program then left out rows, and reported no failure.",
        "Retry the request, or exit with an error. Do not take a failed read for the end of the input.",
    )


def _is_acknowledgement(clean: Observation, hit: SourceHit) -> bool:
    if hit.turn.word:
        return hit.turn.word in _acknowledgements(clean)
    return bool(hit.turn.after) and hit.turn.number == 1


def _timed_progress(seen: Observation, hit: Hit, replay: str) -> Cause | None:
    """Find requests to the source that were sent in the background, while an insert hung."""
    meanwhile = [turn for turn in _turns_after(seen, hit.statement) if turn.started < (hit.statement.ended or 0.0)]
    if hit.injection.fault.effect is not Effect.KILL_AFTER_WAIT or not meanwhile:
        return None
    return Cause(
        "early-checkpoint",
        f"While {hit.place} hung, the program sent requests to {meanwhile[0].turn.service}, as a timer does that "
        "commits the position of what was read. It was then killed, and its restart skipped those rows.",
        sentences(
            "Commit a position only after its insert. If the client commits by itself, as Kafka's does with "
            "enable.auto.commit, turn that off.",
            replay,
        ),
    )


def _after_restart(seen: Observation, clean: Observation, replay: str) -> Cause | None:
    """Explain why the rows that the program had taken did not come again."""
    services = ", ".join(clean.history.traffic.services)
    if seen.conditions.has_driver and not _acknowledgements(clean):
        return Cause(
            "early-response",
            "It had already accepted requests whose rows were only in its memory, so the sender did not repeat them.",
            sentences(
                "Respond only after the insert has succeeded, or first write the rows to a durable queue.", replay
            ),
        )
    if not services:
        return None
    failed = seen.hits[-1].statement if seen.hits else None
    if failed and failed.error and (words := _changes(_turns_after(seen, failed)).keys() & _acknowledgements(clean)):
        why = f"It sent {min(words)} to {services} although that statement had failed."
        remedy = "Acknowledge a batch only if its insert has succeeded, also in a finally block or a signal handler."
        return Cause("early-checkpoint", why, sentences(remedy, replay))
    lease = "" if seen.conditions.has_lease else _LEASE
    if words := _acknowledgements(clean):
        if not _takes_rows(clean):
            return None  # it keeps a position, and the statements show better why that has passed these rows
        why = (
            f"It sends {min(words)} to {services} only after an insert, but did not read the rows again that it had "
            "taken and not acknowledged."
        )
        remedy = "At each start and after an error, first read or claim the pending entries."
        return Cause("unread-pending", sentences(why, lease), sentences(remedy, replay))
    if _has_known_commands(clean):
        why = f"Its requests to {services} record its progress before the insert, so those rows were skipped."
        return Cause("early-checkpoint", sentences(why, lease), sentences(_AFTER_INSERT, replay))
    why = (
        f"{services} did not deliver those rows again: they had been acknowledged, or are still reserved for the "
        "earlier process. verify cannot read its requests to determine which."
    )
    remedy = "If the program or its client acknowledges rows before their insert, do that only afterwards."
    return Cause("not-redelivered", sentences(why, lease), sentences(remedy, replay))


def _replacing_table(clean: Observation, wrong: set[str]) -> str:
    """Return the step that makes a second delivery harmless. No token does, since its batches can differ.

    It names a table with `wrong` rows, and preferably one that the program inserts into, not a view's target.
    """
    direct = {clean.tables.shown(attempt.table) for attempt in clean.attempts}
    written = wrong & clean.tables_written(clean.attempts) & clean.tables.contents.keys()
    for table in sorted(written, key=lambda table: (table not in direct, table)):
        if not clean.tables.contents[table].unmerged:
            return f"Make {table} a ReplacingMergeTree whose ORDER BY identifies each row, and read it with FINAL."
    return ""


def _turns_after(seen: Observation, statement: Statement) -> list[Exchange]:
    """Return the turns that follow a statement in the same start."""
    later = seen.history.traffic.between(statement.number, len(seen.history.statements) + 1)
    return [exchange for exchange in later if exchange.start == statement.start]


def _changes(exchanges: list[Exchange]) -> Counter[str]:
    return Counter(exchange.turn.word for exchange in exchanges if exchange.turn.word in CHANGING)


def _acknowledgements(clean: Observation) -> set[str]:
    """Return the commands with which the program acknowledges a batch.

    They are the changing commands that it sends to a service more often after its first batch than before it:

        before the first insert    after it                 result
        XREADGROUP                 XACK, XREADGROUP         XACK
        UPDATE                     UPDATE                   none: that is how it takes the next batch
        UPDATE                     UPDATE, UPDATE           UPDATE

    A batch may take several statements, so "after" is the first gap between statements that has any request.
    """
    traffic = clean.history.traffic
    first_insert = _first_insert(clean)
    if not first_insert:
        return set()
    end_of_batch = next((later.turn.after for later in traffic.exchanges if later.turn.after >= first_insert), None)
    if end_of_batch is None:
        return set()
    before, after = traffic.between(0, first_insert), traffic.between(end_of_batch, end_of_batch + 1)
    commands: set[str] = set()
    for service in traffic.services:
        sent_before = _changes([exchange for exchange in before if exchange.turn.service == service])
        sent_after = _changes([exchange for exchange in after if exchange.turn.service == service])
        commands.update(sent_after - sent_before)
    return commands


def _first_insert(seen: Observation) -> int:
    """Return the number of the first statement that inserts a block, or 0."""
    return next((statement.number for statement in seen.history.statements if statement.attempts), 0)


def _takes_rows(clean: Observation) -> bool:
    """Return True if a request before the first insert can have reserved or removed its rows."""
    before = clean.history.traffic.between(0, _first_insert(clean))
    return any(exchange.turn.word in TAKING for exchange in before)


def _has_known_commands(clean: Observation) -> bool:
    traffic = clean.history.traffic
    return bool(
        _changes([exchange for exchange in traffic.exchanges if exchange.turn.service not in traffic.concurrent])
    )
