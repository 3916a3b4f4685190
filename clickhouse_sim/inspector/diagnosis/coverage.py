"""What was seen, or may exist, but was not checked."""

from __future__ import annotations

from clickhouse_sim.inspector.diagnosis.wording import listed
from clickhouse_sim.inspector.sources.snapshot import Snapshot, Structure

_NAMES = {
    Structure.DDL_QUEUE: "the DDL queue",
    Structure.DATABASE: "Replicated databases",
    Structure.SHARED_MERGE_TREE: "SharedMergeTree tables",
    Structure.OBJECT_QUEUE: "object storage queues",
    Structure.KEEPER_MAP: "KeeperMap tables",
    Structure.OTHER: "other znodes",
}


def unchecked(snapshot: Snapshot) -> list[str]:
    """Return one phrase for each kind of thing."""
    checked = set(snapshot.ddl_logs)
    phrases = [
        f"{name} at {listed(paths, 2)}"
        for structure, name in _NAMES.items()
        if (paths := [path for path in snapshot.paths(structure) if path not in checked])
    ]
    absent = [_NAMES[each] for each in (Structure.DDL_QUEUE, Structure.DATABASE) if not snapshot.paths(each)]
    if snapshot.is_partial:
        if not snapshot.paths(Structure.ZERO_COPY) and any(
            _uses_zero_copy(snapshot, each) for each in snapshot.tables
        ):
            absent.append("zero-copy locks")
        phrases += [f"{listed(absent)}, which the file does not record"] * bool(absent)
    if unread := [each.name for each in snapshot.servers if each.rows and "distribution_queue" not in each.rows]:
        phrases.append(f"the send queues of {listed(unread)}")
    if snapshot.scope:
        phrases.append(
            f"anything outside {snapshot.scope}"
            + f", such as {listed(absent)}" * (bool(absent) and not snapshot.is_partial)
        )
    return phrases


def _uses_zero_copy(snapshot: Snapshot, table: str) -> bool:
    return any(name.startswith("zero_copy_") for name in snapshot.nodes[table].children)
