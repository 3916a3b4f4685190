"""The values that remedies take from a table. A value is None if the steps that use it do not apply."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection
from itertools import chain

from clickhouse_sim.inspector.diagnosis.facts.missing_parts import blocks_in, may_be_dropped
from clickhouse_sim.inspector.diagnosis.facts.rebuilt_queue import RebuiltQueue, with_full_range
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.model.copies import is_inner
from clickhouse_sim.inspector.model.database_servers import may_replicate_ddl
from clickhouse_sim.inspector.model.hosts import labels
from clickhouse_sim.inspector.model.ownership import definition_on, macros_for
from clickhouse_sim.inspector.model.table import Replica, Table, own_setting
from clickhouse_sim.inspector.sources.discovery import TableName
from clickhouse_sim.inspector.sources.snapshot import name_of
from clickhouse_sim.inspector.syntax import settings_of
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.protocol.plurals import listed

# What ClickHouse creates directly below a table's path (StorageReplicatedMergeTree.cpp), except zero-copy locks.
_TABLE_CHILDREN = re.compile(
    "(async_)?blocks|(nonincrement_)?block_numbers|columns|column_ids|deduplication_hashes|dropped|leader_election|log"
    "|lost_part_count|metadata|mutations|part_moves_shard|pinned_part_uuids|quorum|replicas|table_shared_id|temp"
    "|alter_partition_version|lightweight_updates"
)

_MERGE_LIMITS = ("max_replicated_merges_in_queue", "max_bytes_to_merge_at_max_space_in_pool")


def is_recent_release(replica: Replica) -> bool:
    """A snapshot has no server versions, but 18.16, whose START REPLICATED SENDS stops sends, lacks this znode."""
    return replica.metadata_version is not None


def has_log_gap(table: Table, replica: Replica) -> bool:
    """Whether entries were removed from the log before the replica copied them."""
    log = table.node("log")
    is_set = replica.log_pointer is not None and table.node(f"replicas/{replica.name}/log_pointer").data
    return bool(is_set and not log.gap and log.children and log.children[0] > f"log-{replica.log_pointer:010}")


def _follows_the_log(table: Table, replica: Replica) -> bool:
    end = table.node("log").next_number
    return replica.log_pointer is not None and replica.log_pointer <= end and not has_log_gap(table, replica)


def _has_whole_log(table: Table, name: str) -> bool | None:
    """A replica that resumes after a gap skips the trimmed entries without an error."""
    return not any(has_log_gap(table, each) for each in table.replicas if each.name == name) or None


def may_pull_log(table: Table, replica: Replica) -> bool:
    """Whether SYSTEM START PULLING REPLICATION LOG is safe. After a gap, the replica would skip trimmed entries."""
    return replica.is_working and is_recent_release(replica) and not has_log_gap(table, replica)


def _peers(table: Table, name: str) -> list[str]:
    return [each.name for each in table.replicas if each.name != name and each.is_working]


def _peers_by_age(table: Table, name: str, *, is_recent: bool) -> list[str]:
    peers = _peers(table, name)
    return [
        replica.name
        for replica in table.replicas
        if replica.name in peers and is_recent_release(replica) == is_recent
    ]


def _stopped(table: Table, name: str) -> list[str]:
    return [replica.name for replica in table.replicas if replica.name == name and not replica.is_running]


def _cloning(table: Table, name: str) -> list[Replica]:
    """A lost replica picks its source among all that are not lost, so those that skip entries must be marked too."""
    return [
        each for each in table.replicas if each.name == name or not (each.is_lost or _follows_the_log(table, each))
    ]


def _sources(table: Table, name: str) -> list[Replica]:
    """Return the replicas that `name` may pick to clone, or none unless all are sound and one works."""
    cloning = _cloning(table, name)
    sources = [each for each in table.replicas if not each.is_lost and each not in cloning]
    is_sound = table.is_complete and not table.node("log").gap and all(_is_sound(table, each) for each in sources)
    return sources if is_sound and any(each.is_working for each in sources) else []


def _is_sound(table: Table, replica: Replica) -> bool:
    return not (replica.intersections or RebuiltQueue(replica, table.snapshot.time).conflicts)


def _best(table: Table, _: str) -> str | None:
    """Return the replica that the others should clone: the one that has or expects the most block numbers."""
    if not table.is_complete or table.node("log").gap:
        return None

    def size(replica: Replica) -> int:
        parts = RebuiltQueue(replica, table.snapshot.time).queue.virtual_parts
        return blocks_in(part for part in parts if not part.is_fake_drop_range)

    candidates = [each for each in table.replicas if _follows_the_log(table, each) and _is_sound(table, each)]
    return max(candidates, key=size).name if candidates else None


def _set_to_zero(table: Table, names: tuple[str, ...]) -> list[str]:
    """Return the settings that the table's definition has at 0 on every working replica. One replica would do."""
    definitions = [
        replica.server.definition if replica.server else None for replica in table.replicas if replica.is_working
    ]
    return [name for name in names if definitions and all(own_setting(row, name) == 0 for row in definitions)]


