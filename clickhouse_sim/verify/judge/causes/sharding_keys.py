"""Find the sharding keys that can send a retry to another shard, whichever shard it reached in this run."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.judge.retries import repeated_inserts, retry_of


def changing_keys(seen: Observation, clean: Observation, tables: set[str]) -> dict[str, list[str]]:
    """Return the key columns that a retry into one of the tables has changed, by Distributed table."""
    if len(seen.topology.shards) <= 1:
        return {}
    found: dict[str, list[str]] = {}
    for original, retry in _retries(seen, clean, tables):
        for route in retry.routes:
            if columns := [name for name in route.key_columns if _has_changed(name, original, retry)]:
                found.setdefault(route.table, columns)
    return found


def key_changes(seen: Observation, clean: Observation, tables: set[str]) -> list[str]:
    """Return a sentence of a cause for each such key."""
    return [
        f"The sharding key of {table} changes with {_named(columns)}, so a retry can reach another shard, where even "
        "a token does not help."
        for table, columns in changing_keys(seen, clean, tables).items()
    ]


def key_steps(seen: Observation, clean: Observation, attempt: Attempt) -> Iterator[str]:
    """Yield a step of a remedy for each Distributed table that may send a retry of the insert to another shard."""
    wanted = dict.fromkeys(
        filter(None, (attempt.changed_key, attempt.random_key)), "of the input, as in cityHash64(id)"
    )
    for table, columns in changing_keys(seen, clean, {seen.tables.shown(attempt.table)}).items():
        wanted[table] = f"of the input, not by {_named(columns)}"
    for table, which in wanted.items():
        contents = seen.tables.contents.get(seen.tables.shown(table))
        has_versions = contents and contents.unmerged and not contents.roles.sums
        yield f"Shard {table} by {'ORDER BY columns' if has_versions else 'columns'} {which}."


def _retries(seen: Observation, clean: Observation, tables: set[str]) -> Iterator[tuple[Attempt, Attempt]]:
    for hit in seen.hits:
        yield from repeated_inserts(seen, clean, hit.inserts, tables)
        if hit.attempt and tables & seen.tables_written([hit.attempt]):
            retry = retry_of(hit.attempt, seen, clean)
            if retry and retry.changed_key:
                yield hit.attempt, retry


def _has_changed(column: str, original: Attempt, retry: Attempt) -> bool:
    """Return True if the retry has replaced values of this column.

    A batch in another order, or with more or fewer rows, still has the same key in each row.
    """
    before, after = (set(attempt.values.get(column, ())) for attempt in (original, retry))
    return bool(before - after and after - before)


def _named(columns: list[str]) -> str:
    return ", ".join(f"`{name}`" for name in columns)
