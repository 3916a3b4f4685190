"""Checks of the znodes that a table's replicas share."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

from clickhouse_sim.inspector.diagnosis.causes import Verdict
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.waits.explanations import sentence
from clickhouse_sim.inspector.diagnosis.waits.mutations import lock_cause
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.diagnosis.wording import duration
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.capture import ID_DIRECTORIES
from replica.protocol.part_name import PartName
from replica.protocol.plurals import listed

# Well above what cleanup leaves with the default settings of any release.
_MOST_CHILDREN = {"log": 20_000, "mutations": 1000, **dict.fromkeys(ID_DIRECTORIES, 100_000)}
_LONGEST_QUEUE = 10_000
_MOST_UNUSED_PARTITIONS = 5000


def unreadable(table: Table) -> Iterator[Finding]:
    by_reason: dict[str, list[str]] = defaultdict(list)
    for path, reason in table.gaps.items():
        by_reason[reason].append(path)
    for reason, paths in by_reason.items():
        yield finding(Severity.UNKNOWN, "unreadable", table, "", f"Cannot read {listed(paths, 2)}: {reason}.")


def structure(waits: Waits) -> Iterator[Finding]:
    table = waits.table
    yield from unreadable(table)
    if not table.replicas and not table.node("replicas").gap:
        yield finding(Severity.WARNING, "orphaned-table", table, "", "The table has znodes but no replicas.")
    elif table.missing:
        yield finding(Severity.ERROR, "znodes-missing", table, "", f"Missing: {listed(table.missing)}.")


def is_dropped(table: Table) -> bool:
    """Whether the znodes only await their removal, so that nothing else about them matters."""
    if not table.replicas:
        return table.node("dropped").data is not None
    return not table.node("replicas").gap and all(_is_dropped(each) for each in table.replicas)


def _is_dropped(replica: Replica) -> bool:
    return replica.absence is not None and replica.absence.kind == "table-dropped"


def drops(waits: Waits) -> Iterator[Finding]:
    table = waits.table
    for replica in table.replicas:
        if replica.absence and _is_dropped(replica):
            yield finding(Severity.INFO, "table-dropped", table, replica.name, replica.absence.evidence)
    if not table.replicas and is_dropped(table):
        mark = table.node("dropped")
        time, is_running = mark.stat.ctime / 1000, "lock" in mark.children
        evidence = f"The last replica was dropped {duration(table.age(time))} ago, and " + (
            "a server is removing the znodes." if is_running else "no server is removing the remaining znodes."
        )
        severity = Severity.WARNING if waits.is_overdue(time) and not is_running else Severity.INFO
        yield finding(severity, "table-drop-unfinished", table, "", evidence)


def zero_copy_locks(waits: Waits) -> Iterator[Finding]:
    return waits.zero_copy.findings()


def locks(waits: Waits) -> Iterator[Finding]:
    for lock in waits.table.locks:
        if (cause := lock_cause(waits.table, lock, waits.stuck_after)).verdict is Verdict.STUCK:
            yield finding(Severity.WARNING, cause.kind, waits.table, cause.replica, cause.root, **cause.values)


def quorums(waits: Waits) -> Iterator[Finding]:
    """Report a quorum that is overdue, or that too few replicas can still reach."""
    table = waits.table
    for quorum in table.quorums:
        part, required = quorum.status.part, quorum.status.required
        if waits.is_overdue(quorum.time) and _is_gone(waits, part):
            znode = "status" if quorum.is_sequential else f"parallel/{part}"
            evidence = [
                f"{table.path}/quorum/{znode} waits for part {part}, which no replica has or will fetch, as after a "
                "DROP PARTITION."
            ]
            if quorum.is_sequential:
                evidence.append("Every insert with insert_quorum_parallel = 0 is rejected.")
            yield finding(Severity.ERROR, "quorum-part-gone", table, "", " ".join(evidence), znode=znode)
            continue
        blocked = [
            sentence(replica, entry, cause)
            for replica, queue in waits.queues.items()
            if not replica.has(part)
            and (entry := queue.producers.get(part))
            and (cause := waits.cause(replica, entry)).verdict is Verdict.STUCK
        ]
        if waits.is_overdue(quorum.time) or (table.is_complete and len(table.replicas) - len(blocked) < required):
            holders = listed(each.name for each in table.holders(part)) or "no replica"
            evidence = [
                f"Part {part} has waited {duration(table.age(quorum.time))} for a quorum of {required}",
                f"and is on {holders}.",
                *blocked,
            ]
            if quorum.is_sequential:
                evidence.append("Other inserts with insert_quorum_parallel = 0 are rejected.")
            yield finding(Severity.ERROR, "quorum-pending", table, "", " ".join(evidence))


def _is_gone(waits: Waits, part: PartName) -> bool:
    """A replica that fails to fetch the part would mark the quorum as failed."""
    table = waits.table
    is_awaited = any(part in queue.producers for queue in waits.queues.values())
    return table.is_complete and not table.node("log").gap and not table.holders(part) and not is_awaited


def unknown_ages(waits: Waits) -> Iterator[Finding]:
    table = waits.table
    mutations = [each for progress in waits.mutations.values() for each in progress.unfinished]
    pending = {"locks": table.locks, "quorum inserts": table.quorums, "mutations": mutations}
    if table.snapshot.is_time_estimated and (names := listed(name for name in pending if pending[name])):
        yield finding(Severity.UNKNOWN, "age-unknown", table, "", f"There are pending {names} of unknown age.")


def growth(waits: Waits) -> Iterator[Finding]:
    table = waits.table
    used = {part.partition_id for replica in table.replicas for part in replica.parts}
    limits = {
        **_MOST_CHILDREN,
        **{f"replicas/{replica.name}/queue": _LONGEST_QUEUE for replica in table.replicas},
        "block_numbers": len(used) + _MOST_UNUSED_PARTITIONS,
    }
    for path, limit in limits.items():
        if (count := table.node(path).stat.num_children) > limit:
            evidence = f"{table.path}/{path} has {count:,} children; more than {limit:,} is unusual."
            yield finding(Severity.WARNING, "znode-growth", table, "", evidence)
