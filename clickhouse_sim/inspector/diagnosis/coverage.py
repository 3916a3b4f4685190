"""What was seen, or may exist, but was not checked."""

from __future__ import annotations

from clickhouse_sim.inspector.diagnosis.wording import listed
from clickhouse_sim.inspector.model.shards import send_queues
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import Row, Snapshot, Structure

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
    selected = {each.table_name for each in send_queues(snapshot)}
    waiting = {
        name for name, row in _rows(snapshot, "distribution_queue") if row["data_files"] + row["broken_data_files"]
    }
    if others := sorted(waiting - selected):
        phrases.append(f"the send queues of {listed('.'.join(each) for each in others)}, which hold rows")
    replicated = {name for name, _ in _rows(snapshot, "replicas")}
    if detached := sorted({name for name, _ in _rows(snapshot, "detached_tables")} - replicated):
        phrases.append(f"any send queues of the detached {listed('.'.join(each) for each in detached)}")
    if snapshot.scope:
        phrases.append(
            f"anything outside {snapshot.scope}"
            + f", such as {listed(absent)}" * (bool(absent) and not snapshot.is_partial)
        )
    return phrases


def _rows(snapshot: Snapshot, table: str) -> list[tuple[TableName, Row]]:
    return [((row["database"], row["table"]), row) for each in snapshot.servers for row in each.rows.get(table, ())]


def _uses_zero_copy(snapshot: Snapshot, table: str) -> bool:
    return any(name.startswith("zero_copy_") for name in snapshot.nodes[table].children)
