"""Checks invariants at every transaction, message and response.

The first violation is stored instead of raised, so that it does not interrupt the coordinator mid-request.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Protocol

from clickhouse_sim.simulation.model.places import TableTransaction
from clickhouse_sim.simulation.model.standard_table import FOLDER
from clickhouse_sim.simulation.properties.acknowledged_quorum import AcknowledgedQuorum
from clickhouse_sim.simulation.properties.block_numbers_are_new import BlockNumbersAreNew
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.clone_clears_queue import CloneClearsQueue
from clickhouse_sim.simulation.properties.commit_is_atomic import CommitIsAtomic
from clickhouse_sim.simulation.properties.defects import KEPT_ID, ORPHANED_STATUS, Defects, PartitionDefects
from clickhouse_sim.simulation.properties.done_before_removed import DoneBeforeRemoved
from clickhouse_sim.simulation.properties.duplicates_have_originals import DuplicatesHaveOriginals
from clickhouse_sim.simulation.properties.failed_is_not_active import FailedIsNotActive
from clickhouse_sim.simulation.properties.known_blocks_take_no_number import KnownBlocksTakeNoNumber
from clickhouse_sim.simulation.properties.legal_log import LegalLog
from clickhouse_sim.simulation.properties.locks_are_ephemeral import LocksAreEphemeral
from clickhouse_sim.simulation.properties.log_is_copied_once import LogIsCopiedOnce
from clickhouse_sim.simulation.properties.log_is_kept import LogIsKept
from clickhouse_sim.simulation.properties.merges_pass_no_lock import MergesPassNoLock
from clickhouse_sim.simulation.properties.no_redundant_requests import NoRedundantRequests
from clickhouse_sim.simulation.properties.part_holders import PartHolders
from clickhouse_sim.simulation.properties.quorum_has_holders import QuorumHasHolders
from clickhouse_sim.simulation.properties.registered_is_expected import RegisteredIsExpected
from clickhouse_sim.simulation.properties.registered_keeps_its_files import RegisteredKeepsItsFiles
from clickhouse_sim.simulation.properties.requests_fit import check_request_fits
from coordinator.api import Delete, MultiFailed, Session
from coordinator.clients.local_service import Exchange
from coordinator.core.processor import Transaction
from replica.api.commands import BlockOutcome, InsertOptions
from replica.protocol.znodes import TableZnodes
from replica.server.service.server import Server


class Follower(Protocol):
    """One property; `follow` raises PropertyBroken."""

    def follow(self, transaction: TableTransaction) -> None: ...


class StepInvariants:
    """All of them for one table `t`; `broken` is the first violation, which calls `on_broken`.

    `is_safe(replica, path)` says whether an intact, durable part is there; True if it is down. `disks_are_lost`: a
    replica may find parts gone that it had registered.
    """

    def __init__(
        self,
        table: TableZnodes,
        is_safe: Callable[[str, str], bool],
        disks_are_lost: bool = False,
        folder: str = FOLDER,
    ) -> None:
        self._folder = folder
        self.broken: PropertyBroken | None = None
        self.on_broken: Callable[[], object] = bool
        self.defects = Defects()
        self._table = table
        self._is_safe = is_safe
        self._disks_are_lost = disks_are_lost
        self.begin()

    def begin(self) -> None:
        """Follow a table that does not exist yet, from here on."""
        table = self._table
        self._known_blocks = KnownBlocksTakeNoNumber(table)
        self._duplicates = DuplicatesHaveOriginals()
        self._holders = holders = PartHolders()
        self._quorums = AcknowledgedQuorum(
            holders, lambda name, part: self._is_safe(name, f"{self._folder}/{part}"), self._disks_are_lost
        )
        self.partition_defects = partitions = PartitionDefects(self.defects.met)
        self._files = RegisteredKeepsItsFiles(self._folder, self._is_safe, lambda: partitions.late_copies)
        self._failed = FailedIsNotActive()
        self._asked = NoRedundantRequests(table)
        self._followers: Sequence[Follower] = (
            self.defects,
            partitions,
            LocksAreEphemeral(),
            CommitIsAtomic(table),
            LegalLog(),
            LogIsCopiedOnce(),
            LogIsKept(),
            CloneClearsQueue(),
            MergesPassNoLock(),
            RegisteredIsExpected(),
            DoneBeforeRemoved(),
            BlockNumbersAreNew(),
            self._known_blocks,
            self._duplicates,
            holders,
            QuorumHasHolders(holders),
            self._quorums,
            self._failed,
            self._files,
        )

    def pause(self) -> None:
        """Suspend transaction checks until `begin`."""
        self._followers = ()

    def follow(self, transaction: Transaction) -> None:
        """Fits `LocalService.on_transaction`."""
        seen = TableTransaction.of(self._table, transaction)
        if not seen.changes:
            self.partition_defects.follow_other_tables(transaction)
            return
        try:
            for follower in self._followers:
                follower.follow(seen)
        except PropertyBroken as broken:
            self._keep(broken)

    def hear(self, exchange: Exchange) -> None:
        """Fits `World.listen`."""
        try:
            self._known_blocks.hear(exchange)
            self._asked.hear(exchange)
            check_request_fits(exchange)
        except PropertyBroken as broken:
            self._keep(broken)

    def answered(self, options: InsertOptions, outcome: BlockOutcome) -> None:
        """Record a replica's outcome for a block."""
        outcome = replace(outcome, parts=tuple(self.defects.parts_to_check(options, outcome)))
        try:
            self._duplicates.answered(outcome)
            self._quorums.answered(options, outcome)
        except PropertyBroken as broken:
            self._keep(broken)

    def moved(self, replica: str, source: str, target: str) -> None:
        """A path on a replica's disk has another name now, "" for none any more."""
        try:
            self._files.moved(replica, source, target)
        except PropertyBroken as broken:
            self._keep(broken)

    def look(self, name: str, server: Server) -> None:
        """Check the current state of a replica in memory. Raises PropertyBroken."""
        self._failed.check(name, server)

    async def repair_defects(self, session: Session) -> None:
        """Delete the znodes that defects have left and that block inserts, as an operator must on ClickHouse."""
        left = [(KEPT_ID, "/".join((self._table.root, *where))) for where in self.defects.kept_ids]
        if self.defects.has_orphaned_status(self._holders):
            left.append((ORPHANED_STATUS, self._table.quorum_status))
        if left:
            with suppress(MultiFailed):  # one is gone already; the next call deletes the others
                await session.multi([Delete(path) for _, path in left])
                self.defects.met.update(defect for defect, _ in left)

    def _keep(self, broken: PropertyBroken) -> None:
        if self.broken is None:
            self.broken = broken
            self.on_broken()
