"""Choose the cells for `--migration`, whose runner is verify's own.

That runner stops at every error and never waits, so all errors with the same effect are alike to it. A test compares
the verdicts with those of `--exhaustive`.
"""

from __future__ import annotations

from clickhouse_sim.faults.catalog import FAULTS, Fault, Kind
from clickhouse_sim.verify.history.statements import History, Statement
from clickhouse_sim.verify.options import Options

# If no rows are read or moved, a statement without effect is the same as the one before it with all of its effect.
_FOR_DEFINITIONS = ("lag", "live-insert", "lost-response", "partial-on-cluster", "unfinished")
_LATE = ("late-request", "keeper-error-late", "keeper-error-late-between-commits")
_FOR_ROWS = (
    "lost-request",
    "kill-after-statement",  # the server starts again, without what it kept in memory
    # A part of the effect.
    "session-lost-before-commit",
    "kill-after-commit",
    "kill-before-quorum",
    "kill-between-commits",
    "kill-between-partitions",
    "kill-between-table-and-view",
    "shard-failure",
    "kill-before-async-flush",
    "kill-before-distributed-send",
    "kill-after-distributed-send",
    # Other rows are read.
    "merge-before-retry",
    "empty-result",
    "short-result",
    "reordered-result",
)


def faults(options: Options, clean: History) -> list[Fault]:
    """Return one fault for each effect that the statements can have."""
    names = list(_FOR_DEFINITIONS)
    if options.restart or not clean.only_defines():
        names += _LATE
    if not clean.only_defines():
        names += _FOR_ROWS
    return [FAULTS[name] for name in names]


def leaves_out(fault: Fault, statement: Statement, options: Options, clean: History) -> bool:
    """Return True if the plan is small, and another of its cells leaves the same state for the same recovery."""
    if not (options.has_small_plan and options.script):
        return False
    if fault.is_late and statement.only_defines and not options.restart:
        return True  # it has ended before the next start, as after a lost response
    steps = options.script.steps
    if statement.number >= len(steps) or steps[statement.number].file_start == statement.number:
        return False  # the last of its file
    return statement.kind is Kind.SESSION or clean.is_within_additions(statement)  # the next one's failure repeats it
