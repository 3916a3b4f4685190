"""Follow each entry's wait through other entries and replicas to its root."""

from __future__ import annotations

import re
from dataclasses import replace

from clickhouse_sim.inspector.diagnosis.causes import (
    MERGE_PATIENCE,
    Cause,
    Verdict,
    shared_addresses,
    stuck_if,
    unavailable,
    worst,
)
from clickhouse_sim.inspector.diagnosis.disks import Disk, absent_cause, unregistered_cause
from clickhouse_sim.inspector.diagnosis.missing_parts import dropped_cause, from_sources, reattaching
from clickhouse_sim.inspector.diagnosis.mutations import MutationProgress, with_mutations
from clickhouse_sim.inspector.diagnosis.read_only import why_unavailable
from clickhouse_sim.inspector.diagnosis.rebuilt_queue import RebuiltQueue
from clickhouse_sim.inspector.diagnosis.server_reasons import (
    NO_SOURCE,
    STUCK_TRIES,
    reported_cause,
    running_cause,
    ttl_pool_cause,
)
from clickhouse_sim.inspector.diagnosis.wording import duration, label, listed
from clickhouse_sim.inspector.diagnosis.zero_copy import ZeroCopyLocks
from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.table import Mutation, Replica, Table
from replica.protocol.log_entry import INSERT_TYPES, MERGE_TYPES, EntryType, LogEntry
from replica.protocol.part_name import PartName

_MAX_DEPTH = 60
_LOG_BATCH = 100  # `pullLogsToQueue` copies up to so many entries, or none if one fails
_OLD_FORMAT_VERSION = 4
_FORMAT_VERSION = re.compile(r"format version: ([0-9]{1,9})\n")
_REJECTED_ENTRY = re.compile("Cannot read the log entry|LogEntry format version|Cannot parse")
_AWAITED_ALTER = re.compile(r"another alter ([0-9]+) must be executed|version ([0-9]+) because metadata still not")
_DATA_IS_MISSING = (
    *("part-lost", "part-on-inactive-replica", "part-on-no-disk"),
    *("merged-part-missing", "merged-part-conflict"),
)