def mutation_limits_at_zero(table: Table) -> list[str]:
    """Return the settings because of which no replica assigns a mutation."""
    return _set_to_zero(table, ("max_replicated_merges_in_queue", "max_replicated_mutations_in_queue"))


def _older_version(table: Table, name: str) -> list[int] | None:
    """Cloning copies the definition only from a source with a higher version (`cloneMetadataIfNeeded`).

    Return the version to set first, if any: a current server replaces a 0 by the table's version when it starts.
    """
    own = next((each.metadata_version for each in table.replicas if each.name == name), None)
    sources = _sources(table, name)
    lowest = min((each.metadata_version or 0 for each in sources), default=0)
    if own is not None and own < lowest:
        return []
    znodes = ((f"replicas/{each.name}/{node}", node) for each in sources for node in ("columns", "metadata"))
    are_current = all(table.node(copy).data == table.node(shared).data for copy, shared in znodes)
    return [lowest - 1] if lowest and own == lowest and are_current else None


def _detaching_unregistered(table: Table, name: str) -> list[Step]:
    """With force_restore_data, a current server keeps such parts active. It detaches them if this limit allows."""
    replica = next((each for each in table.replicas if each.name == name and is_recent_release(each)), None)
    if not (replica and replica.table_name):
        return []
    target, ratio = replica.table_name, "replicated_max_ratio_of_wrong_parts"
    definition = replica.server.definition if replica.server else None
    own = settings_of(definition["create_table_query"] if definition else "").get(ratio, "")
    return [
        Step(Type.MODIFY_SETTING, name, target, ratio, "1"),
        Step(Type.RESTART_REPLICA, name, target),
        Step(Type.MODIFY_SETTING if own else Type.RESET_SETTING, name, target, ratio, own),
    ]


def _undecodable_entry(table: Table, name: str) -> str | None:
    first = next((each.uncopied[0] for each in table.replicas if each.name == name and each.uncopied), None)
    return first.znode if first and first.entry is None else None


def _is_unused(table: Table, _: str) -> bool | None:
    """Whether the path holds nothing but a table that no known server has."""
    root, snapshot = table.snapshot.nodes.get(table.path), table.snapshot
    if root is None or root.gap or table.path == "/" or not all(map(_TABLE_CHILDREN.fullmatch, root.children)):
        return None
    paths = (row["zookeeper_path"] for server in snapshot.servers for row in server.rows.get("replicas", ()))
    return not any(path and table.path.endswith(path.rstrip("/")) for path in paths) or None


def _right_macros(table: Table, name: str) -> str | None:
    """Describe the macros that lead to the replica. Another server's definition of the table shows which they are."""
    replica = next((each for each in table.replicas if each.name == name), None)
    if replica is None:
        return None
    definitions = [each.server.definition for each in table.replicas if each.server]
    definitions = definitions or [definition_on(report, replica.table_name) for report in table.snapshot.servers]
    if not any(definitions):
        return f"values that give the path {table.path} and the replica name {name}"
    found = next(filter(None, (macros_for(row, replica.path) for row in definitions)), {})
    return listed(f"{macro} = {value}" for macro, value in found.items()) or None


