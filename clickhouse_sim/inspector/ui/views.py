"""The JSON documents that the page displays. Long lists are cut, and come with their full length."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import asdict

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.explanations import sentence
from clickhouse_sim.inspector.diagnosis.findings import Severity
from clickhouse_sim.inspector.diagnosis.waits import Waits
from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.capture import ID_DIRECTORIES
from clickhouse_sim.inspector.sources.snapshot import Node, Row, Snapshot, child_of
from replica.protocol.log_entry import INSERT_TYPES, MERGE_TYPES
from replica.protocol.part_name import PartName
from replica.protocol.quoting import abbreviated

_ROWS = 100
_PARTITIONS = 24
_CHILDREN = 1000


def overview(diagnosis: Diagnosis) -> Row:
    """List the tables, those with the worst findings first."""
    findings = diagnosis.findings()
    worst = {each.zookeeper_path: each.severity for each in reversed(findings)}
    order, paths = [*Severity, None], set(diagnosis.snapshot.tables)
    tables = sorted(diagnosis.tables, key=lambda table: (order.index(worst.get(table.path)), table.name))
    return {
        "tables": [{"path": each.path, "name": each.name, "severity": worst.get(each.path)} for each in tables],
        "findings": [asdict(each) for each in findings if each.zookeeper_path not in paths],
    }


def table_view(diagnosis: Diagnosis) -> Row:
    """Describe the first table."""
    waits, table = diagnosis.waits[0], diagnosis.tables[0]
    return {
        "path": table.path,
        "time": diagnosis.snapshot.time,
        "findings": [asdict(each) for each in diagnosis.findings() if each.zookeeper_path == table.path],
        "limits": diagnosis.limits(),
        "log": {"total": len(table.log), "gap": table.node("log").gap, "rows": list(map(_entry, table.log[-_ROWS:]))},
        "replicas": [_replica(waits, replica) for replica in table.replicas],
        "partitions": _partitions(waits),
        "ids": _deduplication_ids(table),
    }


def znode_view(snapshot: Snapshot, path: str) -> Row:
    node = snapshot.node(path) or Node(gap="deleted")
    children = ((name, snapshot.nodes[child_of(path, name)]) for name in node.children[:_CHILDREN])
    return {
        "value": node.text,
        "gap": node.gap,
        "stat": {
            name: str(value) for name, value in node.stat._asdict().items()
        },  # JavaScript rounds 64-bit integers
        "total": len(node.children),
        "rows": [
            {"name": name, "children": len(child.children), "preview": abbreviated(child.text.partition("\n")[0], 40)}
            for name, child in children
        ],
    }


def _entry(decoded: DecodedEntry) -> Row:
    source = decoded.entry.source_replica if decoded.entry else ""
    kind = decoded.type or "UNKNOWN"
    return {"name": decoded.znode, "type": kind, "part": decoded.new_part, "source": source, "detail": decoded.detail}


def _replica(waits: Waits, replica: Replica) -> Row:
    causes = sorted(
        ((each, waits.cause(replica, each)) for each in replica.queue), key=lambda pair: pair[1].verdict.rank
    )
    rows = [
        {
            **_entry(entry),
            "verdict": cause.verdict,
            "reason": sentence(replica, entry, cause) if cause.chain else cause.root,
        }
        for entry, cause in causes[:_ROWS]
    ]
    return {
        "name": replica.name,
        "state": _state(replica),
        "pointer": replica.log_pointer,
        "uncopied": len(replica.uncopied),
        "queue": {
            "total": len(replica.queue),
            "gap": waits.table.node(f"replicas/{replica.name}/queue").gap,
            "rows": rows,
        },
        "mutations": [each.id for each in waits.mutations[replica].unfinished],
        "pools": _pools(replica),
    }


def _state(replica: Replica) -> str:
    if replica.is_lost:
        return "lost"
    if replica.server and replica.server.status["is_readonly"]:
        return "read-only"
    return {True: "active", False: "inactive", None: "unknown"}[replica.is_active]


def _pools(replica: Replica) -> Row | None:
    if replica.server is None:
        return None
    executing: dict[str, Row] = {
        entry.new_part: {"is_fetch": entry.type in INSERT_TYPES}
        for entry in replica.queue
        if entry.type in INSERT_TYPES | MERGE_TYPES and (replica.reported(entry) or {}).get("is_currently_executing")
    }
    pools: Row = {"fetch": [], "merge": []}
    for part, work in (executing | replica.server.running).items():
        pools["fetch" if work["is_fetch"] else "merge"].append(
            part + f" ({work.get('progress', 0):.0%})" * ("progress" in work)
        )
    return pools


def _partitions(waits: Waits) -> Row:
    """Return each replica's present and expected parts; partitions with expected parts first, then the newest."""
    ranges: dict[str, list[Row]] = defaultdict(list)
    for replica, queue in waits.queues.items():
        expected = (part for part in queue.queue.virtual_parts if not (replica.has(part) or part.is_fake_drop_range))
        for state, parts in (("expected", expected), ("present", replica.parts)):
            for part in parts:
                ranges[part.partition_id].append(_range(replica, part, state))
    order = sorted(
        ranges, key=lambda name: (any(each["state"] == "expected" for each in ranges[name]), name), reverse=True
    )
    return {
        "total": len(ranges),
        "rows": [{"id": name, "parts": ranges[name]} for name in sorted(order[:_PARTITIONS])],
    }


def _range(replica: Replica, part: PartName, state: str) -> Row:
    return {
        "replica": replica.name,
        "name": str(part),
        "from": part.min_block,
        "to": part.max_block + 1,
        "state": state,
    }


def _deduplication_ids(table: Table) -> Row:
    ids = [
        (folder, name, table.node(f"{folder}/{name}"))
        for folder in ID_DIRECTORIES
        for name in table.node(folder).children
    ]
    ids.sort(key=lambda each: (each[2].stat.czxid, each[2].stat.ctime), reverse=True)
    return {
        "total": len(ids),
        "gap": max(table.node(folder).gap for folder in ID_DIRECTORIES),
        "rows": [{"directory": folder, "id": name, "part": node.text} for folder, name, node in ids[:_ROWS]],
    }