class Waits:
    """The causes for one table. An entry older than `stuck_after` seconds is overdue."""

    def __init__(self, table: Table, stuck_after: float) -> None:
        self.table = table
        self.stuck_after = stuck_after
        self.queues = {replica: RebuiltQueue(replica, table.snapshot.time) for replica in table.replicas}
        self.mutations = {replica: MutationProgress(table, replica) for replica in table.replicas}
        self.disks = {replica: Disk(table, replica, queue, stuck_after) for replica, queue in self.queues.items()}
        self.unavailable = {replica: why_unavailable(table, replica, queue) for replica, queue in self.queues.items()}
        self.failed_quorums = frozenset(table.node("quorum/failed_parts").children)
        self.zero_copy = ZeroCopyLocks(table, stuck_after)
        self.shared_addresses = shared_addresses(table)
        self._reattaching: dict[tuple[str, int], str] = {}
        self._causes: dict[tuple[Replica, str], Cause] = {}
        self._following: set[tuple[Replica, str]] = set()
        self._stopped_fetches = {replica: self._why_no_fetches(replica) for replica in table.replicas}
        # Resolving sources before their results keeps the recursion shallow.
        pending = [(replica, entry) for replica, queue in self.queues.items() for entry in queue.entries.values()]
        for replica, entry in sorted(pending, key=lambda pair: _generation(pair[1])):
            self.cause(replica, entry)

    def is_overdue(self, time: float, patience: float = 1) -> bool:
        return self.table.age(time) >= self.stuck_after * patience

    def cause(self, replica: Replica, entry: DecodedEntry) -> Cause:
        key = replica, entry.znode
        if key in self._following:
            root = "These entries wait for each other."
            return Cause("wait-cycle", stuck_if(self.is_overdue(entry.time)), replica.name, root)
        if key not in self._causes:
            if len(self._following) > _MAX_DEPTH:
                return Cause("postponed", Verdict.UNKNOWN, replica.name, "The chain of waits is too long to follow.")
            self._following.add(key)
            self._causes[key] = self.unavailable[replica] or self._entry_cause(replica, entry)
            self._following.remove(key)
        return self._causes[key]

    def mutation_cause(self, replica: Replica, mutation: Mutation) -> Cause:
        if cause := self.unavailable[replica]:
            return cause

        def rank(entry: DecodedEntry) -> int:
            return self.cause(replica, entry).verdict.rank

        progress = self.mutations[replica]
        entries = list(progress.worst_entries(mutation, rank))
        if alter := self.queues[replica].alters.get(mutation.entry.alter_version):
            entries.append(alter)
        if entries:
            return self._behind(replica, min(entries, key=rank))
        numbers = mutation.entry.block_numbers
        absent = (
            each for each in self.disks[replica].absent if each.data_version < numbers.get(each.partition_id, -1)
        )
        if part := min(absent, default=None):
            return absent_cause(self.table, self.disks, replica, part).through(f"needs part {part}")
        return progress.idle_cause(mutation, self.stuck_after)

    def _entry_cause(self, replica: Replica, entry: DecodedEntry) -> Cause:
        if (conflict := self.queues[replica].conflicts.get(entry.znode)) and self.is_overdue(entry.time):
            return Cause("parts-intersect", Verdict.STUCK, replica.name, conflict)
        if entry.znode.startswith("log-") and replica.uncopied:
            return self._uncopied(replica)
        reported = self.reported(replica, entry)
        if entry.entry is None:
            root = f"The entry cannot be decoded: {entry.problem}."
            return reported or Cause("unreadable", Verdict.UNKNOWN, replica.name, root)
        if on_disk := self._already_on_disk(replica, entry, entry.entry, reported):
            return on_disk
        derived = self._dependency(replica, entry, entry.entry)
        if derived and derived.kind in (*_DATA_IS_MISSING, "part-dropped"):
            derived = self._unless_dropped(replica, entry, entry.entry, derived)
        is_symptom = reported is None or reported.kind == "postponed" or NO_SOURCE in reported.root
        if derived and (is_symptom or derived.kind in _DATA_IS_MISSING):
            return derived
        if locked := self.zero_copy.wait(replica, entry, reported, self.cause):
            return locked
        if reported and reported.kind == "source-unreachable" and (shared := self._misdirected(entry.entry)):
            return shared
        if reported and reported.kind == "ttl-pool-full" and entry.type in MERGE_TYPES and self._is_late(entry):
            return ttl_pool_cause(self.table, replica, reported)
        if reported and entry.type in MERGE_TYPES and NO_SOURCE in reported.root:
            return self._left_to_others(replica, entry) or reported
        if reported and (refined := self._fetchable(replica, entry.entry, reported)):
            return refined
        if reported and reported.kind == "postponed":
            return self._awaited_alter(replica, reported) or reported
        if reported and reported.kind == "mutation-failing":
            reported = with_mutations(self.table, entry.entry, reported)
        if reported and reported.kind == "other-replica-merges":
            return self._delegated(entry.entry, reported)
        if reported and (row := replica.reported(entry)) and replica.server:
            work = replica.server.running.get(entry.new_part)
            return running_cause(self.table, entry, row, work, reported, self.stuck_after)
        return reported or self._unexplained(replica, entry, entry.entry)

    def _misdirected(self, entry: LogEntry) -> Cause | None:
        holders = self.table.holders(entry.new_part) if entry.new_part else ()
        return next(filter(None, map(self.shared_addresses.get, holders)), None)

    def _already_on_disk(
        self, replica: Replica, decoded: DecodedEntry, entry: LogEntry, reported: Cause | None
    ) -> Cause | None:
        root = f"The part is on the disk of {replica.name} but is not registered, so no attempt can succeed."
        if reported and reported.kind == "part-already-on-disk":
            return unregistered_cause(
                self.table, self.disks[replica], replica, f"{root} {reported.root}", reported.verdict
            )
        is_certain = self.table.snapshot.changed is not None or self.is_overdue(decoded.time)
        if entry.new_part in self.disks[replica].unregistered and is_certain:
            return unregistered_cause(self.table, self.disks[replica], replica, root, Verdict.STUCK)
        return None

    def _unless_dropped(self, replica: Replica, decoded: DecodedEntry, entry: LogEntry, cause: Cause) -> Cause | None:
        """Return `cause`, a missing part, unless a later entry removes the entry's parts on purpose."""
        queue = self.queues[replica]
        droppers = [queue.dropper(part) for part in entry.virtual_parts if not part.is_fake_drop_range]
        if droppers and all(droppers) and (dropper := droppers[0]):
            if (replica.reported(decoded) or {}).get("is_currently_executing"):
                return None  # the drop waits for this attempt
            return self.cause(replica, dropper).through(f"is made obsolete by {label(dropper)}")
        verdict = stuck_if(self._is_late(decoded))
        return dropped_cause(self.table, replica, queue, decoded, cause, verdict) or cause

    def _fetchable(self, replica: Replica, entry: LogEntry, reported: Cause) -> Cause | None:
        """Refine a merge or mutation that fails only here. It can be made to fetch exactly its result."""
        is_local = reported.kind in ("entry-failing", "mutation-failing") and NO_SOURCE not in reported.root
        if not (
            is_local and entry.type in MERGE_TYPES and entry.new_part and all(map(replica.has, entry.source_parts))
        ):
            return None
        active = self._active_holders(entry.new_part)
        holders = [
            each.name for each in self.table.replicas if entry.new_part in each.registered and each.name in active
        ]
        if not holders or replica.name in holders:
            return None
        root = f"{reported.root} The result, {entry.new_part}, is already on {listed(holders)}."
        return replace(reported, kind="result-on-other-replica", root=root)

    def _awaited_alter(self, replica: Replica, reported: Cause) -> Cause | None:
        """Follow the ALTER that the server names. If it is finished, only the server's memory is wrong."""
        if not ((found := _AWAITED_ALTER.search(reported.root)) and replica.is_complete):
            return None
        version = int(found[1] or found[2])
        if version in self.queues[replica].alters:
            return self._behind(replica, self.queues[replica].alters[version])
        for mutation in self.mutations[replica].unfinished if found[1] else ():
            if mutation.entry.alter_version == version:
                return self.mutation_cause(replica, mutation).through(f"waits for mutation {mutation.id}")
        if replica.metadata_version is None or version > replica.metadata_version:
            return None
        # The server repeats an old reason until it looks at the entry again.
        paths = (f"replicas/{replica.name}/metadata_version", f"replicas/{replica.name}/mutation_pointer", "metadata")
        is_settled = all(self.is_overdue(self.table.node(path).stat.mtime / 1000) for path in paths)
        root = f"{reported.root} ALTER {version} is finished: it is in no queue and has no unfinished mutation."
        return Cause("alter-order-stale", reported.verdict if is_settled else Verdict.WAITING, replica.name, root)

    def reported(self, replica: Replica, entry: DecodedEntry) -> Cause | None:
        row = replica.reported(entry)
        return reported_cause(replica.name, entry.type, row, self._is_late(entry)) if row else None

    def _why_no_fetches(self, replica: Replica) -> Cause | None:
        causes = (self.reported(replica, entry) for entry in replica.queue)
        return next((cause for cause in causes if cause and cause.kind == "fetches-stopped"), None)

    def _is_late(self, entry: DecodedEntry) -> bool:
        return self.is_overdue(entry.time, MERGE_PATIENCE if entry.type in MERGE_TYPES else 1)

    def _uncopied(self, replica: Replica) -> Cause:
        root = (
            f"{replica.name} is active but has not copied it from the log; its log_pointer is {replica.log_pointer}."
        )
        first = replica.uncopied[0]
        error = replica.server.status["last_queue_update_exception"] if replica.server else ""
        moved = self.table.node(f"replicas/{replica.name}/log_pointer").stat.mtime / 1000
        is_late = self.is_overdue(max(moved, first.time))
        is_damaged = first.entry is None and self.table.node(f"log/{first.znode}").data is not None
        if error:
            root += f" Its last error: {error.splitlines()[0].rstrip('.')}."
        elif is_damaged:
            root += f" {first.znode} cannot be decoded: {first.problem}."
        elif too_new := self._too_new(replica):
            return Cause("log-entry-rejected", stuck_if(is_late), replica.name, f"{root} {too_new}")
        # The server's error may be an old one, and the server may know a format that the inspector does not.
        is_rejected = bool(_REJECTED_ENTRY.search(error)) and (is_damaged or is_late or first.znode in error)
        if is_rejected or is_damaged:
            verdict = Verdict.STUCK if is_rejected or is_late else Verdict.UNKNOWN
            return Cause("log-entry-rejected", verdict, replica.name, root)
        verdict = Verdict.UNKNOWN if self.table.snapshot.is_time_estimated and not is_late else stuck_if(is_late)
        return Cause("log-not-copied", verdict, replica.name, root)

    def _too_new(self, replica: Replica) -> str:
        """Name an entry that a release without metadata_version cannot parse. Such a server only logs the error."""
        if replica.metadata_version is not None or not replica.is_complete:
            return ""
        for each in replica.uncopied[:_LOG_BATCH]:
            found = _FORMAT_VERSION.match(self.table.node(f"log/{each.znode}").text)
            if found and int(found[1]) > _OLD_FORMAT_VERSION:
                return (
                    f"{each.znode} has format version {found[1]}, and its release reads only {_OLD_FORMAT_VERSION}."
                )
            if each.type in (EntryType.ALTER_METADATA, EntryType.SYNC_PINNED_PART_UUIDS):
                return f"{each.znode} has the type {each.type}, which its release does not know."
        return ""

    def _behind(self, replica: Replica, other: DecodedEntry) -> Cause:
        return self.cause(replica, other).through(f"waits for {label(other)}")

    def _dependency(self, replica: Replica, decoded: DecodedEntry, entry: LogEntry) -> Cause | None:
        """Return what the znodes show to be in the entry's way."""
        if blocker := self.queues[replica].blocker(decoded):
            return self._behind(replica, blocker)
        if cause := self._alter_order(replica, entry):
            return cause
        if entry.replace_range and self._is_late(decoded):  # it first tries the local source table
            return next(
                filter(None, (self._missing_part(replica, each.new) for each in entry.replace_range.parts)), None
            )
        if entry.new_part is None or replica.has(entry.new_part):
            return None
        if decoded.new_part in self.failed_quorums and not self._is_late(decoded):
            return Cause("obsolete", Verdict.WAITING, replica.name, "Its quorum failed, so it will be skipped.")
        if entry.type in MERGE_TYPES:
            return self._missing_sources(replica, entry, entry.new_part)
        # ATTACH_PART first tries detached/, which znodes do not show.
        if entry.type is EntryType.GET_PART or (entry.type is EntryType.ATTACH_PART and self._is_late(decoded)):
            return self._missing_part(replica, entry.new_part)
        return None

    def _alter_order(self, replica: Replica, entry: LogEntry) -> Cause | None:
        """Metadata version n, its mutation, then version n + 1 (ReplicatedMergeTreeAltersSequence.cpp)."""
        version, applied, alters = entry.alter_version, replica.metadata_version, self.queues[replica].alters
        if applied is None or version <= applied:
            return None
        if entry.type is EntryType.MUTATE_PART:
            if version in alters:
                return self._behind(replica, alters[version])
            root = f"It needs metadata version {version}. {replica.name} has {applied} and no entry to change that."
            return Cause(
                "alter-missing", Verdict.STUCK if self._is_behind(replica) else Verdict.WAITING, replica.name, root
            )
        if alters and (first := min(alters)) < version:
            return self._behind(replica, alters[first])
        for mutation in self.mutations[replica].unfinished:
            if 0 <= mutation.entry.alter_version < version:
                return self.mutation_cause(replica, mutation).through(f"waits for mutation {mutation.id}")
        return None

    def _is_behind(self, replica: Replica) -> bool:
        """A recent ALTER may have run between the reads of metadata_version and the queue."""
        return replica.is_complete and self.is_overdue(self.table.node("metadata").stat.mtime / 1000)

    def _missing_sources(self, replica: Replica, entry: LogEntry, result: PartName) -> Cause | None:
        causes = [
            cause
            for source in entry.source_parts
            if not replica.has(source) and (cause := self._missing_source(replica, source))
        ]
        causes += [
            absent_cause(self.table, self.disks, replica, source).through(f"needs part {source}")
            for source in entry.source_parts
            if source in self.disks[replica].absent
        ]
        if self._active_holders(result):  # the replica can fetch the result instead
            causes = [cause for cause in causes if cause.kind not in _DATA_IS_MISSING]
        return worst(causes) if causes else None

    def _missing_source(self, replica: Replica, source: PartName) -> Cause | None:
        producer = self.queues[replica].producers.get(source)
        if producer is None:
            return self._missing_part(replica, source)
        cause = self.cause(replica, producer)
        if cause.chain == (f"needs part {source}",):
            return replace(cause, depth=cause.depth + 1)
        return cause.through(f"needs part {source} from {label(producer)}")

    def _missing_part(self, replica: Replica, part: PartName) -> Cause | None:
        """Return why the part cannot be fetched."""
        if self._active_holders(part):
            return None
        if holder := next((each for each in self.table.holders(part) if each.is_active), None):
            return absent_cause(self.table, self.disks, holder, part).through(f"needs part {part}")
        for other, queue in self.queues.items():
            if (
                other is not replica
                and (merge := queue.merge_into(part))
                and (other.is_active or not self.table.holders(part))
            ):
                return self.cause(other, merge).through(f"needs part {part} from {label(merge)} on {other.name}")
        cause = unavailable(self.table, part)
        if cause.kind == "part-lost" and (part.level or part.mutation):
            cause = from_sources(self.table, self.disks, part, cause)
        if cause.kind == "part-lost":
            if (key := (part.partition_id, part.mutation)) not in self._reattaching:
                self._reattaching[key] = reattaching(self.table, self.disks, part)
            cause = replace(cause, values={**cause.values, "reattaching": self._reattaching[key]})
        return cause.through(f"needs part {part}")

    def _delegated(self, entry: LogEntry, reported: Cause) -> Cause:
        """Follow a merge that the server leaves to another replica."""
        names = re.findall(r"waiting for (.+) to execute", reported.root)
        for other, queue in self.queues.items():
            if other.name in names and entry.new_part and (merge := queue.merge_into(entry.new_part)):
                return worst(
                    [reported, self.cause(other, merge).through(f"is left to {label(merge)} on {other.name}")]
                )
        return reported

    def _left_to_others(self, replica: Replica, entry: DecodedEntry) -> Cause | None:
        """Follow a merge or part mutation whose result the replica tries to fetch before any replica has it."""
        part = entry.entry.new_part if entry.entry else None
        if part is None or self._active_holders(part):
            return None
        causes, tries = [], 0
        for other, queue in self.queues.items():
            merge = queue.merge_into(part)
            if merge is None:
                if other.is_active is not False:
                    return None  # it may have finished between two reads
            elif (row := other.reported(merge)) and (own := self.reported(other, merge)) and NO_SOURCE in own.root:
                tries = max(tries, row["num_tries"])
            else:
                causes.append(self.cause(other, merge).through(f"is left to {label(merge)} on {other.name}"))
        if causes:  # one replica that makes the part is enough
            return max(causes, key=lambda cause: cause.verdict.rank)
        if self.table.holders(part):
            return unavailable(self.table, part).through(f"needs part {part}")
        root = f"Every active replica tries to fetch part {part}, and none of them makes it."
        return Cause("wait-cycle", stuck_if(tries >= STUCK_TRIES or self.is_overdue(entry.time)), replica.name, root)

    def _active_holders(self, part: PartName) -> list[str]:
        return [
            replica.name
            for replica in self.table.holders(part)
            if replica.is_active and replica.parts.containing(part) not in self.disks[replica].absent
        ]

    def _unexplained(self, replica: Replica, decoded: DecodedEntry, entry: LogEntry) -> Cause:
        is_late, row = self._is_late(decoded), replica.reported(decoded)
        if entry.type in INSERT_TYPES and (stopped := self._stopped_fetches[replica]):
            return stopped
        if row is not None:
            kind, state = ("postponed", "finished") if row["num_tries"] else ("not-started", "started")
            root = (
                f"{replica.name} has not {state} it in {duration(self.table.age(decoded.time))} and gives no reason."
            )
            is_idle = not self.queues[replica].queue.future_parts
            return Cause(kind, stuck_if(is_late and is_idle), replica.name, root)
        verdict = Verdict.UNKNOWN if is_late or self.table.snapshot.is_time_estimated else Verdict.WAITING
        if replica.server:
            root = f"The server of {replica.name} does not list it: it has just finished, or the queue is not loaded."
            return Cause("not-loaded", verdict, replica.name, root)
        root = "Nothing in the znodes blocks it"
        if entry.type in INSERT_TYPES and entry.new_part and (holders := self._active_holders(entry.new_part)):
            root += f": part {entry.new_part} is available on {listed(holders)}"
        root += ". It may be running, failing, throttled or stopped."
        return Cause("no-visible-cause", verdict, replica.name, root)


def _generation(decoded: DecodedEntry) -> tuple[int, int]:
    part = decoded.entry.new_part if decoded.entry else None
    return (part.level, part.mutation) if part else (0, 0)
