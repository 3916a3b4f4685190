"""Which entry of the queue may run next, and why the others may not.

Source of the rules and of every reason's text: ClickHouse's `ReplicatedMergeTreeQueue` (selectEntryToProcess,
shouldExecuteLogEntry).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType

from replica.protocol.log_entry import INSERT_TYPES, MERGE_TYPES, EntryType, MergeType
from replica.protocol.part_name import PartName
from replica.protocol.quoting import readable_size
from replica.replication.scheduling.execution_order import NOT_HELD, TIMED
from replica.replication.scheduling.postponement import Postponement, Wait
from replica.replication.scheduling.queue import QueuedEntry, ReplicationQueue

NO_COMMON_SLOT = "no slot in the common pool"
"""Holds the entries that this pool has refused."""

_MAX_DOUBLINGS = 63
_BACKOFF_TYPES = (EntryType.GET_PART, EntryType.MERGE_PARTS, EntryType.MUTATE_PART, EntryType.DROP_RANGE)


@dataclass(frozen=True, slots=True)
class Limits:
    """What the server allows at this moment, and the settings that cap the waiting after failures (in ms).

    The largest sums of source parts come from `replica.replication.scheduling.merge_limits`, None for no limit;
    `part_bytes` has the size on the disk of the parts that are here, in whichever state. `is_fetch` says which
    entries would download a part now: it is they that the limits of fetches hold, and not those of merges.
    """

    is_fetch: Callable[[QueuedEntry], bool] = lambda queued: queued.entry.type in INSERT_TYPES
    why_out_of_sequence: Callable[[QueuedEntry], Postponement | None] = field(
        default=lambda queued: None, kw_only=True
    )
    fetches_executing: int = 0
    max_fetches: int = 16
    common_pool_is_full: bool = field(default=False, kw_only=True)
    fetches_throttled: bool = field(default=False, kw_only=True)
    fetches_blocked: bool = False
    merges_blocked: bool = False
    ttl_merges_blocked: bool = False
    part_bytes: Mapping[PartName, int] = field(default_factory=lambda: MappingProxyType({}))
    max_source_parts_bytes_for_merge: int = 150 << 30
    max_source_part_bytes_for_mutation: int | None = None
    max_bytes_to_merge_at_max_space_in_pool: int = 150 << 30
    max_postpone_time_for_failed_replicated_fetches_ms: int = 60_000
    max_postpone_time_for_failed_replicated_merges_ms: int = 60_000
    max_postpone_time_for_failed_mutations_ms: int = 300_000
    max_postpone_time_for_failed_replicated_tasks_ms: int = 300_000

    def max_postpone_time_ms(self, kind: EntryType) -> int:
        """The longest wait after a failure of an entry of that type; 0 for no wait at all."""
        if kind is EntryType.GET_PART:
            return self.max_postpone_time_for_failed_replicated_fetches_ms
        if kind is EntryType.MERGE_PARTS:
            return self.max_postpone_time_for_failed_replicated_merges_ms
        if kind is EntryType.MUTATE_PART:
            return self.max_postpone_time_for_failed_mutations_ms
        return self.max_postpone_time_for_failed_replicated_tasks_ms

    def max_source_parts_bytes(self, kind: EntryType) -> int | None:
        """The largest sum of source parts of an entry of that type; None for no limit.

        A merge was assigned within the largest sum there is: with all slots free it may run, whatever it has become.
        """
        if kind is EntryType.MUTATE_PART:
            return self.max_source_part_bytes_for_mutation
        if (
            kind is not EntryType.MERGE_PARTS
            or self.max_source_parts_bytes_for_merge == self.max_bytes_to_merge_at_max_space_in_pool
        ):
            return None
        return self.max_source_parts_bytes_for_merge


def select(queue: ReplicationQueue, now: float, limits: Limits) -> QueuedEntry | None:
    """The first entry that may run, moved to the tail; the caller is to `start` it before anything else happens.

    Each entry passed over gets its postpone reason. An entry in its backoff, a fetch that has no slot, and a fetch
    or merge that is stopped are not examined again while that cause lasts, so that the cost does not grow with the
    length of the queue.
    """
    causes = _lasting_causes(limits)
    _end_backoffs(queue, now, limits)
    selected = None
    passed: list[tuple[QueuedEntry, str]] = []
    skipped = (*causes, TIMED, NO_COMMON_SLOT) if limits.common_pool_is_full else (*causes, TIMED)
    for queued in queue.order.items(skipped):
        cause = NOT_HELD
        if not queued.currently_executing and queued.pause_left(now) <= 0:
            postponed = postponement(queue, queued, now, limits)
            if postponed is None:
                selected = queued
                break
            queue.postpone(queued, postponed.text, now)
            if queued.entry.type in causes.get(postponed.kind, ()):
                cause = postponed.kind
        passed.append((queued, cause))
    for queued, cause in passed:
        if not queued.currently_executing and (seconds := seconds_to_wait(queued, now, limits)) > 0:
            queue.order.hold_until(queued, now + seconds)
        else:
            queue.order.hold(queued, cause)
    if selected is not None:
        queue.move_to_tail(selected)
    return selected


def _end_backoffs(queue: ReplicationQueue, now: float, limits: Limits) -> None:
    """All backoffs are computed again after a change of their settings, and after the clock was set back."""
    caps = tuple(map(limits.max_postpone_time_ms, _BACKOFF_TYPES))
    selected_at, earlier_caps = queue.last_selection
    queue.order.release(now if now >= selected_at and caps == earlier_caps else math.inf)
    queue.last_selection = now, caps


def seconds_to_wait(queued: QueuedEntry, now: float, limits: Limits) -> float:
    """Return the rest of the entry's backoff or pause; 0 or less if it has none."""
    if not (queued.last_exception_time or queued.paused_until):
        return 0
    return max(backoff_ms(queued, now, limits) / 1000, queued.pause_left(now))


