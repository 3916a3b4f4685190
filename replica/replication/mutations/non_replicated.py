"""The mutations of a non-replicated table: one file `mutation_<block number>.txt` each, beside the parts.

ClickHouse: StorageMergeTree.cpp, `startMutation`, `loadMutations`, `killMutation` and `clearOldMutations`.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from replica.api.errors import ClickHouseError
from replica.protocol.mutation_entry import ALL_PARTITIONS, MutationEntry
from replica.protocol.part_name import PartName
from replica.replication.state.mutations import Mutation
from replica.replication.state.non_replicated import PlainState
from replica.storage.parts.file_names import table_folder
from replica.storage.runtime.cancellation import to_the_end
from replica.storage.runtime.environment import Disk

_SHORTEST_MS = 100
_FILE = re.compile(r"mutation_(0|[1-9][0-9]{0,17})\.txt")


async def load_local_mutations(state: PlainState) -> None:
    """Call after the parts are loaded. Raises CannotParseText and OSError."""
    disk, folder = state.environment.disk, _folder(state)
    names = {int(match[1]): name for name in await disk.list(folder) if (match := _FILE.fullmatch(name))}
    for number, name in sorted(names.items()):
        path = f"{folder}/{name}"
        mutation = Mutation(name, MutationEntry.from_file(path, await disk.read(path), number))
        if mutation.entry.alter_version > state.definition.metadata_version:  # a crash interrupted its ALTER
            await disk.remove(path)
            await disk.fsync_folder(folder)
            continue
        mutation.is_done = not state.has_parts_to_do(mutation)
        state.mutations.add(mutation)
        state.skip_block_numbers(number)


async def remove_mutation_files(disk: Disk, folder: str) -> None:
    """Remove those of a table that is not loaded. The caller syncs the folder."""
    for name in await disk.list(folder):
        if _FILE.fullmatch(name):
            await disk.remove(f"{folder}/{name}")


async def create_local_mutation(
    state: PlainState, commands: str, alter_version: int = -1, commit: Callable[[], Awaitable[None]] | None = None
) -> str:
    """Record a mutation durably and return its id. Takes the lock `committing`. Raises OSError.

    The mutation of an ALTER is valid only once `commit` has stored the definition with that version.
    """
    return await to_the_end(_create(state, commands, alter_version, commit))


async def _create(
    state: PlainState, commands: str, alter_version: int, commit: Callable[[], Awaitable[None]] | None
) -> str:
    disk, folder = state.environment.disk, _folder(state)
    async with state.committing:  # every lower block number is an active part by now, or a gap
        number = state.next_block_number()
        name = f"mutation_{number}.txt"
        entry = MutationEntry(int(state.now()), commands, {ALL_PARTITIONS: number}, alter_version=alter_version)
        temporary = f"{folder}/tmp_mutation.txt"
        await disk.write(temporary, entry.to_file())
        await disk.fsync(temporary)
        await disk.rename(temporary, f"{folder}/{name}")
        if commit is not None:
            try:
                await disk.fsync_folder(folder)
                await commit()
            except OSError:
                await disk.remove(f"{folder}/{name}")
                raise
        try:
            await disk.fsync_folder(folder)
        finally:  # the file is there, so the next start would run it
            state.mutations.add(Mutation(name, entry))
            state.parts_changed.set()
    return name


def finish_local_mutations(state: PlainState) -> None:
    """Mark the mutations that no active part needs."""
    for mutation in state.mutations.unfinished():
        if not state.has_parts_to_do(mutation):
            state.mutations.finish(mutation, state.now())


async def remove_local_mutation(state: PlainState, mutation_id: str) -> bool:
    """Return whether it was known. Raises OSError."""
    return await to_the_end(_remove(state, mutation_id))


async def _remove(state: PlainState, mutation_id: str) -> bool:
    disk, folder = state.environment.disk, _folder(state)
    async with state.committing:
        if (mutation := state.mutations.get(mutation_id)) is None:
            return False
        await disk.remove(f"{folder}/{mutation.id}")
        state.mutations.remove(mutation)
        state.parts_changed.set()
        await disk.fsync_folder(folder)
    return True


async def remove_old_local_mutations(state: PlainState) -> None:
    """Keep the last `finished_mutations_to_keep`, and those that an outdated part would need after a crash."""
    keep = state.structure.settings.finished_mutations_to_keep
    for mutation in [each for each in state.mutations if each.is_done][:-keep]:
        if not any(mutation.is_pending_for(part.name) for part in state.store.parts()):
            await remove_local_mutation(state, mutation.id)


class MutationBackoff:
    """Delays the next attempt on a part by 2^failures ms, until the mutations to apply to it change."""

    def __init__(self, state: PlainState) -> None:
        self._state = state
        self._failed: dict[tuple[PartName, tuple[Mutation, ...]], tuple[int, float]] = {}

    def is_over(self, source: PartName, result: PartName) -> bool:
        return self._failed.get(self._key(source, result), (0, 0))[1] <= asyncio.get_running_loop().time()

    @contextmanager
    def attempt(self, source: PartName, result: PartName) -> Iterator[None]:
        key = self._key(source, result)
        count = self._failed.pop(key, (0, 0))[0] + 1
        try:
            yield
        except (ClickHouseError, OSError):
            cap = self._state.structure.settings.max_postpone_time_for_failed_mutations_ms
            self._failed = {each: value for each, value in self._failed.items() if self._state.store.get(each[0])}
            self._failed[key] = (
                count,
                asyncio.get_running_loop().time() + max(_SHORTEST_MS, min(2**count, cap)) / 1000,
            )
            raise

    def _key(self, source: PartName, result: PartName) -> tuple[PartName, tuple[Mutation, ...]]:
        return source, tuple(self._state.mutations.between(source, result))


def _folder(state: PlainState) -> str:
    return table_folder(state.database, state.name)
