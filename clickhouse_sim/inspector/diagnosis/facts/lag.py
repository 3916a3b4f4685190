"""Distinguish lag from a drop, for a replica without znodes that lacks rows of another.

The replica lags only if the parts that it lacks are newer than all that it has, and it has no trace of them. A drop
of the very newest rows that has left no trace looks like lag.
"""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.inspector.diagnosis.facts.inventory import Holding
from clickhouse_sim.inspector.diagnosis.facts.parts import Part, Rows, add_up_to
from clickhouse_sim.inspector.model.entries import outermost


def lacking_parts(holding: Holding, best: Holding) -> list[Part]:
    """Return the parts of `best`, or their sources, whose rows the replica is not proven to have."""
    return [part for part, is_shared in _pieces(holding, best) if not is_shared]


def may_have_dropped(holding: Holding, best: Holding) -> bool:
    """Whether a DROP, DETACH or DELETE that `best` has not executed can explain what the replica lacks."""
    pieces = list(_pieces(holding, best))
    shared = [part for part, is_shared in pieces if is_shared]
    last_shared = {part.name.partition_id: part.name.max_block for part in shared}
    newest = max((max(_insert_times(part), default=part.time) for part in shared), default=-1)
    traced = _partitions_with_traces(holding)
    for part in (part for part, is_shared in pieces if not is_shared):
        partition, inserted = part.name.partition_id, min(_insert_times(part), default=None)
        if partition in last_shared:  # a DROP PARTITION would have taken the older parts too
            is_newer = part.name.min_block > last_shared[partition] and (inserted or part.time) >= newest
        else:
            is_newer = (inserted or 0) > newest
        if partition in traced or not is_newer:
            return True
    return False


def _pieces(holding: Holding, best: Holding) -> Iterator[tuple[Part, bool]]:
    """Yield the rows of `best` as disjoint parts in the order of their names, and whether the replica has each."""
    rows = Rows(holding.active)
    for part in (part for part in best.active if part.rows != 0):
        versions = {version.name: version for version in (part, *part.sources)}
        shared = outermost(name for name, version in versions.items() if rows.has(version))
        rest = (name for name in versions if not shared.around(name, 0))
        pieces = [versions[name] for name in outermost([*shared, *rest])]
        if add_up_to(part, pieces):
            yield from ((piece, piece.name in shared) for piece in pieces)
        else:
            yield part, False


def _insert_times(part: Part) -> list[float]:
    """Return when the part's inserts reached its server; [] unless the inserted parts are still listed."""
    inserted = [version for version in (part, *part.sources) if not (version.name.level or version.name.mutation)]
    return [version.time for version in inserted] if add_up_to(part, inserted) else []


def _partitions_with_traces(holding: Holding) -> set[str]:
    """Return those in which the replica once had a later block number than it has now."""
    full = [part for part in holding.active if part.rows != 0]
    last = {part.name.partition_id: part.name.max_block for part in full}
    newest = max((time for part in full for time in _insert_times(part)), default=0)
    # An older one is from before a restore, or about rows that are not the newest.
    recent = (name for name, time in holding.traces if not 0 < time < newest)
    return {name.partition_id for name in recent if name.max_block > last.get(name.partition_id, -1)}
