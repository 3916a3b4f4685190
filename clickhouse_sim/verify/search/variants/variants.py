"""The ways in which a run is repeated, in the order in which they are tried.

A run can pass by luck. Each variant has a trigger in `triggers/`, which reads the facts of the runs so far and yields
the conditions for another. `Experiment` makes that run, and asks the variant which outcome counts and what later runs
should know. For example, `long-backoff` finds that a daemon was stopped before its retry. It `needs` a longer wait,
`decides` for the new run, and `learns` to end that wait if no retry came.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.search.variants import (
    clock,
    commits,
    daemons,
    lag,
    late_requests,
    live_inserts,
    redelivery,
    restarts,
    row_order,
    warm_starts,
)
from clickhouse_sim.verify.search.variants.knowledge import Lesson, Outcome, Patience, Search


def _worse(search: Search, other: Outcome) -> Outcome:
    """Of two right runs, that with more restarts and repetitions decides fewer cells."""

    def rank(outcome: Outcome) -> tuple[int, int, int]:
        seen, judgement = outcome
        return judgement.verdict.severity, len(seen.history.exits), len(seen.history.repeated)

    return max(search.outcome, other, key=rank)


def _instead(search: Search, other: Outcome) -> Outcome:
    return other


def _if_not_right(search: Search, other: Outcome) -> Outcome:
    return search.outcome if other[1].passed else other


def _no_patience(search: Search) -> Patience:
    return Patience()


def _no_lesson(search: Search, other: Outcome) -> Lesson:
    return Lesson()


@dataclass(frozen=True, slots=True)
class Variant:
    """One way to repeat a run. Its functions only read their arguments, and `Experiment` acts on their results."""

    name: str
    description: str
    # Yields the conditions that a search calls for. The search has the outcome of each run before the next is taken.
    trigger: Callable[[Search], Iterable[Conditions]]
    within: str = ""  # each of its runs gets the variants up to this one
    decides: Callable[[Search, Outcome], Outcome] = _worse  # the outcome that counts after such a run
    needs: Callable[[Search], Patience] = _no_patience  # added before such a run, and kept for later ones
    learns: Callable[[Search, Outcome], Lesson] = _no_lesson  # added after it
    # Given the patience of the other tasks, returns True if they have shown what the run would.
    is_superseded: Callable[[Search, Patience], bool] | None = None
    explains: bool = False  # it also runs once rows are wrong
    is_recheck: bool = False  # the next stage does not wait for it


# The last variant of each group, for `within`.
BUSY, WAITS, DAEMON, LAG = "busy-machine", "no-wait", "later-stop", "initiator-executes"
ROW, REPLICA, OTHERS = "single-row", "other-replica", "before-retry"

VARIANTS = (
    Variant(
        ROW, "With one live row at a time", live_inserts.single_row, "", live_inserts.after_single_row, explains=True
    ),
    Variant(REPLICA, "With the live insert on another replica", live_inserts.other_replica, ROW),
    Variant("in-flight", "With the live insert in flight across statements", live_inserts.in_flight, REPLICA),
    Variant(OTHERS, "With the live insert before a copy is repeated", live_inserts.before_retry, ROW),
    Variant(BUSY, "Again, if a fault came too late", clock.busy_machine, "", _instead),
    Variant(
        "all-waits",
        "With every fault in a new second",
        clock.all_waits,
        BUSY,
        _instead,
        needs=clock.patience_for_all_waits,
    ),
    Variant("second-chance", "Again, after a timeout in that wait", clock.second_chance, BUSY, _instead),
    Variant(
        WAITS,
        "Without waits for a new second",
        clock.no_wait,
        BUSY,
        clock.after_no_wait,
        learns=clock.lesson_of_no_wait,
        explains=True,
    ),
    Variant(
        "late-redelivery",
        "With a wait for the source's lease",
        redelivery.late_redelivery,
        WAITS,
        _instead,
        explains=True,
    ),
    Variant(
        "long-backoff",
        "With longer for a retry",
        daemons.long_backoff,
        WAITS,
        _instead,
        needs=daemons.patience_for_long_backoff,
        learns=daemons.lesson_of_long_backoff,
        explains=True,
    ),
    Variant(
        "cold-start",
        "With cold starts",
        warm_starts.cold_start,
        "long-backoff",
        _if_not_right,
        learns=warm_starts.lesson_of_cold_start,
        is_recheck=True,
    ),
    Variant(
        DAEMON,
        "With a later stop of the daemon",
        daemons.later_stop,
        WAITS,
        daemons.after_later_stop,
        needs=daemons.patience_for_later_stop,
        learns=daemons.lesson_of_later_stop,
        is_superseded=daemons.has_lingered,
        explains=True,
        is_recheck=True,
    ),
    Variant("resumed-file", "With the failed file continued, and not repeated", restarts.resumed_file, WAITS),
    Variant("more-lag", "With all writes missing on other replicas", lag.more_lag, DAEMON, _instead),
    Variant("half-done-mutation", "With a mutation in only some parts", lag.half_done_mutation, WAITS),
    Variant("no-lag", "Without lag", lag.no_lag, DAEMON, lag.after_no_lag, explains=True),
    Variant(LAG, "With ON CLUSTER on the program's server", lag.initiator_executes, "no-lag", _if_not_right),
    Variant("isolated-reader", "With a server for one connection alone", lag.isolated_reader, LAG),
    Variant("one-late-write", "With one write missing on other replicas", lag.one_late_write, LAG),
    Variant("same-server", "Without a failover after a fault in a commit", commits.same_server, LAG),
    Variant("failover", "With a failover while a request still runs", late_requests.failover, LAG),
    Variant("earlier-end", "With a late request that ends before its retry", late_requests.earlier_end, LAG),
    Variant("late-read", "With a late INSERT … SELECT that also reads late", late_requests.late_read, LAG),
    Variant("late-kill", "With a late request that commits despite KILL QUERY", late_requests.late_kill, LAG),
    Variant("failed-request", "With a late request that fails", late_requests.failed_request, LAG),
    Variant(
        "reversed-order",
        "With reversed rows before a restart",
        row_order.reversed_order,
        WAITS,
        row_order.after_reversed_order,
    ),
    Variant(
        "usual-order",
        "With rows in their usual order",
        row_order.usual_order,
        WAITS,
        row_order.after_usual_order,
        explains=True,
    ),
    Variant(
        "same-second",
        "With retries in the same second",
        clock.same_second,
        BUSY,
        clock.after_other_second,
        learns=clock.lesson_of_other_second,
    ),
    Variant(
        "next-second",
        "With retries in a later second",
        clock.next_second,
        BUSY,
        clock.after_other_second,
        learns=clock.lesson_of_other_second,
    ),
    Variant(
        "as-written",
        "With all queries as they were sent",
        row_order.as_written,
        WAITS,
        row_order.after_as_written,
        explains=True,
    ),
    Variant(
        "resolved-part",
        "Without a part whose commit is unknown",
        commits.resolved_part,
        DAEMON,
        commits.after_resolved_part,
        explains=True,
    ),
)


def up_to(name: str) -> tuple[Variant, ...]:
    """Return the variants up to and including this one, or none for an empty name."""
    return VARIANTS[: ["", *(variant.name for variant in VARIANTS)].index(name)]
