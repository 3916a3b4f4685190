"""How far one replica is with each mutation (ReplicatedMergeTreeQueue.cpp, `tryFinalizeMutations`)."""

from __future__ import annotations

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cached_property
from itertools import islice
from operator import itemgetter

from clickhouse_sim.inspector.diagnosis.causes import MERGE_PATIENCE, Cause, Verdict, stuck_if
from clickhouse_sim.inspector.diagnosis.remedies.remedy_values import mutation_limits_at_zero
from clickhouse_sim.inspector.diagnosis.waits.mutation_errors import (
    applied_by,
    has_old_type,
    is_beside_killed,
    is_environmental,
    suspects,
    trial,
    type_values,
)
from clickhouse_sim.inspector.diagnosis.wording import duration, mutation_label
from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.shards import has_pinned_parts
from clickhouse_sim.inspector.model.table import Lock, Mutation, Replica, Table
from replica.protocol.log_entry import MERGE_TYPES, LogEntry
from replica.protocol.part_name import PartName
from replica.protocol.plurals import counted, listed

_NAMED = 3
_LONGEST_BACKOFF = 300  # the default of max_postpone_time_for_failed_mutations_ms, in seconds


class MutationProgress:
    def __init__(self, table: Table, replica: Replica) -> None:
        self._table = table
        self._replica = replica
        self.unfinished = [mutation for mutation in table.mutations if not replica.has_finished(mutation)]
        self._versions: dict[str, list[int]] = defaultdict(list)
        self._parts: dict[str, list[PartName]] = defaultdict(list)  # in the order of `_versions`
        self._entries: dict[str, list[tuple[int, DecodedEntry]]] = defaultdict(list)
        self._worst_so_far: dict[str, dict[int, DecodedEntry]] = defaultdict(dict)
        self._last_progress = table.node(f"replicas/{replica.name}/mutation_pointer").stat.mtime / 1000
        if self.unfinished:
            self._index()

    def _index(self) -> None:
        for part in sorted(self._replica.parts, key=lambda each: each.data_version):
            self._versions[part.partition_id].append(part.data_version)
            self._parts[part.partition_id].append(part)
            if part.mutation:
                created = self._table.snapshot.nodes[self._replica.registered[part]].stat.ctime / 1000
                self._last_progress = max(self._last_progress, created)
        for each in (*self._replica.queue, *self._replica.uncopied):
            if each.entry and (parts := each.entry.source_parts or each.entry.virtual_parts):
                self._entries[parts[0].partition_id].append((min(part.data_version for part in parts), each))
        for entries in self._entries.values():
            entries.sort(key=itemgetter(0))

    def parts_to_do(self, mutation: Mutation) -> int:
        numbers = mutation.entry.block_numbers
        return sum(bisect_left(self._versions[partition], number) for partition, number in numbers.items())

    def _parts_left(self, mutation: Mutation) -> Iterator[PartName]:
        for partition, number in mutation.entry.block_numbers.items():
            yield from islice(self._parts[partition], bisect_left(self._versions[partition], number))

    def worst_entries(self, mutation: Mutation, rank: Callable[[DecodedEntry], int]) -> Iterator[DecodedEntry]:
        """Yield per partition the lowest-ranked entry that makes or reads a part that the mutation applies to."""
        for partition, number in mutation.entry.block_numbers.items():
            entries, worst = self._entries[partition], self._worst_so_far[partition]
            count = bisect_left(entries, number, key=itemgetter(0))
            for index in range(len(worst), count):  # later mutations reuse this running minimum
                worst[index] = min(worst.get(index - 1, entries[index][1]), entries[index][1], key=rank)
            if count:
                yield worst[count - 1]

    def idle_cause(self, mutation: Mutation, stuck_after: float) -> Cause:
        """Return the cause for a mutation that has no entries."""
        table, name = self._table, self._replica.name
        if not self._replica.is_complete or self._replica.mutation_pointer is None:
            return Cause("unreadable", Verdict.UNKNOWN, name, f"Some znodes of {name} cannot be read.")
        for lock in table.locks:
            if lock.number < mutation.entry.block_numbers.get(lock.partition, -1):
                cause = lock_cause(table, lock, stuck_after)
                return cause.through("waits for an earlier insert")
        idle = table.age(max(mutation.time, self._last_progress))
        if self.parts_to_do(mutation):
            return self._unassigned_cause(mutation, idle, stuck_after)
        root = f"No part is left, but {name} has not advanced its mutation_pointer."
        server = self._replica.server
        if names := server and server.mutations.get(mutation.id, {}).get("parts_to_do_names"):
            root += f" Its server still waits for {listed(names)}."
        is_first = mutation is self.unfinished[0]
        return Cause("mutation-not-finalised", stuck_if(is_first and idle >= stuck_after), name, root)

    def _unassigned_cause(self, mutation: Mutation, idle: float, stuck_after: float) -> Cause:
        """Return why no replica assigns the remaining parts. `idle` is the time without progress, in seconds."""
        table, name, server = self._table, self._replica.name, self._replica.server
        count = self.parts_to_do(mutation)
        left = [str(part) for part in islice(self._parts_left(mutation), _NAMED)]
        if count > _NAMED:
            left.append("others")
        root = f"No replica has assigned the remaining {counted(count, 'part')}: {listed(left)}."
        maybe_active = (replica for replica in table.replicas if replica.is_active is not False)
        if all(replica.server and not replica.server.status["is_leader"] for replica in maybe_active):
            return Cause("no-leader", Verdict.STUCK, name, f"{root} No active replica is a leader.")
        if limits := mutation_limits_at_zero(table):
            return Cause("mutation-not-assigned", Verdict.STUCK, name, f"{root} {limits[0]} is 0.")
        is_late = idle >= stuck_after * MERGE_PATIENCE or min(idle, self._seconds_without_merges) >= stuck_after
        if has_pinned_parts(table):
            root += " A move between shards has pinned a part, which cannot be mutated meanwhile."
            return Cause("part-pinned", stuck_if(is_late), name, root)
        if is_late and not (server and server.parts is not None):
            root += f" A part that is on no disk is never assigned; add --clickhouse to compare {name}'s disk."
        return Cause("mutation-not-assigned", stuck_if(is_late), name, root)

    @cached_property
    def _seconds_without_merges(self) -> float:
        """The time since the last merge, or 0 while an active replica has a merge or part mutation to do."""
        table = self._table
        active = (each for each in table.replicas if each.is_active)
        if any(entry.type in MERGE_TYPES for each in active for entry in (*each.queue, *each.uncopied)):
            return 0
        merged = (table.snapshot.nodes[path] for part, path in self._replica.registered.items() if part.level)
        return table.age(max((node.stat.ctime / 1000 for node in merged), default=0))


