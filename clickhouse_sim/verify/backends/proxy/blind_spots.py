"""Find the rows that a run without faults wrote where the proxy cannot see them or inject faults."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping

from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.backends.proxy.catalog import STREAM_ENGINES
from clickhouse_sim.verify.backends.proxy.trial import Trial
from clickhouse_sim.verify.report import Cause
from replica.protocol.plurals import counted, listed

_GAP = "outside-proxy"
_USE_PROXY = "Let every connection of the program use CLICKHOUSE_URL or CLICKHOUSE_NATIVE_PORT."


def row_counts(trial: Trial) -> Counter[TableName]:
    """Count the rows of each table on all servers. A replicated table counts once."""
    counts: Counter[TableName] = Counter()
    for table in trial.lag.copies():
        if table.is_stored and not (table.path and table.name in counts):
            counts[table.name] += table.count()
    return counts


def blind_spots(trial: Trial, initial: Mapping[TableName, int]) -> Iterator[Cause]:
    """Yield a gap for each write that the proxy cannot follow.

    `initial` are the row counts from before the program.
    """
    if trial.external_writes:
        why = f"The program writes to {listed(sorted(trial.external_writes))}, whose rows verify cannot compare."
        yield Cause(_GAP, why, "Check that a repeated write does no harm there.")
    if views := _views_with_ignored_errors(trial):
        why = f"materialized_views_ignore_errors hides the failures of {listed(sorted(views))} from the proxy."
        yield Cause(_GAP, why, "Set it to 0, and retry an insert that fails. Or verify without --against.")
    tables = trial.lag.copies()
    sources = {table.trigger for table in tables}
    if streams := {str(t.name) for t in tables if STREAM_ENGINES.fullmatch(t.engine) and t.name in sources}:
        why = f"The server itself consumes {listed(sorted(streams))}, so no fault hits those inserts."
        yield Cause(_GAP, why, "Such an engine delivers at least once: use a target that tolerates duplicates.")
        return
    if others := {str(name) for ledger in trial.ledgers.values() for name in ledger.others}:
        yield Cause(_GAP, f"{listed(sorted(others))} appeared without the proxy, and was left alone.", _USE_PROXY)
    yield from _unexplained_rows(trial, initial)


def _views_with_ignored_errors(trial: Trial) -> set[str]:
    views = set()
    for insert in trial.inserts:
        if insert.described.context.is_on("materialized_views_ignore_errors"):
            views |= {str(t.name) for t in insert.tables if t.engine == "MaterializedView" and t not in insert.chain}
    return views


def _unexplained_rows(trial: Trial, initial: Mapping[TableName, int]) -> Iterator[Cause]:
    expected, unknown = Counter(initial), set(trial.changed)
    for insert in trial.inserts:
        for table in (table for table in insert.tables if table.is_stored):
            if table in insert.chain and not insert.attempt.is_opaque and insert.attempt.outcome:
                expected[table.name] += sum(part.rows - part.removed_rows for part in insert.attempt.outcome.parts)
            else:
                unknown.add(table.name)
    kept = {t.name for t in trial.lag.copies() if t.has_parts and not (t.merging_mode or "ttl_table" in t.storage)}
    for name, count in row_counts(trial).items():
        if name not in unknown and (count > expected[name] or (count < expected[name] and name in kept)):
            why = f"{name} has {counted(count, 'row')}, but the recorded statements explain {expected[name]:,}."
            remedy = "Look for equal batches, which the server deduplicates, and for rows that it skips."
            yield Cause(_GAP, why, _USE_PROXY if count > expected[name] else remedy)
