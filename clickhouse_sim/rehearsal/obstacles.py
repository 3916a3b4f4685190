"""SYSTEM STOP and failing work, taken from the servers' rows and imposed on the simulated replicas."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from clickhouse_sim.inspector.diagnosis.causes import Cause, Verdict
from clickhouse_sim.inspector.diagnosis.facts.server_reasons import own_failure
from clickhouse_sim.inspector.diagnosis.remedies.stops import STOP_KINDS, startable_actions
from clickhouse_sim.inspector.diagnosis.waits.mutation_errors import suspects
from clickhouse_sim.inspector.diagnosis.waits.waits import Waits
from clickhouse_sim.inspector.model.table import Replica
from clickhouse_sim.inspector.sources.snapshot import Row, name_of
from clickhouse_sim.rehearsal.blocks import Blocks, rows_in
from replica.api.commands import Action
from replica.protocol.log_entry import EntryType
from replica.storage.parts.file_names import FETCH_PREFIX, MERGE_PREFIX, MUTATION_PREFIX
from replica.storage.runtime.environment import Disk, Links

_STOPS = {
    "fetches-stopped": Action.FETCHES,
    "merges-stopped": Action.MERGES,
    "ttl-merges-stopped": Action.TTL_MERGES,
}
ON_DISK = ("part-already-on-disk", "part-unregistered")
"""The kinds of entries that fail because of a part on the disk, which the model can have too."""
_NO_HOLDER = ("part-on-inactive-replica", "part-lost")
_WORK = {
    EntryType.GET_PART: FETCH_PREFIX,
    EntryType.ATTACH_PART: FETCH_PREFIX,
    EntryType.MERGE_PARTS: MERGE_PREFIX,
    EntryType.MUTATE_PART: MUTATION_PREFIX,
}
# These hit all such work on a replica, whatever the part.
_ENVIRONMENTAL = {"disk-full": (FETCH_PREFIX, MERGE_PREFIX, MUTATION_PREFIX), "source-unreachable": (FETCH_PREFIX,)}


@dataclass(frozen=True, slots=True)
class Failure:
    """Work that fails on a replica. `work` has the prefixes of the temporary directories that it writes.

    `rows` are those of the failing part, or None for all parts. `mutations` are those that may cause it.
    """

    replica: str
    kind: str
    work: tuple[str, ...]
    rows: frozenset[int] | None
    mutations: tuple[str, ...] = ()

    def may_end_with_restart_of(self, replica: str) -> bool:
        """The cause of a failed fetch can be on either end. A disk stays full."""
        return self.kind == "source-unreachable" or (self.replica == replica and self.kind != "disk-full")


def stops_of(waits: Waits) -> set[tuple[str, Action]]:
    """Return each replica with an action that is stopped on it."""
    stops = set()
    for replica in waits.table.replicas:
        for each in replica.queue:
            kind = cause.kind if (cause := waits.reported(replica, each)) else ""
            if kind in _STOPS:
                stops.add((replica.name, _STOPS[kind]))
            elif kind == "sends-stopped" and each.entry and each.entry.new_part:
                holders = waits.table.holders(each.entry.new_part)
                stops.update((holder.name, Action.REPLICATED_SENDS) for holder in holders if holder.is_active)
    return stops


def hidden_stops(waits: Waits) -> list[tuple[str, Action]]:
    """Return the actions that may be stopped as well. If one stop is a cause, that is any action on any replica."""
    causes = (
        cause
        for replica, queue in waits.queues.items()
        for entry in queue.entries.values()
        for cause in waits.cause(replica, entry).separated
    )
    if not any(cause.kind in STOP_KINDS and cause.verdict is not Verdict.WAITING for cause in causes):
        return []
    reported = stops_of(waits)
    return [stop for stop in startable_actions(waits.table) if stop not in reported]


def failures_of(waits: Waits, blocks: Blocks) -> dict[Failure, str]:
    """Return the work that keeps failing or makes no progress, each with the server's exception."""
    return dict(found for replica in waits.table.replicas for found in _failures(waits, replica, blocks))


