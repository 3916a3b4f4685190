"""Phrases shared by explanations and findings."""

from __future__ import annotations

from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.table import Mutation
from clickhouse_sim.inspector.syntax import elements
from replica.protocol.quoting import abbreviated

_NOUNS = {"GET_PART": "fetch", "MERGE_PARTS": "merge", "MUTATE_PART": "part mutation", "": "entry"}


def label(entry: DecodedEntry) -> str:
    return f"{_NOUNS.get(entry.type, entry.type)} {entry.znode}"


def mutation_text(mutation: Mutation) -> str:
    """Return the commands as they were written. Current releases store each in parentheses, and old ones do not."""
    return ", ".join(each[1:-1] if each[0] == "(" else each for each in elements(mutation.entry.commands) if each)


def mutation_label(mutation: Mutation) -> str:
    return f"{mutation.id} ({abbreviated(mutation_text(mutation), 80)})"


def entry_count(count: int) -> str:
    return "1 entry" if count == 1 else f"{count:,} entries"


def duration(seconds: float) -> str:
    for unit, length in (("days", 86400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length:,.0f} {unit}"
    return f"{seconds:.0f} s"