def _lasting_causes(limits: Limits) -> dict[Wait, Container[EntryType]]:
    """Return the causes that now postpone every entry of some types, with those types."""
    causes: dict[Wait, Container[EntryType]] = {}
    if no_fetches := _why_no_fetches(limits):
        causes[no_fetches] = INSERT_TYPES
    if limits.merges_blocked:
        causes[Wait.MERGES_STOPPED] = MERGE_TYPES
    return causes


def postponement(queue: ReplicationQueue, queued: QueuedEntry, now: float, limits: Limits) -> Postponement | None:
    """Return why the entry may not run now, or None if it may. Changes nothing."""
    return (
        _recently_failed(queued, now, limits)
        or _overlaps_work(queue, queued)
        or _affected_by_drop_part(queue, queued)
        or _going_to_be_dropped(queue, queued)
        or _fetches_full(queued, limits)
        or _merges_blocked(queued, limits)
        or _source_not_ready(queue, queued)
        or _sources_too_large(queued, limits)
        or limits.why_out_of_sequence(queued)
        or _overlaps_executing_range(queue, queued)
        or _depends_on_replace_range(queue, queued)
    )


def backoff_ms(queued: QueuedEntry, now: float, limits: Limits) -> int:
    """How much longer the entry has to wait because of its last failure: 2^tries ms, up to the cap of its type."""
    cap = limits.max_postpone_time_ms(queued.entry.type)
    wait = min(2 ** min(queued.num_tries, _MAX_DOUBLINGS), cap)
    passed = round(now * 1000) - round(queued.last_exception_time * 1000)
    # A failure in the future predates a clock change, so its age is unknown.
    return max(0, wait - passed) if cap and passed >= 0 else 0


# --- the checks, in order ------------------------------------------------------------------------------------


def _recently_failed(queued: QueuedEntry, now: float, limits: Limits) -> Postponement | None:
    wait = backoff_ms(queued, now, limits)
    if not wait:
        return None
    text = (
        f"Not executing log entry {queued.znode_name} of type {queued.entry.type} because recently it has failed. "
        f"According to exponential backoff policy, put aside this log entry for {wait} ms."
    )
    return Postponement(Wait.BACKOFF, None, text)


def _overlaps_work(queue: ReplicationQueue, queued: QueuedEntry) -> Postponement | None:
    for part in queued.entry.virtual_parts:
        if postponed := (
            queue.made_by_another(queued, part)
            or _overlaps_future_part(queue, queued, part)
            or _overlaps_intent(queue, queued, part)
        ):
            return postponed
    return None


def _overlaps_future_part(queue: ReplicationQueue, queued: QueuedEntry, part: PartName) -> Postponement | None:
    for other_part, other in queue.overlapping_future_parts(part):
        text = (
            f"Not executing log entry {queued.znode_name} for part {part} "
            f"because it is not disjoint with part {other_part} that is currently executing."
        )
        return Postponement(Wait.RUNNING_ENTRY, other.znode_name, text)
    return None


def _overlaps_intent(queue: ReplicationQueue, queued: QueuedEntry, part: PartName) -> Postponement | None:
    for intent in queue.drop_replace_intents:
        if not intent.is_disjoint(part):
            text = (
                f"Not executing {queued.znode_name} of type {queued.entry.type} for part {queued.new_part_name} "
                f"(actual part {part})because there is a drop or replace intent with part name {intent}."
            )
            return Postponement(Wait.REPLACE, None, text)
    return None


def _affected_by_drop_part(queue: ReplicationQueue, queued: QueuedEntry) -> Postponement | None:
    if queued.entry.type in (EntryType.DROP_RANGE, EntryType.DROP_PART) or queued.entry.new_part is None:
        return None
    return queue.affected_by_drop_part(queued.entry.new_part)