def _all_stopped(table: Table, _: str) -> list[str] | None:
    if any(replica.is_running or replica.is_active is None for replica in table.replicas):
        return None
    return [replica.name for replica in table.replicas]


def dropping_replica(replica: Replica, host: str, table: TableName) -> Step:
    """Return the step that removes a replica's znodes, from another replica. 18.16 has no SYSTEM DROP REPLICA."""
    if is_recent_release(replica):
        return Step(Type.DROP_REPLICA if table[1] else Type.DROP_REPLICAS, host, table, replica.name)
    return Step(Type.DELETE_REPLICA, name=replica.name, path=replica.path.rpartition("/replicas/")[0])


def dropping_znodes(table: Table, order: Callable[[Replica], tuple[bool, ...]] = lambda _: ()) -> list[Step]:
    """Return the steps that remove all znodes of the table, and leave it read-only with every part on its disks.

    A detached table shows nothing of its disk, so the replicas leave one at a time, in `order`. After an
    interruption, the next check sees either the last ones, which show why the znodes must go, or those that left.
    """
    running = sorted((replica for replica in table.replicas if replica.is_running), key=order)
    path, name, hosts = reported_path(table), table.table_name, labels(table.snapshot)

    def on(replica: Replica, step: Type, subject: str = "") -> Step:
        server = replica.server.server if replica.server else replica.report.name if replica.report else ""
        host = hosts.get(server, replica.name)
        if step is Type.DROP_REPLICA_AT_PATH:
            return Step(step, host, name=subject, path=path)
        return Step(step, host, replica.table_name or name, subject)

    # In a Replicated database, DETACH acts on all servers. A view's inner table is detached only with the view.
    if not (running and path and name) or may_replicate_ddl(table.snapshot, name[0]) or is_inner(name):
        restarts = (on(replica, Type.RESTART_REPLICA) for replica in running if name and not replica.is_detached)
        return [Step(Type.DELETE_ZNODES, path=table.path), *restarts]

    # A replica would replace a part by an empty one once the last replica that has it is dropped.
    parts = {part for replica in table.replicas for part in replica.parts}
    lacking = (replica for replica in running[1:] if replica.is_working and not all(map(replica.has, parts)))
    steps = [on(replica, Type.STOP_ACTION, "FETCHES") for replica in lacking]
    for replica in running:
        if not replica.is_detached:
            steps.append(on(replica, Type.DETACH_TABLE))
        stopped = [other for other in table.replicas if not other.is_running] if replica is running[-1] else []
        steps += (on(replica, Type.DROP_REPLICA_AT_PATH, other.name) for other in (*stopped, replica))
        steps.append(on(replica, Type.ATTACH_TABLE))
    return steps


def reported_path(table: Table) -> str:
    """Return the table's path as a server that has it attached reports it, without its chroot; "" if none has."""
    own = (replica.server.status["zookeeper_path"] for replica in table.replicas if replica.server)
    rows = (row for report in table.snapshot.servers for row in report.rows.get("replicas", ()))
    unregistered = (row["zookeeper_path"] for row in rows if row["zookeeper_path"].rstrip("/") == table.path)
    return str(next(chain(own, unregistered), ""))


def missing_part_values(
    table: Table, queue: RebuiltQueue, replica: Replica, holders: dict[PartName, Replica], *, is_diverged: bool
) -> dict[str, object]:
    """Return the values for parts that `replica` lacks and has no entry for. `holders` has a replica for each.

    If the table `is_diverged`, the others lack parts of this replica too, and fetching would join their rows.
    """
    can_fetch = _can_fetch_all(queue, replica, holders)
    condition = "can_fetch_if_kept" if is_diverged or _may_revive_rows(table, replica, holders) else "can_fetch"
    names, znodes = [], []
    for part, holder in holders.items():
        path = holder.registered[part]
        names.append(name_of(path))  # which differs from `part` in the month syntax
        # Old ClickHouse releases cannot load a table if a registered part lacks its children, columns and checksums.
        znodes += [name_of(path), *(f"{name_of(path)}/{child}" for child in table.snapshot.nodes[path].children)]
    return {
        "parts": names,
        "znodes": znodes,
        "holder": next(iter(holders.values())).name,
        condition: can_fetch or None,
    }


