"""Splitting an unbounded amount of work into multis that fit the coordinator's request size limit."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TypeVar

from coordinator.api import Delete, Operation
from replica.replication.keeper.session import ServerSession

T = TypeVar("T")

MAX_MULTI_OPS = 100


def batches(
    session: ServerSession,
    items: Iterable[T],
    operations_of: Callable[[T], Sequence[Operation]],
    reserved: Sequence[Operation] = (),
    max_items: int | None = MAX_MULTI_OPS,
) -> Iterator[list[T]]:
    """Yield the items in order, in groups whose operations fit in one checked multi together with `reserved`.

    An item that is too large by itself forms its own group, and sending it raises RequestTooLarge.
    """
    room = session.spare_bytes(reserved)
    batch: list[T] = []
    used = 0
    for item in items:
        size = sum(map(session.encoded_size, operations_of(item)))
        if batch and (used + size > room or len(batch) == max_items):
            yield batch
            batch, used = [], 0
        batch.append(item)
        used += size
    if batch:
        yield batch


def delete_batches(
    session: ServerSession, paths: Iterable[str], reserved: Sequence[Operation] = (), max_items: int = MAX_MULTI_OPS
) -> Iterator[list[str]]:
    """Yield groups of paths that can each be deleted in one checked multi together with `reserved`."""
    return batches(session, paths, lambda path: [Delete(path)], reserved, max_items)


def can_delete_with(session: ServerSession, paths: Iterable[str], operations: Sequence[Operation]) -> bool:
    """Return whether one checked multi can hold the operations and the deletion of all paths."""
    return session.spare_bytes([*operations, *map(Delete, paths)]) >= 0


async def commit_deletes_first(
    session: ServerSession, paths: Sequence[str], operations: Sequence[Operation], guards: Sequence[Operation] = ()
) -> list[Operation]:
    """Return the deletes to send with `operations`; if they would not fit, commit them now and return none.

    Use it only where a crash between the deletes and `operations` is harmless. Every batch starts with `guards`.
    Raises MultiFailed.
    """
    if can_delete_with(session, paths, operations):
        return [*map(Delete, paths)]
    for batch in delete_batches(session, paths, guards):
        await session.multi_checked([*guards, *map(Delete, batch)])
    return []
