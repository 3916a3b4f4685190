"""The simulated `Disk` port of one replica process, backed by an image that survives restarts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from clickhouse_sim.simulation.world.disk_image import DiskImage
from clickhouse_sim.simulation.world.gate import Gate
from clickhouse_sim.simulation.world.trace import Trace, fingerprint
from replica.api.errors import BadArguments
from replica.storage.runtime.environment import Chance, Links

T = TypeVar("T")

_DURATIONS = tuple(step / 10_000 for step in range(1, 21))
_TOTAL_BYTES = 2**40


class SimulatedDisk:
    """Every operation takes a random time, up to 2 ms a step, and takes effect atomically at its end.

    An operation that has begun completes even if its caller is cancelled. An operation that a crash interrupts may
    have taken effect or not, and one with several steps may have completed some of them.
    """

    def __init__(
        self,
        owner: str,
        image: DiskImage,
        gate: Gate,
        chance: Chance,
        trace: Trace,
        moved: Callable[[str, str], None] = lambda source, target: None,
        appended: Callable[[str], None] = lambda path: None,
        durations: Sequence[float] = _DURATIONS,
    ) -> None:
        """`moved` is called for each renamed path, with "" for a deleted one, and `appended` for each file that
        grew."""
        self._owner = owner
        self._image = image
        self._gate = gate
        self._chance = chance
        self._trace = trace
        self._durations = durations
        self._moved = moved
        self._appended = appended
        # How far each operation under way may have come when a crash interrupts it, oldest first.
        self._under_way: dict[int, tuple[Callable[[], object], ...]] = {}
        self._begun = 0

    @property
    def operations_begun(self) -> int:
        """Return the number of operations that this process has begun."""
        return self._begun

    async def make_folder(self, path: str) -> None:
        await self._change(f"make_folder {path}", lambda: self._image.make_folder(path))

    async def write(self, path: str, data: bytes) -> None:
        await self._change(f"write {path} {fingerprint(data)}", lambda: self._image.write(path, data))

    async def write_folder(
        self, path: str, files: Sequence[tuple[str, bytes]], fsync: bool, links: Links = ()
    ) -> None:
        def write_some() -> None:
            # That some of it was synced already makes no difference: a loss of power draws what is left.
            written = self._chance.choose("files of a folder written", range(len(files) + 1))
            self._image.write_folder(path, files[:written], fsync=False)

        what = f"write_folder {path} {fingerprint(b''.join(content for _, content in files))}"
        count = len(files) + len(links)
        steps = 1 + count + (1 + count if fsync else 0)
        await self._perform(
            what, lambda: self._image.write_folder(path, files, fsync, links), write_some, steps=steps
        )

    async def append(self, path: str, data: bytes) -> None:
        def append_some() -> None:
            self._image.append(path, data[: self._chance.choose("bytes appended", range(len(data) + 1))])

        def append() -> None:
            self._image.append(path, data)
            self._appended(path)

        await self._perform(f"append {path} {fingerprint(data)}", append, append_some)

    async def rename(self, source: str, target: str, fsync: bool = False) -> None:
        def move(fsync: bool = False) -> None:
            self._image.rename(source, target, fsync)
            self._moved(source, target)

        if fsync:
            await self._perform(f"rename {source} {target} fsync", lambda: move(fsync), move, steps=2)
        else:
            await self._change(f"rename {source} {target}", move)

    async def link(self, source: str, target: str) -> None:
        await self._change(f"link {source} {target}", lambda: self._image.link(source, target))

    async def remove(self, path: str) -> None:
        def remove_some() -> None:
            entries = self._image.entries_below(path)
            self._image.remove_entries(entries[: self._chance.choose("disk entries removed", range(len(entries)))])

        def remove() -> None:
            self._image.remove(path)
            self._moved(path, "")

        await self._perform(f"remove {path}", remove, remove_some)

    async def fsync(self, path: str) -> None:
        await self._change(f"fsync {path}", lambda: self._image.fsync(path))

    async def fsync_folder(self, path: str) -> None:
        await self._change(f"fsync_folder {path}", lambda: self._image.fsync_folder(path))

    async def read(self, path: str) -> bytes:
        return await self._perform(f"read {path}", lambda: self._image.read(path))

    async def read_folder(self, path: str) -> dict[str, bytes]:
        return await self._perform(f"read_folder {path}", lambda: self._image.read_folder(path))

    async def list(self, path: str) -> list[str]:
        return await self._perform(f"list {path}", lambda: self._image.names(path))

    async def exists(self, path: str) -> bool:
        return await self._perform(f"exists {path}", lambda: self._image.exists(path))

    async def modified(self, folder: str) -> float:
        self._gate.check()
        return self._image.modified(folder)

    async def space(self) -> tuple[int, int]:
        return 0 if self._image.full else _TOTAL_BYTES, _TOTAL_BYTES

    def crash(self, *, lose_unsynced: bool) -> None:
        """Close the gate and settle the pending operations, as after a crash or, with `lose_unsynced`, a power
        loss."""
        self._gate.close()
        for ends in self._under_way.values():
            # An operation that would have failed has no effect either way.
            with suppress(OSError, BadArguments):
                self._chance.choose("disk operation interrupted", ends)()
        self._under_way.clear()
        if lose_unsynced:
            self._image.lose_power(self._chance)

    def close(self) -> None:
        """Complete the pending operations, then close the gate."""
        self._gate.close()
        for *_, apply in self._under_way.values():
            with suppress(OSError, BadArguments):
                apply()
        self._under_way.clear()

    async def _change(self, what: str, apply: Callable[[], None]) -> None:
        await self._perform(what, apply, _nothing)

    async def _perform(self, what: str, apply: Callable[[], T], *partly: Callable[[], None], steps: int = 1) -> T:
        self._gate.check()
        loop = asyncio.get_running_loop()
        done: asyncio.Future[T] = loop.create_future()
        self._begun += 1
        number = self._begun

        def finish() -> None:
            if self._under_way.pop(number, None) is None:
                return
            error: OSError | BadArguments | None = None
            try:
                result = apply()
            except (OSError, BadArguments) as problem:
                error = problem
            self._trace.note(
                self._owner, f"disk {what}" if error is None else f"disk {what} ! {type(error).__name__}"
            )
            if done.cancelled():
                return
            if error is None:
                done.set_result(result)
            else:
                done.set_exception(error)

        self._under_way[number] = (_nothing, *partly, apply)
        loop.call_later(self._chance.choose("disk duration", self._durations) * steps, finish)
        return await done


def _nothing() -> None:
    pass
