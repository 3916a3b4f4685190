"""The JSON documents that the page displays. Long lists are cut, and come with their full length."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence

from clickhouse_sim.inspector.diagnosis.causes import Verdict
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, Symptom
from clickhouse_sim.inspector.diagnosis.remedies.cautions import caution
from clickhouse_sim.inspector.diagnosis.waits.explanations import Question, explain, sentence
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.shards import sharded_tables
from clickhouse_sim.inspector.model.table import Mutation, Replica, Table
from clickhouse_sim.inspector.sources.capture import ID_DIRECTORIES
from clickhouse_sim.inspector.sources.snapshot import Node, Row, Snapshot, child_of
from clickhouse_sim.inspector.ui.ddl_views import ddl_logs, ddl_summary
from clickhouse_sim.inspector.ui.harm import Harm, Wait, cause_group, cause_groups, harms, pending
from clickhouse_sim.inspector.ui.lists import ROWS, matcher, paged
from clickhouse_sim.inspector.ui.remedies import with_choices
from replica.protocol.log_entry import INSERT_TYPES, MERGE_TYPES
from replica.protocol.part_name import PartName
from replica.protocol.quoting import abbreviated

_EXAMPLES = 5
_PARTITIONS = 24
_CHILDREN = 1000
_WITHOUT_ZNODES = ("znodes-missing", "replica-not-found")
_ACROSS_TABLES = ("definitions-differ", "table-names-differ", "replicas-on-different-keepers")

_QUEUE_COLUMNS = ("is_blocked", "error_count", "data_files", "broken_data_files")


def overview(diagnosis: Diagnosis, found: Sequence[Harm] | None = None) -> Row:
    """List the causes and the tables, the most harmful first. `found` is the result of `harms`."""
    found = harms(diagnosis) if found is None else found
    by_path: dict[str, list[Finding | Symptom]] = defaultdict(list)
    for member in (member for each in found for member in each.members):
        by_path[member.zookeeper_path].append(member)
    position = {path: index for index, path in enumerate(by_path)}
    tables = sorted(diagnosis.waits, key=lambda each: (position.get(each.table.path, len(position)), each.table.name))
    paths = set(diagnosis.snapshot.tables)
    return {
        "time": diagnosis.snapshot.time,
        "groups": cause_groups(found, shown=1),
        "tables": [_table_summary(each, by_path[each.table.path]) for each in tables],
        "ddl": [ddl_summary(each) | _problems(by_path[each.path]) for each in ddl_logs(diagnosis)],
        "findings": [each.record() for each in _by_severity(found) if each.zookeeper_path not in paths],
        **_shard_lists(diagnosis),
        "unchecked": diagnosis.unchecked(),
        "limits": diagnosis.limits(),
    }


def cause_view(found: Sequence[Harm], kind: str, path: str, page: int) -> Row:
    """List the root causes that have or explain a kind, each as a group of its own."""
    kept = [
        each for each in found if any(own.kind == kind and path in ("", own.zookeeper_path) for own in each.members)
    ]
    return paged(kept, page, lambda each: cause_group([each]))


def table_view(diagnosis: Diagnosis, cluster: Sequence[Harm], options: Sequence[str]) -> Row:
    """Describe the first table. Its groups include the servers that could not be queried.

    `cluster` has the harms of the overview. They replace the table's own if they need other tables to be seen.
    """
    waits, table, found = diagnosis.waits[0], diagnosis.tables[0], harms(diagnosis, options)
    own = [each for each in cluster if each.is_at(table.path) and each.finding.kind in _ACROSS_TABLES]
    replaced = {each.finding.kind for each in own}
    own += (each for each in found if each.is_at(table.path) and each.finding.kind not in replaced)
    general = [each for each in found if not (each.finding.zookeeper_path or each.finding.table or each in own)]
    return {
        "path": table.path,
        "name": table.name,
        "time": diagnosis.snapshot.time,
        "findings": [each.record() for each in _by_severity(own)],
        "groups": cause_groups([*own, *general]),
        "limits": diagnosis.limits(),
        "log": {"total": len(table.log), "gap": table.node("log").gap, "rows": list(map(_entry, table.log[-ROWS:]))},
        "replicas": [_replica(waits, replica) for replica in table.replicas],
        "unregistered": _unregistered(table, (member for each in own for member in each.members)),
        "ids": _deduplication_ids(table),
    }


def entries_view(waits: Waits, replica: str, cause: str, query: str, page: int) -> Row:
    """List the pending entries and mutations. An empty filter selects all."""
    table, matches = waits.table, matcher(query)
    everything = [wait for each in table.replicas for wait in pending(waits, each)]
    kept = [
        each
        for each in everything
        if replica in ("", each.replica.name) and matches(*wait_texts(each))
        if not cause or any(own.kind == cause for own in each.cause.separated)
    ]
    kept.sort(key=lambda each: each.cause.verdict.rank)
    explanations = explain(waits, Question(replica or None)) if cause else []
    return {
        "path": table.path,
        "name": table.name,
        "time": table.snapshot.time,
        "replicas": [each.name for each in table.replicas],
        "causes": sorted({own.kind for wait in everything for own in wait.cause.separated}),
        "is_complete": table.is_complete,
        "remedies": [with_choices(each) for each in explanations if each.cause == cause and each.remedy],
        "entries": paged(kept, page, _wait),
    }


def wait_texts(wait: Wait) -> tuple[str, ...]:
    """Return the name, type and part, followed by the other texts that a filter searches."""
    row = _subject(wait.subject)
    return (
        row["name"],
        row["type"],
        row["part"],
        row["detail"],
        *(f"{cause.kind} {cause.root}" for cause in wait.cause.separated),
    )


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


def _by_severity(found: Sequence[Harm]) -> list[Finding]:
    return sorted((each.finding for each in found), key=lambda each: each.severity.rank)


def _problems(findings: list[Finding | Symptom]) -> Row:
    """Return the worst severity, and that of each kind."""
    order, kinds = list(Severity).index, dict[str, Severity]()
    for each in findings:
        kinds[each.kind] = min(each.severity, kinds.get(each.kind, each.severity), key=order)
    return {"severity": min(kinds.values(), key=order, default=None), "kinds": kinds}


def _unregistered(table: Table, findings: Iterable[Finding | Symptom]) -> list[str]:
    """Return the replicas that only their servers know."""
    names = {each.replica for each in findings if each.kind in _WITHOUT_ZNODES and each.zookeeper_path == table.path}
    return sorted(names - {"", *(replica.name for replica in table.replicas)})


def _table_summary(waits: Waits, findings: list[Finding | Symptom]) -> Row:
    table = waits.table
    return {
        "path": table.path,
        "name": table.name,
        "replicas": len(table.replicas) + len(_unregistered(table, findings)),
        "working": sum(each.is_working for each in table.replicas),
        "pending": sum(
            len(waits.queues[each].entries) + len(waits.mutations[each].unfinished) for each in table.replicas
        ),
        "is_complete": table.is_complete,
        **_problems(findings),
    }


def _subject(subject: DecodedEntry | Mutation) -> Row:
    if isinstance(subject, DecodedEntry):
        return _entry(subject)
    entry = subject.entry
    return {"name": subject.id, "type": "MUTATION", "part": "", "source": "", "detail": entry.commands}


def _wait(wait: Wait) -> Row:
    replica, subject, cause = wait
    reason = " Also: ".join(sentence(replica, subject, each) if each.chain else each.root for each in cause.separated)
    return {
        **_subject(subject),
        "replica": replica.name,
        "verdict": cause.verdict,
        "cause": cause.kind,
        "reason": reason,
        "caution": caution(reason),
    }


def _queue_groups(waits: Waits, replica: Replica) -> list[Row]:
    """Group by cause, the worst verdict and the largest group first."""
    by_kind: dict[str, list[Wait]] = defaultdict(list)
    for each in sorted(pending(waits, replica), key=lambda each: each.cause.verdict.rank):
        by_kind[each.cause.kind].append(each)
    groups = sorted(by_kind.values(), key=lambda group: (group[0].cause.verdict.rank, -len(group)))
    return [
        {
            "cause": group[0].cause.kind,
            "verdicts": {
                verdict: count
                for verdict in Verdict
                if (count := sum(each.cause.verdict is verdict for each in group))
            },
            "total": len(group),
            "rows": list(map(_wait, group[:_EXAMPLES])),
        }
        for group in groups
    ]


def _replica(waits: Waits, replica: Replica) -> Row:
    queued = (Wait(replica, each, waits.cause(replica, each)) for each in replica.queue)
    rows = list(map(_wait, sorted(queued, key=lambda each: each.cause.verdict.rank)[:ROWS]))
    return {
        "name": replica.name,
        "state": replica_state(replica),
        "pointer": replica.log_pointer,
        "uncopied": len(replica.uncopied),
        "queue": {
            "total": len(replica.queue),
            "gap": waits.table.node(f"replicas/{replica.name}/queue").gap,
            "rows": rows,
        },
        "groups": _queue_groups(waits, replica),
        "mutations": [each.id for each in waits.mutations[replica].unfinished],
        "pools": _pools(replica),
    }


def replica_state(replica: Replica) -> str:
    if replica.absence and replica.absence.kind == "table-dropped":
        return "dropped"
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
        pool = "fetch" if work["is_fetch"] else "merge"
        pools[pool].append(f"{part} ({work['progress']:.0%})" if "progress" in work else part)
    return pools


def partitions_view(waits: Waits, page: int) -> Row:
    """List each replica's present and expected parts by partition, and the pages that have expected ones."""
    ranges: dict[str, list[Row]] = defaultdict(list)
    for replica, queue in waits.queues.items():
        expected = (part for part in queue.queue.virtual_parts if not (replica.has(part) or part.is_fake_drop_range))
        for state, parts in (("expected", expected), ("present", replica.parts)):
            for part in parts:
                ranges[part.partition_id].append(_range(replica, part, state))
    order = sorted(ranges, key=_partition_order)
    expecting = {
        position // _PARTITIONS + 1
        for position, name in enumerate(order)
        if any(each["state"] == "expected" for each in ranges[name])
    }
    shown = paged(order, page, lambda name: {"id": name, "parts": ranges[name]}, _PARTITIONS)
    return shown | {"pages_with_expected": sorted(expecting)}


