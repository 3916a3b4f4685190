"""Filter and page the long lists of the page."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import TypeVar

from clickhouse_sim.inspector.sources.snapshot import Row

T = TypeVar("T")

ROWS = 100
_PADDING = re.compile(r"\b(queue|log|query)-0+(?=[0-9])")


def matcher(query: str) -> Callable[..., bool]:
    """Return a test for texts that together have every word of `query`. Entry names may lack their leading zeros."""
    words = query.casefold().split()

    def matches(*texts: str) -> bool:
        text = " ".join(texts).casefold()
        text += " " + _PADDING.sub(r"\1-", text)
        return all(word in text for word in words)

    return matches


def paged(items: Sequence[T], page: int, describe: Callable[[T], Row], size: int = ROWS) -> Row:
    """Pages count from 1. A live list can shrink, so a page beyond the end is the last one."""
    pages = max(1, -(-len(items) // size))
    page = min(max(page, 1), pages)
    rows = [describe(each) for each in items[(page - 1) * size : page * size]]
    return {"total": len(items), "page": page, "pages": pages, "rows": rows}
