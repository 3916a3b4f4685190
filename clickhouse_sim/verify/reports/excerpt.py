"""Choose the statements of a run that a report shows, and write each on one line."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import groupby

from clickhouse_sim.verify.report import StatementSummary
from replica.protocol.plurals import counted

_FEWEST_REPEATS = 3  # an attempt and its retry stay apart
_CONTEXT = 2
_REMOVES = re.compile(
    r"(DELETE|UPDATE|TRUNCATE|DROP|DETACH|EXCHANGE|RENAME|REPLACE|CREATE OR REPLACE|OPTIMIZE)\b"
    r"|ALTER\b.*\b(DELETE|UPDATE|DROP|DETACH|REPLACE|MOVE|CLEAR)\b",
    re.IGNORECASE,
)
_COPIES = re.compile(r"(INSERT|CREATE)\b.*\bSELECT\b|ALTER\b.*\bATTACH\b", re.IGNORECASE)
_COLUMN_LISTS = re.compile(
    r"(?<=\bSELECT )[^()']{20,}?(?= FROM\b)|(?<=\()[\w`\", ]{20,}(?=\) ?(?:SELECT|VALUES|FORMAT)\b)", re.IGNORECASE
)


@dataclass(frozen=True, slots=True)
class Repeats:
    """Consecutive statements with the same SQL and outcome."""

    statements: tuple[StatementSummary, ...]

    @property
    def first(self) -> StatementSummary:
        return self.statements[0]

    @property
    def numbers(self) -> str:
        return _span([each.number for each in self.statements])

    @property
    def replicas(self) -> str:
        return ",".join(dict.fromkeys(each.replica for each in self.statements))

    @property
    def result(self) -> str:
        """The outcome, with what a cause may refer to."""
        first, count = self.first, len(self.statements)
        inserts = [number for each in self.statements for number in each.inserts]
        if not inserts:
            repeats = f"{count} times" * (count > 1)
        elif count > 1:  # they may be different batches
            repeats = f"each of inserts {_span(inserts)}"
        else:
            repeats = f"insert{'s' * (len(inserts) > 1)} {_span(inserts)}"
        remarks = [
            repeats,
            f"fault: {first.fault}" * bool(first.fault),
            f"stale: {', '.join(first.stale)}" * bool(first.stale),
        ]
        return first.outcome + f" [{'; '.join(filter(None, remarks))}]" * any(remarks)


@dataclass(frozen=True, slots=True)
class Gap:
    statements: tuple[StatementSummary, ...]

    @property
    def text(self) -> str:
        removing = sum(bool(_REMOVES.match(one_line(each.sql))) for each in self.statements)
        also = f", {removing} of which can remove rows" * bool(removing)
        return f"{counted(len(self.statements), 'statement')} not shown{also}"


def excerpt(statements: Sequence[StatementSummary], limit: int) -> list[Repeats | Gap]:
    """Return all statements in order, with at most `limit` entries outside the gaps.

    Faults come first, then their neighbors, errors and statements that remove rows, stale reads, and copies of
    rows, each by their distance from a fault. Others are shown only in a run of up to half the limit.
    """
    groups = _grouped(statements)
    if len(groups) <= limit // 2:
        return list(groups)
    # Without a fault, the end of the run is the likeliest place for the cause.
    marks = [index for index, each in enumerate(groups) if each.first.fault]
    marks = marks or [index for index, each in enumerate(groups) if each.first.stale] or [len(groups) - 1]
    ranked = []
    seen: dict[tuple[str, str, str], int] = {}
    distances = [_distance(index, marks) for index in range(len(groups))]
    for mark in marks:  # the retry that succeeds may be far from its fault
        later = range(mark + 1, len(groups)) if groups[mark].first.inserts else ()
        if retry := next((index for index in later if _is_success(groups[index].first, groups[mark].first)), 0):
            distances[retry] = min(distances[retry], _CONTEXT)
    for index in sorted(range(len(groups)), key=distances.__getitem__):
        first = groups[index].first
        if (rank := _rank(first, distances[index])) is not None:
            # A loop, or a restart in an outage, must not use up the limit with one statement.
            key = first.sql, first.outcome, first.fault
            seen[key] = seen.get(key, 0) + 1
            ranked.append((seen[key] >= _FEWEST_REPEATS, rank, distances[index], index))
    shown = {index for *_, index in sorted(ranked)[:limit]}
    entries: list[Repeats | Gap] = []
    for is_shown, indexes in groupby(range(len(groups)), shown.__contains__):
        chosen = [groups[index] for index in indexes]
        entries += chosen if is_shown else [Gap(tuple(each for group in chosen for each in group.statements))]
    return entries


def one_line(sql: str) -> str:
    return " ".join(sql.split())


def short_sql(sql: str, width: int) -> str:
    """Cut lists of columns before the end, which names the tables."""
    text = one_line(sql)
    return shortened(text if len(text) <= width else _COLUMN_LISTS.sub("…", text), width)


def shortened(text: str, width: int) -> str:
    text = " ".join(text.split())
    return text if len(text) <= width else f"{text[: width - 1]}…"


def _grouped(statements: Iterable[StatementSummary]) -> list[Repeats]:
    groups = []
    for _, equal in groupby(statements, lambda each: (each.sql, each.outcome, each.fault, each.stale)):
        repeats = tuple(equal)
        groups += [Repeats(repeats)] if len(repeats) >= _FEWEST_REPEATS else [Repeats((each,)) for each in repeats]
    return groups


def _is_success(statement: StatementSummary, failed: StatementSummary) -> bool:
    return statement.sql == failed.sql and statement.outcome.startswith("OK")


def _rank(statement: StatementSummary, distance: int) -> int | None:
    sql = one_line(statement.sql)
    reasons = (
        statement.fault,
        distance <= _CONTEXT,
        not statement.outcome.startswith("OK") or "deduplicated" in statement.outcome or _REMOVES.match(sql),
        statement.stale,
        _COPIES.match(sql),
    )
    return next((rank for rank, applies in enumerate(reasons) if applies), None)


def _distance(index: int, marks: Sequence[int]) -> int:
    after = bisect_left(marks, index)
    return min(abs(index - mark) for mark in marks[max(0, after - 1) : after + 1])


def _span(numbers: Sequence[int]) -> str:
    return str(numbers[0]) + f"-{numbers[-1]}" * (len(numbers) > 1)
