"""The order of the runs: those that most often find wrong rows come first."""

from __future__ import annotations

from clickhouse_sim.faults.catalog import Effect, Kind
from clickhouse_sim.verify.history.schedule import Injection, Schedule
from clickhouse_sim.verify.history.statements import History

# One fault of each family. A program that survives one usually survives its relatives.
LEADING = (
    "lost-response",
    "lag",
    "lost-request",
    "kill-program-after-insert",
    "kill-program-before-insert",
    "kill-between-partitions",
    "kill-between-table-and-view",
    "shard-failure",
    "kill-before-async-flush",
    "session-lost-before-commit",
    "late-request",
)
_LIKELY = (*LEADING, "memory-limit", "outage", "error-under-200", "proxy-502")
_SWAP, _CHANGE, _INSERT, _OTHER = range(4)


def priority(cells: Schedule, clean: History) -> tuple[int, ...]:
    """Return the sort key of a cell or a sweep."""
    fault = cells[0].fault
    risk = min(_risk(cell, clean) for cell in cells)
    is_sweep = len(cells) > 1
    if fault.effect is Effect.DELAY:  # these take longest
        return 3, not fault.is_late, risk
    if fault.name not in _LIKELY or risk == _OTHER:
        return 2, is_sweep or risk > _CHANGE, risk
    if is_sweep:
        return 1, _LIKELY.index(fault.name)
    return 0, risk, _LIKELY.index(fault.name)


def _risk(cell: Injection, clean: History) -> int:
    """Deduplication protects an insert of data, but usually no other write."""
    if cell.is_lag:
        return _CHANGE
    statement = clean.statements[cell.statement - 1]
    if statement.is_swap:
        return _SWAP
    if statement.kind is Kind.CHANGE or (statement.reads and not statement.is_read):
        return _CHANGE
    return _INSERT if statement.attempts else _OTHER
