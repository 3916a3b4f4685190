"""Compare the deduplication window of each table with the time within which clients retry."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.remedies.templates import advice
from clickhouse_sim.inspector.model.copies import Catalog
from clickhouse_sim.inspector.model.retry_window import Cover, retry_window
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.snapshot import Snapshot

_UNKNOWN = "retry-window-unknown"


def window_note(table: Table) -> str:
    """Say what the window covers, or why that is not known."""
    cover, doubt = retry_window(table)
    subject = f"The deduplication window of {table.name} ({table.path})"
    if cover and not (doubt and cover.seconds):  # no doubt can make 0 s shorter
        return f"{subject} covers {_described(cover)}."
    return f"{subject} is unknown: {doubt}."


def short_windows(snapshot: Snapshot, tables: list[Table], retry_within: float) -> Iterator[Finding]:
    """Report each selected table that is not shown to recognize a retry after `retry_within` seconds."""
    for table in tables:
        cover, doubt = retry_window(table)
        if cover and cover.seconds < retry_within:
            evidence = (
                f"A retry after {retry_within:,.10g} s can be stored twice. The deduplication window covers "
                f"{'at most ' if doubt and cover.seconds else ''}{_described(cover)}."
            )
            yield finding(Severity.WARNING, "retry-window-short", table, "", evidence)
        elif doubt or not cover:
            yield finding(Severity.UNKNOWN, _UNKNOWN, table, "", f"The deduplication window is unknown: {doubt}.")

    catalog = Catalog(snapshot, tables)
    names = [
        ".".join(name)
        for name, copies in sorted(catalog.copies.items())
        if catalog.is_selected(name) and not all(copy.table for copy in copies.values())
    ]
    if not (tables or names):
        names = [snapshot.scope]
    for name in names:
        evidence = (
            f"The deduplication window of {name} is unknown, because no znodes of it were read for some server."
        )
        yield Finding(Severity.UNKNOWN, _UNKNOWN, name, "", "", evidence, advice(_UNKNOWN))


def _described(cover: Cover) -> str:
    return f"{int(cover.seconds):,} s: {cover.basis}"
