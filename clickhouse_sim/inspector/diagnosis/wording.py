"""Phrases shared by explanations and findings."""

from __future__ import annotations

from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.table import Mutation
from replica.protocol.quoting import abbreviated

_NOUNS = {"GET_PART": "fetch", "MERGE_PARTS": "merge", "MUTATE_PART": "part mutation", "": "entry"}


def label(entry: DecodedEntry) -> str:
    return f"{_NOUNS.get(entry.type, entry.type)} {entry.znode}"


def mutation_label(mutation: Mutation) -> str:
    """Current releases store each command in parentheses, and old ones do not."""
    commands = mutation.entry.commands.strip()
    if commands.startswith("(") and commands.endswith(")"):
        commands = commands[1:-1]
    return f"{mutation.id} ({abbreviated(commands, 80)})"


def entry_count(count: int) -> str:
    return "1 entry" if count == 1 else f"{count:,} entries"


def duration(seconds: float) -> str:
    for unit, length in (("days", 86400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{seconds // length:,.0f} {unit}"
    return f"{seconds:.0f} s"
