"""Compare what a run left with the result that the user stated in `--expect` and `--assert`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from clickhouse_sim.verify.history.tables import Answer, Stated, Tables
from clickhouse_sim.verify.judge.tables.comparison import differences
from clickhouse_sim.verify.report import Difference


def stated_differences(stated: Stated) -> tuple[Difference, ...]:
    """Return the differences between the files of `--expect` and their tables."""
    found: list[Difference] = []
    for parts, actual in stated.found.items():
        name = ".".join(parts)
        found += differences(Tables({name: stated.files[parts]}, {}), Tables({name: actual}, {}), {})
    return tuple(found)


def failed_checks(stated: Stated) -> tuple[str, ...]:
    """Return a sentence for each expected table that could not be read, and for each assertion that does not hold."""
    failed = [f"{'.'.join(parts)} cannot be read: {error}." for parts, error in stated.unreadable.items()]
    for sql, answers in stated.answers:
        if how := _failures(answers):
            failed.append(f"The assertion `{sql}` {how}.")
    return tuple(failed)


def _failures(answers: Sequence[Answer]) -> str:
    """Say how an assertion fails on which replicas. It holds only if all return rows, and all values are true."""
    outcomes = defaultdict(list)
    for answer in answers:
        if answer.error is not None:
            outcomes[f"fails ({answer.error})", ""].append(answer.replica)
        elif not answer.values:
            outcomes["returns no rows", ""].append(answer.replica)
        elif not all(answer.values):
            outcomes["is not true", f" ({answer.operands})" if answer.operands else ""].append(answer.replica)
    return " and ".join(f"{outcome} on {', '.join(where)}{seen}" for (outcome, seen), where in outcomes.items())
