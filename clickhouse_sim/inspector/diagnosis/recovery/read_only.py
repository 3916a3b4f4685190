"""Why a table is read-only (ReplicatedMergeTreeAttachThread.cpp and ReplicatedMergeTreeRestartingThread.cpp)."""

from __future__ import annotations

import re
from dataclasses import replace

from clickhouse_sim.inspector.diagnosis.causes import Cause, replica_cause
from clickhouse_sim.inspector.diagnosis.facts.disks import UNEXPECTED_PARTS, has_unlisted_parts
from clickhouse_sim.inspector.diagnosis.facts.rebuilt_queue import RebuiltQueue
from clickhouse_sim.inspector.diagnosis.facts.server_reasons import INTERSECTS
from clickhouse_sim.inspector.diagnosis.recovery.rebuilds import rebuild_values
from clickhouse_sim.inspector.diagnosis.recovery.restore_plans import restore_values
from clickhouse_sim.inspector.diagnosis.recovery.rollbacks import OUTDATED, find_rollback
from clickhouse_sim.inspector.diagnosis.recovery.wrong_macros import MISMATCH, mismatch_of
from clickhouse_sim.inspector.diagnosis.remedies.rule import Rule
from clickhouse_sim.inspector.model.table import Replica, ServerState, Table
from replica.protocol.plurals import listed

_REASONS = {
    "structure-mismatch": "structure in ZooKeeper is different from local|metadata in ZooKeeper differs",
    "parts-intersect": INTERSECTS,
    "znodes-missing": "No metadata in ZooKeeper|metadata was not found in [Zz]oo[Kk]eeper",
    "replica-already-active": "appears to be already active",
    "log-not-copied": "Log pulling is cancelled",
}


def why_unavailable(table: Table, replica: Replica, queue: RebuiltQueue, rule: Rule) -> Cause | None:
    """Return why a replica executes nothing. Unlike `replica_cause`, it gives the reason for a read-only table."""
    cause = replica_cause(replica)
    if cause is None:
        return None
    mismatch = mismatch_of(table, replica)
    if mismatch and not mismatch.doubt:
        return replace(cause, kind=MISMATCH, root=mismatch.evidence, values=mismatch.values())
    if replica.report:
        return replace(cause, values=rebuild_values(table, replica))
    if cause.kind == "replica-readonly" and replica.server:
        return _with_reason(cause, table, replica, replica.server, queue, rule)
    return cause


def _with_reason(
    read_only: Cause, table: Table, replica: Replica, server: ServerState, queue: RebuiltQueue, rule: Rule
) -> Cause:
    """Give the cause the kind of the first known reason. The server's error comes last, since it may be old."""

    def because(kind: str, evidence: str = "") -> Cause:
        return replace(read_only, kind=kind, root=f"{read_only.root} {evidence}".rstrip())

    if missing := _missing_znodes(table, replica):
        return because("znodes-missing", f"Missing: {listed(missing)}.")
    for znode, conflict in queue.conflicts.items():
        if znode.startswith("queue-"):
            return because("parts-intersect", f"{replica.name} cannot load {znode}: {conflict}")
    if server.status["is_session_expired"]:
        return because("zookeeper-unreachable", "The server has no ZooKeeper session.")
    if rollback := find_rollback(table):
        values = restore_values([rollback.restore(rule)])
        return replace(because(OUTDATED, rollback.evidence), values=values)
    if UNEXPECTED_PARTS in server.error:
        evidence, values = _unexpected_parts(replica, server, rule)
        return replace(because("too-many-unexpected-parts", evidence), values=values)
    for kind, pattern in _REASONS.items():
        if re.search(pattern, server.error):
            return because(kind)
    return read_only


def _missing_znodes(table: Table, replica: Replica) -> list[str]:
    """Return the znodes of the table or of this replica that should exist and do not."""
    # ClickHouse takes a replica without one of these for dropped.
    required = (f"{replica.path}/host", f"{replica.path}/metadata", f"{table.path.rstrip('/')}/metadata")
    if absent := [path for path in required if table.snapshot.node(path) is None]:
        return absent
    return [path for path in table.missing if "/replicas/" not in path or f"{replica.path}/" in path]


def _unexpected_parts(replica: Replica, server: ServerState, rule: Rule) -> tuple[str, dict[str, object]]:
    """Return a sentence and the remedy's values."""
    if has_unlisted_parts(replica):
        return "Its system.parts does not list the unexpected parts.", {"is_doubtful": True}
    if unique := rule.inventory.only_copies(server):
        return f"No other replica is proven to have the rows of {listed(unique)}.", {"is_doubtful": True}
    return "Other replicas have the rows of its unexpected parts.", {}
