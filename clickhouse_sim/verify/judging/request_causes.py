"""Explain wrong rows by what the program made of one response."""

from __future__ import annotations

from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.run.firing import Hit
from clickhouse_sim.verify.run.observation import Observation


def unread_error(hit: Hit) -> Cause | None:
    """Explain a statement that the program did not repeat, if its error came under status 200."""
    if not hit.injection.fault.needs_sent_status:
        return None
    return Cause(
        "error-under-200",
        f"The program took HTTP status 200 for success, but {hit.place} failed after the status had been sent.",
        "Read the whole response, and retry if it has the header X-ClickHouse-Exception-Code or the text "
        "DB::Exception. For a write, you can instead turn send_progress_in_http_headers off.",
    )


def still_running(seen: Observation) -> Cause | None:
    """Find a request that took effect after the program had read the tables, or after a later write."""
    for hit in seen.trial.faults.hits:
        first = hit.statement
        if not (hit.injection.fault.is_late and first.error and first.ended):
            continue
        meanwhile = [other for other in seen.history.statements[first.number :] if other.started < first.ended]
        decisive = [other for other in meanwhile if other.reads or not (other.is_read or other.repeats(first))]
        if decisive:
            return Cause(
                "still-running",
                f"The program got {first.error} for {hit.place}, but the server executed it only after "
                f"{decisive[0].label}.",
                "After an error, the request may still be running. Retry an insert unchanged with deduplication on, "
                "without checking for its rows. Give any other write a query_id, and end it with KILL QUERY … SYNC "
                "before you check its effect or continue.",
            )
    return None