def _failures(waits: Waits, replica: Replica, blocks: Blocks) -> Iterator[tuple[Failure, str]]:
    """Yield the failure of each entry in the replica's queue that has one, with its exception."""
    for decoded in replica.queue:
        row, entry = replica.reported(decoded), decoded.entry
        if not (row and entry and entry.new_part and entry.type in _WORK):
            continue
        reported, cause = waits.reported(replica, decoded), waits.cause(replica, decoded)
        exception = _exception_to_impose(row, reported, cause)
        if not exception:
            continue
        if reported and reported.kind in _ENVIRONMENTAL:
            yield Failure(replica.name, reported.kind, _ENVIRONMENTAL[reported.kind], None), exception
            continue
        rows = frozenset(blocks.rows(entry.new_part))
        suspected = suspects(waits.table, entry, exception) if entry.source_parts else []
        mutations = tuple(mutation.id for mutation in suspected)
        yield Failure(replica.name, _own_kind(reported, cause), (_WORK[entry.type],), rows, mutations), exception


def _exception_to_impose(row: Row, reported: Cause | None, cause: Cause) -> str:
    """Return the error with which an entry must fail in the model; "" if it needs none.

    `row` is its row in system.replication_queue, `reported` the cause in that row, and `cause` the root of its wait.
    """
    # The last attempt to reach a replica that has since gone offline has also failed.
    is_outdated = reported and reported.kind == "source-unreachable" and cause.kind in _NO_HOLDER
    if is_outdated or cause.kind in ON_DISK:
        return ""
    if exception := own_failure(row):
        return exception
    is_hanging = row["is_currently_executing"] and not cause.chain and cause.verdict is not Verdict.WAITING
    return "It makes no progress" if is_hanging else ""


def _own_kind(reported: Cause | None, cause: Cause) -> str:
    """Return the kind of the entry's own failure. A cause with a chain describes something that it waits for."""
    kind = reported.kind if reported and cause.chain else cause.kind
    return "entry-failing" if kind == "executing" else kind


class Failures:
    """The failures that are in force during one run.

    They are matched by rows and not by part names, so that DETACH and ATTACH do not evade them.
    """

    def __init__(self, failures: dict[Failure, str]) -> None:
        self.in_force = dict(failures)
        self._by_row: dict[tuple[str, str, int | None], list[Failure]] = {}
        for failure in failures:
            for key in ((failure.replica, work, row) for work in failure.work for row in failure.rows or [None]):
                self._by_row.setdefault(key, []).append(failure)

    def lift(self, condition: Callable[[Failure], bool]) -> list[Failure]:
        """End the failures that meet the condition, and return them."""
        lifted = list(filter(condition, self.in_force))
        for each in lifted:
            del self.in_force[each]
        return lifted

    def check(self, replica: str, folder: str, files: Sequence[tuple[str, bytes]]) -> None:
        """Raise the recorded exception as an OSError if this directory is the result of failing work."""
        work = name_of(folder).rstrip("0123456789")
        if not self.in_force or work not in _WORK.values():
            return
        rows = frozenset(rows_in(files))
        for failure in (each for row in (None, *rows) for each in self._by_row.get((replica, work, row), ())):
            # A merge of fewer sources may well succeed.
            if failure in self.in_force and (work != MERGE_PREFIX or rows.issuperset(failure.rows or ())):
                raise OSError(self.in_force[failure])


class FailingDisk:
    """A disk port that refuses the results of failing work."""

    def __init__(self, disk: Disk, replica: str, failures: Failures) -> None:
        self._disk = disk
        self._replica = replica
        self._failures = failures

    async def write_folder(
        self, path: str, files: Sequence[tuple[str, bytes]], fsync: bool, links: Links = ()
    ) -> None:
        self._failures.check(self._replica, path, files)
        await self._disk.write_folder(path, files, fsync, links)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._disk, name)
