"""Order the runs, so that those that most often find wrong rows come first."""

from __future__ import annotations

from clickhouse_sim.faults.catalog import Effect
from clickhouse_sim.verify.history.schedule import Injection, Schedule
from clickhouse_sim.verify.history.statements import History

# One fault of each family. A program that survives one usually survives its relatives.
LEADING = (
    "lost-response",
    "lag",
    "lost-request",
    "kill-program-after-insert",
    "kill-program-before-insert",
    "source-lost-reply",
    "source-503",
    "kill-program-in-outage",
    "kill-between-partitions",
    "kill-between-table-and-view",
    "shard-failure",
    "kill-before-async-flush",
    "session-lost-before-commit",
    "kill-before-quorum",
    "keeper-error-between-commits",
    "late-request",
)
LIKELY = (
    *LEADING,
    "memory-limit",
    "too-many-parts-outage",
    "outage",
    "error-under-200",
    "proxy-502",
    "source-lost-request",
    "source-429",
    "source-500",
    "source-cut-reply",
    "source-503-outage",
    "kill-program-before-source-request",
)
_SWAP, _CHANGE, _INSERT, _OTHER = range(4)


def priority(cells: Schedule, clean: History) -> tuple[int, ...]:
    """Return the sort key of a cell or a sweep."""
    fault = cells[0].fault
    risk = min(_risk(cell, clean) for cell in cells)
    is_sweep = len(cells) > 1
    if fault.adds_client:  # it runs only for a migration or on request, and is then the likeliest finding
        return (0, -1)
    if fault.is_long:
        return (4,)
    if fault.effect is Effect.DELAY:  # these take longest
        return 3, not fault.is_late, risk
    if fault.name not in LIKELY or risk == _OTHER:
        return 2, is_sweep or risk > _CHANGE, risk
    if is_sweep:
        return 1, LIKELY.index(fault.name)
    return 0, risk, LIKELY.index(fault.name)


def _risk(cell: Injection, clean: History) -> int:
    if cell.is_lag:
        return _CHANGE
    if cell.turn:
        return _INSERT
    statement = clean.statements[cell.statement - 1]
    if statement.is_swap:
        return _SWAP
    if statement.changes_stored_rows:
        return _CHANGE
    return _INSERT if statement.attempts else _OTHER
