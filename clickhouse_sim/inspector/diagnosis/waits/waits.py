"""Follow each entry's wait through other entries and replicas to its root."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from clickhouse_sim.inspector.diagnosis.causes import (
    Cause,
    Verdict,
    is_late,
    shared_addresses,
    stuck_if,
    worst,
)
from clickhouse_sim.inspector.diagnosis.facts.disks import Disk, absent_cause, refetching_values
from clickhouse_sim.inspector.diagnosis.facts.inventory import Inventory
from clickhouse_sim.inspector.diagnosis.facts.rebuilt_queue import RebuiltQueue
from clickhouse_sim.inspector.diagnosis.facts.server_reasons import (
    HEALING,
    is_postponed_silently,
    lacks_source,
    reported_cause,
    running_cause,
    ttl_pool_cause,
    with_age,
)
from clickhouse_sim.inspector.diagnosis.recovery.read_only import why_unavailable
from clickhouse_sim.inspector.diagnosis.remedies.rule import Rule
from clickhouse_sim.inspector.diagnosis.waits.alter_order import AlterOrder
from clickhouse_sim.inspector.diagnosis.waits.log_copying import uncopied_cause
from clickhouse_sim.inspector.diagnosis.waits.mutation_errors import converted_column
from clickhouse_sim.inspector.diagnosis.waits.mutations import MutationProgress, with_mutations
from clickhouse_sim.inspector.diagnosis.waits.part_sources import DATA_IS_MISSING, PartSources
from clickhouse_sim.inspector.diagnosis.waits.zero_copy import ZeroCopyLocks
from clickhouse_sim.inspector.diagnosis.wording import duration, label
from clickhouse_sim.inspector.model.entries import DecodedEntry
from clickhouse_sim.inspector.model.table import Mutation, Replica, Table
from replica.protocol.log_entry import INSERT_TYPES, MERGE_TYPES, EntryType, LogEntry
from replica.protocol.plurals import listed

_MAX_DEPTH = 60
# These hold up all entries of the types on a replica, even if its server reports them for only one.
_STOPS = {"fetches-stopped": INSERT_TYPES, "merges-stopped": MERGE_TYPES}
# What a server reports is often the symptom of a cause in the znodes. These never are.
_INDEPENDENT = (*_STOPS, "ttl-merges-stopped", "disk-full")
_VOIDING = ("parts-intersect", "part-dropped")  # their remedies discard the entry
_NO_HOLDER = ("part-lost", "part-on-inactive-replica", "part-on-no-disk")


class Waits:
    """The causes for one table. An entry older than `stuck_after` seconds is overdue."""

    def __init__(self, table: Table, stuck_after: float, rule: Rule | None = None) -> None:
        self.table = table
        self.rule = rule or Rule(Inventory(table.snapshot, [table]))
        self.stuck_after = stuck_after
        self.queues = {replica: RebuiltQueue(replica, table.snapshot.time) for replica in table.replicas}
        self.mutations = {replica: MutationProgress(table, replica) for replica in table.replicas}
        self.disks = {replica: Disk(table, replica, queue, stuck_after) for replica, queue in self.queues.items()}
        self.unavailable = {
            replica: why_unavailable(table, replica, queue, self.rule) for replica, queue in self.queues.items()
        }
        self.failed_quorums = frozenset(table.node("quorum/failed_parts").children)
        self.zero_copy = ZeroCopyLocks(table, stuck_after)
        self.shared_addresses = shared_addresses(table)
        self._sources = PartSources(table, stuck_after, self.queues, self.disks, self.cause, self.reported)
        self._alters = AlterOrder(table, stuck_after, self.queues, self.mutations, self._behind, self.mutation_cause)
        self._causes: dict[tuple[Replica, str], Cause] = {}
        self._following: set[tuple[Replica, str]] = set()
        self._stops = {replica: self._reported_stops(replica) for replica in table.replicas}
        # Resolving sources before their results keeps the recursion shallow.
        pending = [(replica, entry) for replica, queue in self.queues.items() for entry in queue.entries.values()]
        pending.sort(key=lambda pair: _generation(pair[1]))
        causes = [self.cause(replica, entry) for replica, entry in pending]
        # A second pass, because following more than the first obstacle would find cycles where nothing waits in one.
        for (replica, entry), cause in zip(pending, causes, strict=True):
            if cause.verdict is Verdict.STUCK and entry.entry and cause.kind not in _VOIDING:
                others = self._other_causes(replica, entry, entry.entry)
                self._causes[replica, entry.znode] = cause.together_with(others)

    def is_overdue(self, time: float) -> bool:
        return self.table.age(time) >= self.stuck_after

    def cause(self, replica: Replica, entry: DecodedEntry) -> Cause:
        """Return the first obstacle. Its `others` would remain after its remedy."""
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
            distinct = {self.cause(replica, entry).summary: entry for entry in reversed(entries)}
            blockers = [min(entries, key=rank), *distinct.values()]
            return worst([self._behind(replica, blocker) for blocker in blockers])
        numbers = mutation.entry.block_numbers
        absent = (
            each for each in self.disks[replica].absent if each.data_version < numbers.get(each.partition_id, -1)
        )
        if part := min(absent, default=None):
            return absent_cause(self.table, self.disks, replica, part).needing(part)
        return progress.idle_cause(mutation, self.stuck_after)

    def _entry_cause(self, replica: Replica, decoded: DecodedEntry) -> Cause:
        """Choose the cause of an entry on an available replica.

        A cause is either derived from the znodes, or reported in the server's system.replication_queue. For example,
        a server reports "No active replica has part all_1_1_0", and the znodes show that only the stopped r2 has it.
        The derived cause wins, because it names the replica to start. But if the server reports a full disk for a
        merge whose source is still being fetched, the report wins.
        """
        conflict = self.queues[replica].conflicts.get(decoded.znode)
        if conflict and self.is_overdue(decoded.time):
            return Cause("parts-intersect", Verdict.STUCK, replica.name, conflict)
        if decoded.znode.startswith("log-") and replica.uncopied:
            return uncopied_cause(self.table, replica, self.stuck_after)

        reported, entry = self.reported(replica, decoded), decoded.entry
        if entry is None:
            root = f"The entry cannot be decoded: {decoded.problem}."
            return reported or Cause("unreadable", Verdict.UNKNOWN, replica.name, root)
        if self._has_just_finished(replica, decoded):
            return self._unexplained(replica, decoded, entry)
        if on_disk := self._already_on_disk(replica, decoded, entry, reported):
            return on_disk

        derived = next(self._dependencies(replica, decoded, entry), None)
        if derived and _overrules(derived, reported):
            return derived
        if locked := self.zero_copy.wait(replica, decoded, reported, self.cause):
            return locked
        if reported:
            return self._refined(replica, decoded, entry, reported)
        return self._unexplained(replica, decoded, entry)

    def _has_just_finished(self, replica: Replica, entry: DecodedEntry) -> bool:
        """The server is read after the znodes. Their parts may be newer than the entry, as after a drop."""
        is_unlisted = replica.server is not None and replica.reported(entry) is None
        return is_unlisted and self.table.snapshot.changed is not None and not self.is_overdue(entry.time)

    def _refined(self, replica: Replica, decoded: DecodedEntry, entry: LogEntry, reported: Cause) -> Cause:
        """Add to a server's report what the rest of the snapshot shows about it.

        The rules apply in order. Two of them only add details, and leave the result to the later ones.
        """
        is_merge = decoded.type in MERGE_TYPES
        if reported.kind == "source-unreachable":
            if shared := self._misdirected(entry):
                return shared
            reported = replace(reported, values={"addresses": self._addresses(replica, entry)})
        if reported.kind == "ttl-pool-full" and is_merge and self._is_late(decoded):
            return ttl_pool_cause(self.table, replica, reported)
        if is_merge and lacks_source(reported):
            return self._sources.left_to_others(replica, decoded) or reported
        if fetchable := self._sources.fetchable(replica, entry, reported):
            return fetchable
        if reported.kind == "postponed":
            return self._alters.named_by_server(replica, reported) or reported
        if _fails_by_mutation(decoded, reported):
            reported = with_mutations(self.table, entry, reported, self.stuck_after)
        if reported.kind == "other-replica-merges":
            return self._sources.delegated(entry, reported)
        return self._with_progress(replica, decoded, reported)

    def _with_progress(self, replica: Replica, decoded: DecodedEntry, reported: Cause) -> Cause:
        """Add how far the current attempt has come, and judge whether it runs too long."""
        row = replica.reported(decoded)
        if not (row and replica.server):
            return reported
        work = replica.server.running.get(decoded.new_part)
        return running_cause(self.table, decoded, row, work, reported, self.stuck_after)

    def _other_causes(self, replica: Replica, decoded: DecodedEntry, entry: LogEntry) -> list[Cause | None]:
        if replica.is_lost or replica.absence or decoded.new_part in self.failed_quorums:
            return []  # it will not execute the entry
        if self.unavailable[replica]:  # its server's rows are outdated, and ATTACH_PART may find its part locally
            missing = self._unless_dropped(replica, decoded, entry, self._missing_parts(replica, decoded, entry))
            causes = missing.separated if missing and entry.type is not EntryType.ATTACH_PART else ()
            return [cause for cause in causes if cause.kind in _NO_HOLDER]
        reported = self.reported(replica, decoded)
        own = reported if reported and reported.kind in _INDEPENDENT else None
        derived = (
            cause for cause in self._dependencies(replica, decoded, entry) if cause and cause.kind not in _VOIDING
        )
        return [*derived, own, self._stop_of(replica, decoded)]

    def _misdirected(self, entry: LogEntry) -> Cause | None:
        holders = self.table.holders(entry.new_part) if entry.new_part else ()
        return next(filter(None, map(self.shared_addresses.get, holders)), None)

    def _addresses(self, replica: Replica, entry: LogEntry) -> list[str]:
        """Return the replicas that the entry can fetch from, each with the address that it announces."""
        holders = self.table.holders(entry.new_part) if entry.new_part else []
        others = [other for other in holders or self.table.replicas if other is not replica]
        hosts = ((other.name, host) for other in others if other.is_active and (host := self.table.host(other)))
        return [f"{name} at {host.host}:{host.port}" for name, host in hosts] or ["the other replicas"]

    def _already_on_disk(
        self, replica: Replica, decoded: DecodedEntry, entry: LogEntry, reported: Cause | None
    ) -> Cause | None:
        root = f"The part is on the disk of {replica.name} but is not registered, so no attempt can succeed."
        if reported and reported.kind == "part-already-on-disk":
            return self.unregistered_cause(replica, f"{root} {reported.root}", reported.verdict)
        is_certain = self.table.snapshot.changed is not None or self.is_overdue(decoded.time)
        if entry.new_part in self.disks[replica].unregistered and is_certain:
            return self.unregistered_cause(replica, root, Verdict.STUCK)
        return None

    def unregistered_cause(self, replica: Replica, root: str, verdict: Verdict) -> Cause:
        """Return the cause for parts that are on the disk without a znode. Its remedy detaches all of them."""
        if unique := replica.server and self.rule.inventory.only_copies(replica.server):
            root += (
                f" No other replica is proven to have the rows of {listed(unique)}. {replica.name} serves them until "
                "its next restart."
            )
            return Cause("part-unregistered", verdict, replica.name, root)
        values = refetching_values(self.table, self.disks[replica], replica)
        return Cause("part-already-on-disk", verdict, replica.name, root, values=values)

    def reported(self, replica: Replica, entry: DecodedEntry) -> Cause | None:
        row = replica.reported(entry)
        if row and (cause := reported_cause(replica.name, entry.type, row, self._is_late(entry))):
            return with_age(self.table, entry, row, cause, self.stuck_after)
        return None

    def _reported_stops(self, replica: Replica) -> dict[str, Cause]:
        causes = (self.reported(replica, entry) for entry in reversed(replica.queue))
        return {cause.kind: cause for cause in causes if cause and cause.kind in _STOPS}

    def _stop_of(self, replica: Replica, entry: DecodedEntry) -> Cause | None:
        return next((cause for kind, cause in self._stops[replica].items() if entry.type in _STOPS[kind]), None)

    def _is_late(self, entry: DecodedEntry) -> bool:
        return is_late(self.table, entry, self.stuck_after)

    def _behind(self, replica: Replica, other: DecodedEntry) -> Cause:
        return self.cause(replica, other).through(f"waits for {label(other)}")

    def _dependencies(self, replica: Replica, decoded: DecodedEntry, entry: LogEntry) -> Iterator[Cause | None]:
        """Yield what the znodes show to be in the entry's way, in the order in which the replica meets it."""
        if blocker := self.queues[replica].blocker(decoded):
            yield self._unless_dropped(replica, decoded, entry, self._behind(replica, blocker))
        if cause := self._alters.wait(replica, entry):
            yield self._unless_dropped(replica, decoded, entry, cause)
        yield self._unless_dropped(replica, decoded, entry, self._missing_parts(replica, decoded, entry))

    def _unless_dropped(
        self, replica: Replica, decoded: DecodedEntry, entry: LogEntry, cause: Cause | None
    ) -> Cause | None:
        if cause and cause.kind in (*DATA_IS_MISSING, "part-dropped"):
            return self._sources.unless_dropped(replica, decoded, entry, cause)
        return cause

    def _missing_parts(self, replica: Replica, decoded: DecodedEntry, entry: LogEntry) -> Cause | None:
        if entry.replace_range and self._is_late(decoded):  # it first tries the local source table
            causes = [self._sources.missing_part(replica, part.new) for part in entry.replace_range.parts]
            return worst(found) if (found := list(filter(None, causes))) else None
        if entry.new_part is None or replica.has(entry.new_part):
            return None
        if decoded.new_part in self.failed_quorums and not self._is_late(decoded):
            return Cause("obsolete", Verdict.WAITING, replica.name, "Its quorum failed, so it will be skipped.")
        if entry.type in MERGE_TYPES:
            return self._sources.missing_sources(replica, entry, entry.new_part)
        # ATTACH_PART first tries detached/, which znodes do not show.
        if entry.type is EntryType.GET_PART or (entry.type is EntryType.ATTACH_PART and self._is_late(decoded)):
            return self._sources.missing_part(replica, entry.new_part)
        return None

    def _has_free_pool(self, replica: Replica) -> bool:
        reports = (
            each for each in self.table.snapshot.servers if replica.server and each.name == replica.server.server
        )
        return any(report.rows.get("merges") == [] for report in reports)

    def _unexplained(self, replica: Replica, decoded: DecodedEntry, entry: LogEntry) -> Cause:
        is_overdue, row = self._is_late(decoded), replica.reported(decoded)
        is_idle = not self.queues[replica].queue.future_parts
        if entry.type in INSERT_TYPES and (stopped := self._stop_of(replica, decoded)):
            return stopped
        if row and entry.type in MERGE_TYPES and is_postponed_silently(row):
            root = (
                f"{replica.name} keeps postponing it and gives no reason, as after SYSTEM STOP MERGES. Otherwise it "
                "lacks free disk space or pool slots."
            )
            is_stuck = self.is_overdue(decoded.time) if self._has_free_pool(replica) else is_overdue and is_idle
            return Cause("merges-stopped", stuck_if(is_stuck), replica.name, root)
        if row is not None:
            kind, state = ("postponed", "finished") if row["num_tries"] else ("not-started", "started")
            root = (
                f"{replica.name} has not {state} it in {duration(self.table.age(decoded.time))} and gives no reason."
            )
            if not row["num_tries"] and self._has_free_pool(replica):  # then a merge needs no more patience
                is_overdue = self.is_overdue(decoded.time)
            return Cause(kind, stuck_if(is_overdue and is_idle), replica.name, root)
        verdict = Verdict.UNKNOWN if is_overdue or self.table.snapshot.is_time_estimated else Verdict.WAITING
        if replica.server:
            root = f"The server of {replica.name} does not list it: it has just finished, or the queue is not loaded."
            return Cause("not-loaded", verdict, replica.name, root)
        root = "Nothing in the znodes blocks it"
        if (
            entry.type in INSERT_TYPES
            and entry.new_part
            and (holders := self._sources.active_holders(entry.new_part))
        ):
            root += f": part {entry.new_part} is available on {listed(holders)}"
        root += ". It may be running, failing, throttled or stopped."
        return Cause("no-visible-cause", verdict, replica.name, root)


def _overrules(derived: Cause, reported: Cause | None) -> bool:
    """Return whether a cause in the znodes explains the wait better than the server's report does."""
    if reported is None:
        return True
    is_symptom = reported.kind in ("postponed", HEALING) or lacks_source(reported)
    return is_symptom or derived.kind in DATA_IS_MISSING


def _fails_by_mutation(entry: DecodedEntry, reported: Cause) -> bool:
    is_merge = entry.type == EntryType.MERGE_PARTS and reported.kind == "entry-failing"
    return reported.kind == "mutation-failing" or (is_merge and bool(converted_column(reported.server_text)))


def _generation(decoded: DecodedEntry) -> tuple[int, int]:
    part = decoded.entry.new_part if decoded.entry else None
    return (part.level, part.mutation) if part else (0, 0)
