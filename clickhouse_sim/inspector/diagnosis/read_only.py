"""Why a table is read-only (ReplicatedMergeTreeAttachThread.cpp and ReplicatedMergeTreeRestartingThread.cpp)."""

from __future__ import annotations

import re
from dataclasses import replace

from clickhouse_sim.inspector.diagnosis.causes import Cause, replica_cause
from clickhouse_sim.inspector.diagnosis.rebuilds import rebuild_values
from clickhouse_sim.inspector.diagnosis.rebuilt_queue import RebuiltQueue
from clickhouse_sim.inspector.diagnosis.server_reasons import INTERSECTS
from clickhouse_sim.inspector.diagnosis.wording import listed
from clickhouse_sim.inspector.model.table import Replica, Table

_REASONS = {
    "too-many-unexpected-parts": "doesn't look like the set of parts in ZooKeeper",
    "structure-mismatch": "structure in ZooKeeper is different from local|metadata in ZooKeeper differs",
    "parts-intersect": INTERSECTS,
    "znodes-missing": "No metadata in ZooKeeper|metadata was not found in [Zz]oo[Kk]eeper",
    "replica-already-active": "appears to be already active",
}


def why_unavailable(table: Table, replica: Replica, queue: RebuiltQueue) -> Cause | None:
    """As `replica_cause`, but a read-only table gets the kind of its reason if that is known."""
    cause = replica_cause(replica)
    if cause and replica.report:
        return replace(cause, values=rebuild_values(table, replica))
    if not (cause and cause.kind == "replica-readonly" and replica.server):
        return cause
    status = replica.server.status

    def because(kind: str, evidence: str = "") -> Cause:
        return replace(cause, kind=kind, root=f"{cause.root} {evidence}".rstrip())

    # ClickHouse takes a replica without one of these for dropped.
    required = (f"{replica.path}/host", f"{replica.path}/metadata", f"{table.path.rstrip('/')}/metadata")
    absent = [path for path in required if table.snapshot.node(path) is None]
    if absent := absent or [path for path in table.missing if "/replicas/" not in path or f"{replica.path}/" in path]:
        return because("znodes-missing", f"Missing: {listed(absent)}.")
    for znode, conflict in queue.conflicts.items():
        if znode.startswith("queue-"):
            return because("parts-intersect", f"{replica.name} cannot load {znode}: {conflict}")
    if status["is_session_expired"]:
        return because("zookeeper-unreachable", "The server has no ZooKeeper session.")
    # A server never clears last_queue_update_exception, so the current error goes first.
    error = status["zookeeper_exception"] or status["last_queue_update_exception"] or status["load_error"]
    return next((because(kind) for kind, pattern in _REASONS.items() if re.search(pattern, error)), cause)