def _going_to_be_dropped(queue: ReplicationQueue, queued: QueuedEntry) -> Postponement | None:
    part = queued.entry.new_part
    if part is None or part.is_fake_drop_range or queued.entry.type is EntryType.DROP_PART:
        return None
    covering = queue.virtual_parts.containing(part)
    if covering is None or not covering.is_fake_drop_range:
        # A DROP_PART that contains the part has already refused it one check earlier.
        return None
    text = (
        f"Not executing {queued.znode_name} because it produces part {part} that is going to be dropped by {covering}"
    )
    return Postponement(Wait.DROP, queue.dropper_of(covering), text)


def _fetches_full(queued: QueuedEntry, limits: Limits) -> Postponement | None:
    kind = _why_no_fetches(limits)
    if kind is None or not limits.is_fetch(queued):
        return None
    cause = f"{limits.fetches_executing} fetches already executing, max {limits.max_fetches}"
    if kind is Wait.FETCHES_STOPPED:
        cause = "replicated fetches are cancelled now"
    elif kind is Wait.FETCH_BANDWIDTH:
        cause = (
            "fetches have already throttled by network settings <max_replicated_fetches_network_bandwidth> or "
            "<max_replicated_fetches_network_bandwidth_for_server>"
        )
    return Postponement(kind, None, f"Not executing fetch of part {queued.new_part_name} because {cause}.")


def _why_no_fetches(limits: Limits) -> Wait | None:
    if limits.fetches_blocked:
        return Wait.FETCHES_STOPPED
    if limits.fetches_executing >= limits.max_fetches:
        return Wait.FETCH_SLOT
    return Wait.FETCH_BANDWIDTH if limits.fetches_throttled else None


def _merges_blocked(queued: QueuedEntry, limits: Limits) -> Postponement | None:
    if queued.entry.type in MERGE_TYPES and limits.merges_blocked:
        return _because(Wait.MERGES_STOPPED, None, queued, "merges and mutations are cancelled now")
    if queued.entry.merge_type is not MergeType.REGULAR and limits.ttl_merges_blocked:
        text = (
            f"Not executing log entry {queued.znode_name} for part {queued.new_part_name} "
            "because merges with TTL are cancelled now."
        )
        return Postponement(Wait.TTL_MERGES_STOPPED, None, text)
    return None


def _source_not_ready(queue: ReplicationQueue, queued: QueuedEntry) -> Postponement | None:
    if queued.entry.type in MERGE_TYPES:
        for source in queued.entry.source_parts:
            if other := queue.future_parts.get(source):
                cause = f"part {source} is not ready yet (log entry for that part is being processed)"
                return _because(Wait.RUNNING_ENTRY, other.znode_name, queued, cause)
    return None


def _sources_too_large(queued: QueuedEntry, limits: Limits) -> Postponement | None:
    largest = limits.max_source_parts_bytes(queued.entry.type)
    size = sum(limits.part_bytes.get(source, 0) for source in queued.entry.source_parts)
    if largest is None or size <= largest or limits.is_fetch(queued):
        return None
    cause = (
        f"source parts size ({readable_size(size)}) is greater than the current maximum ({readable_size(largest)})"
    )
    return _because(Wait.MERGE_SIZE_LIMIT, None, queued, cause)


def _overlaps_executing_range(queue: ReplicationQueue, queued: QueuedEntry) -> Postponement | None:
    drop_range = queued.entry.drop_range
    if drop_range is not None:
        for other in queue.executing_drop_ranges:
            if not other.is_disjoint(drop_range):
                entry = f"another DROP_RANGE or REPLACE_RANGE entry with not disjoint range {other}"
                return _because(
                    Wait.RUNNING_ENTRY, queue.dropper_of(other), queued, f"{entry} is currently executing"
                )
    return None


def _depends_on_replace_range(queue: ReplicationQueue, queued: QueuedEntry) -> Postponement | None:
    dropped = queued.entry.drop_range
    if queued.entry.type is EntryType.DROP_PART and dropped is not None:
        for other in queue:
            replace = other.entry.replace_range
            if replace is not None and not all(part.new.is_disjoint(dropped) for part in replace.parts):
                cause = f"it probably depends on {other.znode_name} (REPLACE_RANGE)"
                return _because(Wait.REPLACE, other.znode_name, queued, cause)
    return None


def _because(kind: Wait, blocker: str | None, queued: QueuedEntry, cause: str) -> Postponement:
    entry = f"{queued.znode_name} of type {queued.entry.type} for part {queued.new_part_name}"
    return Postponement(kind, blocker, f"Not executing log entry {entry} because {cause}.")