def with_mutations(table: Table, entry: LogEntry, cause: Cause, stuck_after: float) -> Cause:
    """Add to the cause of a failing MUTATE_PART or merge the mutation that makes it fail.

    For example, an entry applies a DELETE and then a MODIFY COLUMN of `x`, and fails with "Cannot convert column x".
    The exception fits only the second mutation, so the result names that one, and no remedy kills the DELETE.
    """
    znode = table.node("mutations")
    if entry.new_part is None or znode.gap or len(znode.children) > len(table.mutations):
        return cause  # a mutation that was not read may be the failing one
    replica = next(replica for replica in table.replicas if replica.name == cause.replica)
    types = type_values(replica, table.node("columns").text, cause.server_text)
    applied = applied_by(table, entry)
    suspected = suspects(table, entry, cause.server_text)

    own_columns = table.node(f"replicas/{replica.name}/columns")  # an ALTER waits for the mutation of an earlier one
    if has_old_type(own_columns.text, types):
        return _after_type_was_restored(cause, table.age(own_columns.stat.mtime / 1000), stuck_after)
    if not suspected:
        root = f"{cause.root} Its mutation no longer exists."
        return replace(cause, kind="mutation-killed", root=root, values=types)
    return replace(
        cause,
        kind="mutation-failing",
        root=" ".join([cause.root, *_naming_mutations(applied, suspected)]),
        mutation=suspected[0].id,
        values=_remedy_for_suspects(table, suspected, cause.server_text, types),
    )


def _after_type_was_restored(cause: Cause, age: float, stuck_after: float) -> Cause:
    """Return the cause for an outdated exception. The entry is stuck only if it outlasts the longest backoff."""
    root = f"{cause.root} The column got that type back {duration(age)} ago, so the next attempt should succeed."
    if age >= max(stuck_after, _LONGEST_BACKOFF):
        return Cause("not-started", Verdict.STUCK, cause.replica, root)
    return replace(cause, kind="entry-failing", verdict=Verdict.WAITING, root=root)


def _naming_mutations(applied: list[Mutation], suspected: list[Mutation]) -> Iterator[str]:
    """Yield sentences that name the entry's mutations and, if they differ, those that fit its exception."""
    if applied:
        noun = "mutation" if len(applied) == 1 else "these mutations, oldest first:"
        yield f"The entry applies {noun} {listed(map(mutation_label, applied))}."
    if suspected != applied:
        names = (mutation.id if mutation in applied else mutation_label(mutation) for mutation in suspected)
        yield f"The exception fits only mutation {listed(names)}."


def _remedy_for_suspects(
    table: Table, suspected: list[Mutation], exception: str, types: dict[str, object]
) -> dict[str, object]:
    """Return the values for the remedy of `mutation-failing`. `types` are from `type_values`.

    Only `killed` gives steps without a condition, so it is set only if exactly one mutation can be at fault.
    """
    if is_environmental(exception):
        return {"may_be_valid": [{"mutation": mutation.id} for mutation in suspected]}
    alters = [mutation.id for mutation in suspected if mutation.entry.alter_version >= 0]
    if len(suspected) == 1:
        culprit = suspected[0]
        if not alters and not is_beside_killed(table, culprit):
            return {"killed": culprit.id, "retyped": [], "retyping": "."}
        if alters and types.get("old type"):  # killing it keeps the new type, so the steps restore the old one
            retyping = ": there, '007' comes back as '7'. Set a changed DEFAULT again."
            return {"killed": culprit.id, "retyped": [types["column"]], "retyping": retyping, **types}
    trials = [
        {"mutation": mutation.id, "trial": trial(mutation) or "<its condition and values>"}
        for mutation in suspected
        if mutation.id not in alters
    ]
    return {"trials": trials, "changes": [{"mutation": name} for name in alters], **types}


def lock_cause(table: Table, lock: Lock, stuck_after: float) -> Cause:
    """Return the cause for an uncommitted block number. Its owner's `is_active` belongs to the same session."""
    if lock.session:
        owner = next((replica.name for replica in table.replicas if replica.session == lock.session), "")
        holder = f"Session {lock.session % 2**64:#x}"
        if owner:
            holder += f" of {owner}"
        values: dict[str, object] = {"holder": owner, "persistent": []}
    else:
        owner, holder = "", "A persistent znode"
        values = {"holder": [], "persistent": lock.path.rpartition("/block_numbers/")[2]}
    root = (
        f"{holder} has held block number {lock.number} of partition {lock.partition} for "
        f"{duration(table.age(lock.time))}. No merge can span it, and later mutations cannot finish."
    )
    return Cause("stale-lock", stuck_if(table.age(lock.time) >= stuck_after), owner, root, values=values)
