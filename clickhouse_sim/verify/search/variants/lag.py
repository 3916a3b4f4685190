"""Variants for a read that could notice replication lag."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.conditions import Conditions, Staleness
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import MOST_MUTATED_PARTS
from clickhouse_sim.verify.search.variants.knowledge import Outcome, Search


def more_lag(search: Search) -> Iterator[Conditions]:
    """Repeat the run with all writes missing on other replicas, if a read after the fault could notice that."""
    seen, statements = search.seen, search.seen.history.statements
    if not (search.passed and seen.hits) or search.conditions.lag.staleness is Staleness.ALL_WRITES:
        return
    loses_disk = any(hit.injection.fault.effect is Effect.LOSE_DISK for hit in seen.hits)
    first = seen.hits[0].statement.number
    has_older_writes = sum(not statement.is_read for statement in statements[:first]) > 1
    is_read_later = any(statement.reads for statement in statements[first:])
    if has_older_writes and is_read_later and (loses_disk or not seen.history.uses_one_server()):
        yield replace(search.conditions, lag=replace(search.conditions.lag, staleness=Staleness.ALL_WRITES))


def half_done_mutation(search: Search) -> Iterator[Conditions]:
    """Let each part be the first that the unfinished mutations change, and the last."""
    conditions = search.seen.conditions
    if not (search.passed and search.seen.history.meets_unfinished_mutation()):
        return
    yield replace(conditions, lag=replace(conditions.lag, mutated_part=1))
    parts = max((write.mutated_parts for write in search.runs[-1].history.statements), default=0)
    parts = min(parts, MOST_MUTATED_PARTS)
    lasts = range(-parts, 0) if parts > 2 else ()
    for number in (*range(2, parts + 1), *lasts):
        if search.passed:
            yield replace(conditions, lag=replace(conditions.lag, mutated_part=number))


def no_lag(search: Search) -> Iterator[Conditions]:
    """Repeat the run without lag.

    Lag can cause a failure, but it can also hide one.
    """
    seen = search.seen
    if seen.history.may_be_stale() and (seen.hits or seen.history.exits or not search.passed):
        yield replace(search.conditions, lag=replace(search.conditions.lag, staleness=Staleness.NONE))


def after_no_lag(search: Search, other: Outcome) -> Outcome:
    """Take the run without lag if it is not right and no better. Otherwise blame the lag."""
    (fresh, without_lag), judgement = other, search.judgement
    if without_lag.verdict.severity >= max(1, judgement.verdict.severity):
        return other
    if judgement.gap == "added-rows":  # a record of the fault would also be there without lag
        judgement = replace(judgement, verdict=Verdict.WRONG, gap="")
    return search.seen, replace(judgement, is_due_to_lag=not (judgement.passed and fresh.history.exits))


def initiator_executes(search: Search) -> Iterator[Conditions]:
    """Repeat the run with a change with ON CLUSTER executed by the program's server."""
    if search.passed and search.seen.history.has_remote_change:  # executing it may have ended that replica's lag
        yield replace(search.conditions, lag=replace(search.conditions.lag, initiator_executes=True))


def isolated_reader(search: Search) -> Iterator[Conditions]:
    """Give each connection that reads a server of its own.

    If it reads stale rows there, let later connections follow it: they may be what corrects its result.
    """
    conditions, clean = search.conditions, search.clean.history
    has_several = len({statement.connection for statement in clean.statements}) > 1
    if not (conditions.is_only_lag and conditions.balancer.fails_over and has_several):
        return
    for connection in clean.reading_connections():
        before = tuple(statement.shape for statement in clean.statements[: connection - 1])
        yield replace(conditions, balancer=replace(conditions.balancer, isolated=before))
        statements = search.runs[-1].history.statements
        if any(read.stale for read in statements) and any(later.connection > connection for later in statements):
            yield replace(conditions, balancer=replace(conditions.balancer, isolated=before, isolates_later=True))


def one_late_write(search: Search) -> Iterable[Conditions]:
    """Let each write be the only one that other replicas lack.

    Placements in which the same reads miss a write share its run.
    """
    if not search.conditions.is_only_lag:
        return ()
    found: dict[object, Conditions] = {}
    for seen in search.runs:
        used = seen.conditions.balancer
        balancer = replace(search.conditions.balancer, isolated=used.isolated, isolates_later=used.isolates_later)
        for number in seen.history.late_writes():
            lag = replace(search.conditions.lag, late_write=number)
            conditions = replace(search.conditions, balancer=balancer, lag=lag)
            found.setdefault((number, _reads_without(number, seen)), conditions)
    return found.values()


def _reads_without(write_number: int, seen: Observation) -> frozenset[tuple[str, bool]]:
    """Return the shape of each read that missed a write, and whether it ran on that write's server."""
    return frozenset(
        (read.shape, read.replica == write.replica)
        for read in seen.history.statements
        for writes in read.stale.values()
        for write in writes
        if write_number in write.write_numbers.values()
    )
