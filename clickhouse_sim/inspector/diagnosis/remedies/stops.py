"""The actions that a SYSTEM STOP may hold unseen.

No table lists the stops in force, and an entry reports only the first one that it met, even after it has ended.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from clickhouse_sim.inspector.diagnosis.remedies.pending import released_commands
from clickhouse_sim.inspector.diagnosis.remedies.remedy_values import is_recent_release, may_pull_log
from clickhouse_sim.inspector.diagnosis.remedies.steps import STARTS, Step
from clickhouse_sim.inspector.model.table import Replica, Table
from replica.api.commands import Action
from replica.protocol.log_entry import MERGE_TYPES, PART_PRODUCING_TYPES, LogEntry, MergeType

STOP_KINDS = (
    *("fetches-stopped", "merges-stopped", "ttl-merges-stopped", "sends-stopped"),
    *("not-started", "log-not-copied", "mutation-not-assigned"),
)
"""The causes whose remedy is a SYSTEM START."""


def startable_actions(table: Table) -> Iterator[tuple[str, Action]]:
    """Yield each working replica with each of its actions of replication for which SYSTEM START is safe."""
    for replica in (replica for replica in table.replicas if replica.is_working):
        actions = [Action.FETCHES, Action.MERGES, Action.TTL_MERGES, Action.REPLICATION_QUEUES]
        if is_recent_release(replica):  # in 18.16, START REPLICATED SENDS stops them
            actions.append(Action.REPLICATED_SENDS)
        if may_pull_log(table, replica):
            actions.append(Action.PULLING_REPLICATION_LOG)
        yield from ((replica.name, action) for action in actions)


def needed_starts(table: Table, *first: str, plan: Sequence[Step] = ()) -> Iterator[Step]:
    """Yield a SYSTEM START for each action that pending work needs, unless it releases more than `plan` does.

    This covers every replica, beginning with those in `first`: SYSTEM STOP is often run on several servers, and
    recent work does not show it yet.
    """
    working = {replica.name: replica for replica in table.replicas if replica.is_working}
    startable = set(startable_actions(table))

    def released(step: Step) -> set[str]:
        return {command.name for command in released_commands(table, working[step.replica], step.effect)}

    starts = (step for step in plan if step.type in STARTS.values() and step.replica in working)
    chosen = {name for step in starts for name in released(step)}
    for replica in sorted(working.values(), key=lambda replica: replica.name not in first):
        for name, action in filter(startable.__contains__, _needs(table, replica)):
            step = Step(STARTS[action], name, working[name].table_name)
            if step.table and released(step) <= chosen:
                yield step


def _needs(table: Table, replica: Replica) -> Iterator[tuple[str, Action]]:
    """Yield the actions that the replica's pending work needs: its own, and then the sends of the others."""
    entries = [decoded.entry for decoded in (*replica.queue, *replica.uncopied) if decoded.entry]
    merges = [entry for entry in entries if entry.type in MERGE_TYPES]
    mutates = any(mutation.id > (replica.mutation_pointer or "") for mutation in table.mutations)
    fetches = mutates or any(map(_may_fetch, entries))
    is_needed = {
        Action.FETCHES: fetches and len(table.replicas) > 1,
        Action.MERGES: mutates or merges,
        Action.TTL_MERGES: any(merge.merge_type is not MergeType.REGULAR for merge in merges),
        Action.REPLICATION_QUEUES: mutates or entries,
        Action.PULLING_REPLICATION_LOG: mutates or replica.uncopied,
    }
    yield from ((replica.name, action) for action in is_needed if is_needed[action])
    if fetches:
        yield from ((other.name, Action.REPLICATED_SENDS) for other in table.replicas if other is not replica)


def _may_fetch(entry: LogEntry) -> bool:
    """Return whether the entry makes a part. Even a merge or mutation can become a fetch of its result."""
    return entry.type in PART_PRODUCING_TYPES or bool(entry.replace_range)
