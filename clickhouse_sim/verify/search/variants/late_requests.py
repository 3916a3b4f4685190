"""Variants for a request that still runs after the program has given up on it."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.statements import Hit, Statement
from clickhouse_sim.verify.search.variants.knowledge import Search
from replica.api.commands import RowSource


def failover(search: Search) -> Iterator[Conditions]:
    """Repeat the run with a failover while the request still runs.

    Only the first server has the request's query id and session.
    """
    seen = search.seen
    running = {hit.injection for hit in seen.hits if hit.injection.fault.outlasts_client}
    is_abandoned = seen.history.could_fail_over and running.difference(seen.history.outwaited)
    if is_abandoned and (seen.history.last_refusal() or not search.is_resent):
        yield replace(search.conditions, balancer=replace(search.conditions.balancer, leaves_requests=True))


def earlier_end(search: Search) -> Iterator[Conditions]:
    """End each late request after its last overtaker and, if the program loops, after the first round."""
    seen = search.runs[-1] if search.runs[-1].conditions.balancer.leaves_requests else search.seen
    overtaken = {hit.injection.place: hit.statement.overtakers for hit in seen.hits if hit.statement.overtakers}
    last = {place: len(shapes) for place, shapes in overtaken.items()}
    first_round = {place: max(map(shapes.index, shapes)) + 1 for place, shapes in overtaken.items()}
    kills = any(statement.facts.kills for statement in seen.history.statements)
    conditions = replace(
        search.conditions,
        balancer=replace(search.conditions.balancer, leaves_requests=seen.conditions.balancer.leaves_requests),
        late=replace(search.conditions.late, kills_requests=kills),
    )
    if last and not search.is_resent:
        yield replace(conditions, late=replace(conditions.late, ends_after=last))
        if first_round != last:
            yield replace(conditions, late=replace(conditions.late, ends_after=first_round))


def late_read(search: Search) -> Iterator[Conditions]:
    """Hold an overtaken INSERT … SELECT before it reads its source, as when it waits in a proxy.

    In the first run it has read its rows already, like a slow query.
    """
    late_reads = {
        hit.statement.number: hit.injection
        for hit in search.seen.hits
        if hit.attempt and hit.attempt.options.row_source is not RowSource.DATA and _may_read_later(hit)
    }
    if late_reads:
        yield replace(search.basis, late=replace(search.basis.late, late_reads=late_reads))


def _may_read_later(hit: Hit) -> bool:
    """Return True if this overtaken insert could also have read its source after the overtaking statement.

    The rows of a query that has ended are already in the asynchronous insert queue.
    """
    fault, statement = hit.injection.fault, hit.statement
    is_first_block = hit.attempt is statement.attempts[0]
    return hit.is_overtaken and not fault.ends_query and bool(statement.reads) and is_first_block


def late_kill(search: Search) -> Iterator[Conditions]:
    """Let a late request commit although the program waits for its KILL QUERY."""
    sent = (statement.facts for seen in search.runs for statement in seen.history.statements)
    if _late_requests(search) and any(facts.kills and not facts.kills_without_waiting for facts in sent):
        yield replace(search.conditions, late=replace(search.conditions.late, kills_requests=True))


def failed_request(search: Search) -> Iterator[Conditions]:
    """Let a late request end without effect if the program has noticed that it was still running."""
    noticed = [request for request in _late_requests(search) if request.is_noticed]
    is_stored = any(attempt.stored() for request in noticed for attempt in request.attempts)
    if noticed and (is_stored or not search.is_resent):
        yield replace(search.conditions, late=replace(search.conditions.late, drops_requests=True))


def _late_requests(search: Search) -> list[Statement]:
    return [hit.statement for seen in search.runs for hit in seen.hits if hit.injection.fault.is_late]
