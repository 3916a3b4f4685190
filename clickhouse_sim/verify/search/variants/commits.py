"""Variants for a fault in a commit, whose traces are on one replica only."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.search.variants.knowledge import Outcome, Search


def same_server(search: Search) -> Iterator[Conditions]:
    """Repeat the run without a failover, if the program could have met what the fault left on its server.

    That is a part that was not committed, or the state of an interrupted ATTACH or MOVE. A load balancer has no
    reason to leave a server that returns an error, and may come back to one that has restarted.
    """
    statements = search.seen.history.statements
    for hit in search.seen.hits:
        fault, later = hit.injection.fault, statements[hit.statement.number :]
        if not fault.is_at_commit or all(statement.replica == hit.statement.replica for statement in later):
            continue
        if not hit.attempt or (fault.leaves_uncertain_part and any(statement.sees_data for statement in later)):
            yield replace(search.conditions, balancer=replace(search.conditions.balancer, keeps_server=True))
            return


def resolved_part(search: Search) -> Iterator[Conditions]:
    """Repeat a run that is not right with its uncertain parts removed before any statement can read them."""
    seen = search.seen
    has_part = any(hit.injection.fault.leaves_uncertain_part for hit in seen.hits)
    if has_part and not search.passed and any(statement.uncertain_reads for statement in seen.history.statements):
        yield replace(seen.conditions, servers=replace(seen.conditions.servers, resolves_parts=True))


def after_resolved_part(search: Search, other: Outcome) -> Outcome:
    """Blame the uncertain part if the run ends better without it."""
    is_better = other[1].verdict.severity < search.judgement.verdict.severity
    return search.seen, replace(search.judgement, is_due_to_uncertain_part=is_better)
