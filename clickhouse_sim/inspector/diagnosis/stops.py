"""The actions that a SYSTEM STOP may hold unseen.

No table lists the stops in force, and an entry reports only the first one that it met, even after it has ended.
"""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.inspector.diagnosis.remedy_values import has_log_gap, is_recent_release
from clickhouse_sim.inspector.model.table import Replica, Table
from replica.api.commands import Action
from replica.protocol.log_entry import MERGE_TYPES, PART_PRODUCING_TYPES, MergeType

STOP_KINDS = (
    *("fetches-stopped", "merges-stopped", "ttl-merges-stopped", "sends-stopped"),
    *("not-started", "log-not-copied", "mutation-not-assigned"),
)
"""The causes whose remedy is a SYSTEM START."""


def needed_actions(table: Table, *names: str) -> list[tuple[str, Action]]:
    """Return the actions that the pending work of these replicas needs, each with the replica that performs it."""
    waiting = (each for each in table.replicas if each.name in names and each.is_working)
    return list(dict.fromkeys(need for each in waiting for need in _needs(table, each)))


def _needs(table: Table, replica: Replica) -> Iterator[tuple[str, Action]]:
    entries = [each.entry for each in (*replica.queue, *replica.uncopied) if each.entry]
    merges = [each for each in entries if each.type in MERGE_TYPES]
    mutates = any(each.id > (replica.mutation_pointer or "") for each in table.mutations)
    # In 18.16, START REPLICATED SENDS stops them.
    peers = (each for each in table.replicas if each is not replica and each.is_working)
    sources = [each.name for each in peers if is_recent_release(each)]
    # After a gap, it would skip trimmed entries.
    may_pull = is_recent_release(replica) and not has_log_gap(table, replica)
    # A merge or mutation can become a fetch of its result.
    fetches = mutates or any(each.type in PART_PRODUCING_TYPES or each.replace_range for each in entries)
    own = {
        Action.FETCHES: fetches and len(table.replicas) > 1,
        Action.MERGES: mutates or merges,
        Action.TTL_MERGES: any(each.merge_type is not MergeType.REGULAR for each in merges),
        Action.REPLICATION_QUEUES: mutates or entries,
        Action.PULLING_REPLICATION_LOG: may_pull and (mutates or replica.uncopied),
    }
    yield from ((replica.name, action) for action, is_needed in own.items() if is_needed)
    yield from ((name, Action.REPLICATED_SENDS) for name in sources if fetches)
