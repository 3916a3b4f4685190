"""Hide secrets in a whole report, before any of its forms is written.

Commands, statements and output are redacted where they are recorded. A secret can also reach a report through a row,
a token or a server's message, or become known only later. So every text passes through here once more.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import fields, is_dataclass, replace
from enum import Enum
from functools import cache
from typing import Any, TypeVar, cast

from clickhouse_sim.access.redaction import SEEN, keep_visible, note, redacted, without_known
from clickhouse_sim.verify.report import Difference, Report, Run

_Part = TypeVar("_Part", Report, Run)
# These fields have only verify's own names, which programs compare.
_NAMES = frozenset(
    ("fault", "gap", "kind", "accepted", "stated", "coverage", "split", "variants", "moment", "sender")
)


def without_secrets(part: _Part) -> _Part:
    """Return a copy in which no text has a known secret. The names of tables and columns stay."""
    runs = [*part.runs, *part.unjudged] if isinstance(part, Report) else [part]
    with SEEN.collecting():
        _keep_names(runs)
        for text in dict.fromkeys(_foreign_texts(runs)):
            note(text)
        return cast(_Part, _cleaned(part, cache(without_known)))


def _foreign_texts(runs: list[Run]) -> Iterator[str]:
    """Yield those that can still name a secret, which an earlier text of the report may have without its name."""
    for run in runs:
        yield run.output
        for difference in run.differences:
            for row in (*difference.missing_sample, *difference.extra_sample):
                yield from row.split("\t")


def _keep_names(runs: list[Run]) -> None:
    for run in runs:
        for difference in run.differences:
            keep_visible([difference.table, *difference.columns])


def _cleaned(value: Any, clean: Callable[[str], str]) -> Any:
    if isinstance(value, Enum):
        return value
    if isinstance(value, str):
        return clean(value)
    if isinstance(value, list | tuple):
        return type(value)(_cleaned(item, clean) for item in value)
    if isinstance(value, Difference):
        missing, extra = tuple(map(_row, value.missing_sample)), tuple(map(_row, value.extra_sample))
        return replace(value, missing_sample=missing, extra_sample=extra)
    if is_dataclass(value) and not isinstance(value, type):
        names = [field.name for field in fields(value) if field.init and field.name not in _NAMES]
        return replace(value, **{name: _cleaned(getattr(value, name), clean) for name in names})
    return value


def _row(row: str) -> str:
    """Redact each value by itself, so that the row keeps its columns. A short number is never a secret."""
    return "\t".join(without_known(value) if value.isdigit() else redacted(value) for value in row.split("\t"))