def _can_fetch_all(queue: RebuiltQueue, replica: Replica, holders: dict[PartName, Replica]) -> bool:
    """Return whether both ends work and no parts would intersect, which keeps a replica from starting."""
    if not replica.is_working:
        return False
    parts = PartSet(queue.queue.virtual_parts)
    for part, holder in holders.items():
        if not holder.is_working or parts.intersecting(part) is not None:
            return False
        parts.add(part)
    return True


def _may_revive_rows(table: Table, replica: Replica, parts: Collection[PartName]) -> bool:
    """Return whether the replica may lack one of the parts because it has executed a drop."""
    ranges = [with_full_range(drop.entry).drop_range for drop in table.drops if drop.entry]
    if any(dropped and dropped.contains(part) for part in parts for dropped in ranges):
        return True
    # The number of an insert is not that of a drop, so in a run of inserts only the last can show one.
    inserted = {(part.partition_id, part.min_block) for part in parts if not part.level}
    last_of_runs = (part for part in parts if (part.partition_id, part.max_block + 1) not in inserted)
    return any(may_be_dropped(table, replica, part) for part in last_of_runs)


TABLE_VALUES: dict[str, Callable[[Table, str], object]] = {
    "active": lambda table, _: _peers(table, "") or None,
    "any": lambda table, name: next(iter(_peers(table, "")), name),  # for a statement that acts on all replicas
    "inactive": lambda table, _: [
        each.name for each in table.replicas if each.is_active is False and not each.is_running
    ],
    "stopped": lambda table, name: _stopped(table, name) or None,
    "not_running": _stopped,
    "running": lambda table, name: [each.name for each in table.replicas if each.name == name and each.is_running],
    "if_old": lambda table, name: [
        each.name for each in table.replicas if each.name == name and not is_recent_release(each)
    ],
    "is_registered": lambda table, _: True,
    "merge_limits": lambda table, _: _set_to_zero(table, _MERGE_LIMITS),
    "mutation_limits": lambda table, _: mutation_limits_at_zero(table),
    "peers": lambda table, name: _peers(table, name) or None,
    "recent_peers": lambda table, name: _peers_by_age(table, name, is_recent=True) if _peers(table, name) else None,
    "old_peers": lambda table, name: _peers_by_age(table, name, is_recent=False),
    "has_recent_peer": lambda table, name: bool(_peers_by_age(table, name, is_recent=True)) or None,
    "other": lambda table, name: next(iter(_peers(table, name)), None),
    "cloning": lambda table, name: [each.name for each in _cloning(table, name)],
    "sources": lambda table, name: [each.name for each in _sources(table, name)] or None,
    "older_version": _older_version,
    "detaching_unregistered": _detaching_unregistered,
    "has_whole_log": _has_whole_log,
    "has_source": lambda table, _: not all(each.is_lost for each in table.replicas) or None,
    "queued": lambda table, name: [each.znode for one in table.replicas if one.name == name for each in one.queue],
    "best": _best,
    "undecodable_entry": _undecodable_entry,
    "is_unused": _is_unused,
    "right_macros": _right_macros,
    "all_stopped": _all_stopped,
    "is_recent_release": lambda table, _: all(map(is_recent_release, table.replicas)) or None,
    "is_old_release": lambda table, _: not all(map(is_recent_release, table.replicas)) or None,
    "drop_znodes": lambda table, _: dropping_znodes(table) if table.is_complete else None,
}
"""Functions of the table and of the replica to act on."""