def _partition_order(partition_id: str) -> list[tuple[int, str]]:
    """An id is a hash, or the numbers of the key joined by hyphens, such as 7--1 for (7, -1)."""
    pieces = re.findall(r"(-?[^-]+)-?", partition_id)
    return [(int(piece), "") if re.fullmatch(r"-?[0-9]{1,20}", piece) else (0, piece) for piece in pieces]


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
        "rows": [{"directory": folder, "id": name, "part": node.text} for folder, name, node in ids[:ROWS]],
    }


# --- shards --------------------------------------------------------------------------------------------------


def _shard_lists(diagnosis: Diagnosis) -> Row:
    """Return the overview's lists of shards, send queues and part moves."""
    queues = sorted(diagnosis.send_queues, key=lambda each: (-each.row["broken_data_files"], -each.row["data_files"]))
    return {
        "shards": [
            {"name": name, "shards": [{"path": s.path, "replicas": [r.name for r in s.replicas]} for s in shards]}
            for name, shards in sharded_tables(diagnosis.tables).items()
        ],
        "send_queues": [
            {"server": each.server, "table": ".".join(each.table_name), "destination": each.destination}
            | {column: each.row[column] for column in _QUEUE_COLUMNS}
            for each in queues
        ],
        "part_moves": [
            {"path": each.table.path, "table": each.table.name, "task": each.task, "part": str(each.move.part_name)}
            | {"to_shard": each.move.to_shard, "state": each.move.state, "rollback": each.move.rollback}
            for each in diagnosis.moves
            if each.move
        ],
    }
