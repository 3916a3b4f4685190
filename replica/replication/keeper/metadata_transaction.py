"""The commit point of a statement in a Replicated database (ClickHouse: DDLTask.h, `ZooKeeperMetadataTransaction`).

A statement commits after it is validated and before it changes the local catalog. One that writes to a table's log
commits in that same multi. Outside such a statement, the functions here add nothing.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass

from coordinator.api import MultiFailed, Operation, Result, SessionLost
from replica.api.commands import Definition
from replica.api.errors import Aborted, KeeperException
from replica.replication.keeper.session import ServerSession

Changes = Mapping[str, Definition | None]
"""The new definition under each table name that changes. None removes the name."""

_CURRENT: ContextVar[MetadataTransaction | None] = ContextVar("metadata_transaction", default=None)


@dataclass(slots=True)
class MetadataTransaction:
    """`operations` returns the database's part of the multi. `on_logged` is called after a commit in a table's log.

    `is_initial` is false on replicas that repeat the statement. While `is_sent`, the commit may have taken effect.
    `is_stored` returns whether the database has a table with that UUID, also in a later session.
    """

    session: ServerSession
    is_initial: bool
    operations: Callable[[Changes], Awaitable[list[Operation]]]
    on_logged: Callable[[], None]
    is_stored: Callable[[ServerSession, str], Awaitable[bool]]
    is_sent: bool = False
    is_committed: bool = False
    is_open: bool = True

    @contextmanager
    def current(self) -> Iterator[None]:
        token = _CURRENT.set(self)
        try:
            yield
        finally:
            self.is_open = False
            _CURRENT.reset(token)

    async def commit(self, changes: Changes, of_table: Sequence[Operation] = ()) -> list[Result]:
        """Return the results of the table's operations. After MultiFailed for one of them, it can be repeated."""
        operations = [*of_table, *await self.operations(changes)]
        if not self.is_open:
            raise Aborted("The statement was cancelled")
        self.session.check_size(operations)
        self.is_sent = True
        try:
            results = await self.session.multi_checked(operations)
        except MultiFailed as failure:
            self.is_sent = False
            if failure.index < len(of_table):
                raise
            raise KeeperException(f"The database's log did not accept the statement: {failure}. Try again") from None
        self.is_committed = True
        return results[: len(of_table)]


def current_transaction() -> MetadataTransaction | None:
    """Return the transaction of the running statement."""
    transaction = _CURRENT.get()
    return transaction if transaction and transaction.is_open else None


async def commit_metadata(changes: Changes) -> None:
    """Call right before these changes are stored locally. Raises CoordinationError and KeeperException."""
    if (transaction := _CURRENT.get()) and not transaction.is_committed:
        await transaction.commit(changes)


async def commit_with_table(
    session: ServerSession, operations: Sequence[Operation], changes: Changes | None = None
) -> list[Result]:
    """Send the multi with which a statement takes effect on a replicated table.

    As in ClickHouse, only that of a Replicated database is checked against a newer session. Any other can still be
    applied after SessionLost, until the coordinator expires the session.
    """
    if (transaction := _CURRENT.get()) is None or transaction.is_committed:
        return await session.multi(operations)
    if session is not transaction.session:
        raise SessionLost("the session ended during the statement")
    results = await transaction.commit(changes or {}, operations)
    transaction.on_logged()
    return results
