"""The quorum of one insert: how many replicas must have its parts before it has succeeded.

Nothing is written unless enough replicas are active. The commit then makes, together with the part, a znode that
names the part and its holders; the others add themselves as they fetch it, and the one that completes the quorum
removes it. ClickHouse: ReplicatedMergeTreeSink.cpp, `checkQuorumPrecondition`, `waitForQuorum`.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from coordinator.api import (
    Check,
    CoordinationError,
    Create,
    NoNode,
    Operation,
    SessionLost,
    Watch,
    WatchOutcome,
)
from replica.api.commands import InsertOptions
from replica.api.errors import (
    ClickHouseError,
    TableIsReadOnly,
    TooFewLiveReplicas,
    UnknownStatusOfInsert,
    UnsatisfiedQuorumForPreviousWrite,
    error_class,
)
from replica.api.fault_points import Point
from replica.protocol.part_name import PartName
from replica.protocol.znodes import TableZnodes
from replica.replication.keeper.session import ServerSession
from replica.replication.quorum.size import quorum_size
from replica.replication.quorum.status import QuorumStatus
from replica.replication.state.replicated import TableState

_LOOK_AROUND_SECONDS = 1.0
"""How often a wait looks whether the table still takes inserts under the same session, and who is active."""
_PATIENCE_WITH_DEAD_SECONDS = 10.0
"""How long to wait while too few replicas are active; long enough for a restart."""

DROPPED = b"dropped"
"""The value in `quorum/failed_parts` of a dropped part. ClickHouse leaves its status, so waiting inserts time out."""


@dataclass(frozen=True, slots=True)
class QuorumTerms:
    """What the commits of one block rely on: the replica stays active from the moment when they were read.

    `is_active` can come back with the version that it had, but `host` is rewritten together with it.
    """

    session: ServerSession
    required: int
    is_active_version: int
    host_version: int


@dataclass(slots=True)
class _Patience:
    """The remaining time of a wait, and how long too few replicas have been active."""

    left: float
    hopeless: float = 0.0


class InsertQuorum:
    """What the settings of an insert ask for, in one table. Of it every attempt needs the terms first."""

    def __init__(self, state: TableState, size: int | None, *, parallel: bool, timeout_seconds: float) -> None:
        """`size` None: a majority of the registered replicas."""
        self._state = state
        self._table = state.znodes.table
        self._size = size
        self._parallel = parallel
        self._timeout_seconds = timeout_seconds
        self._terms: QuorumTerms | None = None

    async def begin(self) -> None:
        """Refuse what cannot succeed before anything is written; without a session the attempts find out.

        Raises as `terms`, but not for want of a session.
        """
        with contextlib.suppress(TableIsReadOnly, SessionLost):
            await self.terms(self._state.writable_session())

    async def terms(self, session: ServerSession) -> QuorumTerms:
        """Return the terms, which are read once for a block. A commit in a later session is therefore refused.

        Raises TooFewLiveReplicas, UnsatisfiedQuorumForPreviousWrite while another part waits for its sequential
        quorum, TableIsReadOnly when this replica itself is not active, and SessionLost.
        """
        if self._terms is None:
            self._terms = await self._look(session)
        return self._terms

    async def _look(self, session: ServerSession) -> QuorumTerms:
        znodes = self._state.znodes
        await session.sync(self._table.root)  # a stale replica list would give too small a majority
        names = await session.children(self._table.replicas)
        required = self._required(names)
        dead = await self._not_active(session, [name for name in names if name != znodes.name])
        if len(names) - len(dead) < required:
            raise TooFewLiveReplicas(
                f"Number of alive replicas ({len(names) - len(dead)}) is less than requested quorum "
                f"({required}/{len(names)}). {_not_active(dead)}This attempt wrote nothing"
            )
        if not self._parallel:
            await self._refuse_second(session)
        own, host = await session.exists(znodes.is_active), await session.exists(znodes.host)
        if own is None or host is None:
            raise TableIsReadOnly(f"Replica {znodes.name} of {self._state.full_name} is not active at this moment")
        return QuorumTerms(session, required, own.version, host.version)

    async def _not_active(self, session: ServerSession, names: Sequence[str]) -> list[str]:
        active = await session.get_many([self._table.replica(name).is_active for name in names])
        return [name for name, found in zip(names, active, strict=True) if found is None]

    def _required(self, registered: Sequence[str]) -> int:
        if self._state.znodes.name not in registered:
            raise TooFewLiveReplicas(
                f"Replica {self._state.znodes.name} is not among the registered replicas "
                f"({', '.join(registered) or 'there are none'}), so the quorum of {self._state.full_name} cannot be "
                "determined. See SYSTEM RESTORE REPLICA. This attempt wrote nothing"
            )
        return len(registered) // 2 + 1 if self._size is None else self._size

    async def _refuse_second(self, session: ServerSession) -> None:
        try:
            value, _ = await session.get(self._table.quorum_status)
        except NoNode:
            return
        raise self.unsatisfied(value)

    @staticmethod
    def unsatisfied(status: bytes) -> UnsatisfiedQuorumForPreviousWrite:
        """The refusal while another part has this status."""
        return UnsatisfiedQuorumForPreviousWrite(
            f"Quorum for previous write has not been satisfied yet: part {QuorumStatus.parse(status).part} is still "
            f"waiting. This attempt wrote nothing; insert again later. Status: {status.decode()}"
        )

    async def refused_by_previous(self, session: ServerSession) -> UnsatisfiedQuorumForPreviousWrite:
        """The refusal of a commit that found the status of another part in its place."""
        try:
            value, _ = await session.get(self._table.quorum_status)
        except NoNode:
            return UnsatisfiedQuorumForPreviousWrite(
                "Quorum for previous write was pending and has since been satisfied. This attempt wrote nothing: "
                "insert again"
            )
        return self.unsatisfied(value)

    # --- the commit ----------------------------------------------------------------------------------------------

    def operations(self, terms: QuorumTerms, part: PartName) -> list[Operation]:
        """What goes into the multi that commits the part; the first is the status of its quorum.

        If this replica alone is a majority, no fetch completes the quorum: the insert times out, as in ClickHouse.
        """
        znodes = self._state.znodes
        status = QuorumStatus(part, terms.required, frozenset([znodes.name]))
        return [
            Create(self._path(part), status.to_text().encode()),
            Check(znodes.is_active, terms.is_active_version),
            Check(znodes.host, terms.host_version),
        ]

    def _path(self, part: PartName) -> str:
        return status_path(self._table, part, parallel=self._parallel)

    # --- the wait ------------------------------------------------------------------------------------------------

    async def wait(
        self, terms: QuorumTerms, part: PartName, check: Callable[[], None], *, repeated: bool = False
    ) -> None:
        """Until the part, of this insert or of the one that it repeats, has its quorum.

        As in ClickHouse, the insert waits only for a status of the kind that it would have written. So a `repeated`
        part that was written with the other kind of quorum, or with none, passes at once. It also passes if
        its quorum fails because no replica has it.
        Raises UnknownStatusOfInsert after `insert_quorum_timeout` without a change, when too many replicas have died
        for it, when the session ends, and when the quorum has failed: then the rows are in no replica that counts.
        `check` is called every second, and may raise.
        """
        try:
            await self._wait_for_status(terms, part, check, repeated=repeated)
            (failure,) = await terms.session.get_many([failed_path(self._table, part)])
            if failure is not None and (not repeated or failure[0] == DROPPED):
                raise self._unknown(f"part {part} has failed its quorum")
            await self._check_still_active(terms)
        except SessionLost as problem:
            raise self._unknown("the session was lost while waiting for quorum") from problem
        except CoordinationError as problem:
            raise self._unknown(f"the table's znodes are being removed: {problem}") from problem

    async def _wait_for_status(
        self, terms: QuorumTerms, part: PartName, check: Callable[[], None], *, repeated: bool
    ) -> None:
        while True:
            watch = Watch()
            try:
                value, _ = await terms.session.get(self._path(part), watch)
            except NoNode:
                return
            status = QuorumStatus.parse(value)
            if status.part != part:
                return
            if repeated:
                await self._state.reach(Point.BEFORE_ORIGINAL_QUORUM)
            if not await self._changes(watch, terms, status, check):
                raise self._unknown(
                    f"Timeout while waiting for quorum: only {', '.join(sorted(status.replicas))} of "
                    f"{status.required} replicas have part {part} after {self._timeout_seconds:g} s"
                )

    async def _changes(
        self, watch: Watch, terms: QuorumTerms, status: QuorumStatus, check: Callable[[], None]
    ) -> bool:
        """Wait for the change of a status; False after the timeout."""
        patience = _Patience(self._timeout_seconds)
        while patience.left > 0:
            try:
                async with asyncio.timeout(min(patience.left, _LOOK_AROUND_SECONDS)):
                    outcome = await watch.wait()
            except TimeoutError:
                check()
                await self._look_around(terms, patience, status)
                continue
            if outcome is WatchOutcome.LOST:
                raise SessionLost("the session was lost while waiting for quorum")
            return True
        return False

    async def _look_around(self, terms: QuorumTerms, patience: _Patience, status: QuorumStatus) -> None:
        """After each pause of a wait: the table may go meanwhile, and those that are to fetch the part may die."""
        required, having = status.required, status.replicas
        patience.left -= _LOOK_AROUND_SECONDS
        try:
            self._state.requests.check()
        except ClickHouseError as refusal:
            raise self._unknown(str(refusal)) from refusal
        names = await terms.session.children(self._table.replicas)
        dead = await self._not_active(terms.session, [name for name in names if name not in having])
        patience.hopeless = patience.hopeless + _LOOK_AROUND_SECONDS if len(names) - len(dead) < required else 0
        if patience.hopeless >= _PATIENCE_WITH_DEAD_SECONDS:
            raise self._unknown(
                f"only {', '.join(sorted(having))} of {required} replicas have the part, "
                "and too few others are left. "
                f"{_not_active(dead).rstrip()}"
            )

    async def _check_still_active(self, terms: QuorumTerms) -> None:
        """Another life of this replica may have begun meanwhile, and put the part away."""
        znodes, session = self._state.znodes, terms.session
        found = [await session.exists(znodes.is_active), await session.exists(znodes.host)]
        versions = [None if stat is None else stat.version for stat in found]
        if versions != [terms.is_active_version, terms.host_version]:
            raise self._unknown("this replica became inactive during the wait")

    @staticmethod
    def _unknown(reason: str) -> UnknownStatusOfInsert:
        return UnknownStatusOfInsert(
            "Unknown quorum status. The data was inserted in the local replica but we could not verify quorum. "
            f"Insert the same block again. Reason: {reason}"
        )


def asked_quorum(state: TableState, options: InsertOptions, *, is_async: bool = False) -> InsertQuorum | None:
    """The quorum that an insert asks for; None for none. Raises BadArguments and UNSUPPORTED_PARAMETER."""
    size = quorum_size(options.insert_quorum)
    if size in (0, 1):
        return None
    if is_async and not options.insert_quorum_parallel:
        raise error_class(2, "UNSUPPORTED_PARAMETER")(
            "asynchronous inserts cannot use a sequential quorum: set insert_quorum_parallel = 1 or insert_quorum = 0"
        )
    return InsertQuorum(
        state, size, parallel=options.insert_quorum_parallel, timeout_seconds=options.insert_quorum_timeout / 1000
    )


def status_path(table: TableZnodes, part: PartName, *, parallel: bool) -> str:
    """Where the status of a part's quorum is."""
    return f"{table.quorum_parallel}/{part}" if parallel else table.quorum_status


async def is_failed(session: ServerSession, table: TableZnodes, part: PartName) -> bool:
    """Whether it was decided that the part will not get its quorum."""
    return await session.exists(failed_path(table, part)) is not None


def failed_path(table: TableZnodes, part: PartName) -> str:
    return f"{table.quorum_failed_parts}/{part}"


def _not_active(names: Sequence[str]) -> str:
    if not names:
        return "No other replicas are registered. "
    return f"Not active: {', '.join(names)}. If they will not return, see SYSTEM DROP REPLICA. "
