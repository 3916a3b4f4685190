"""The write-ahead log. A transaction is on disk before any client sees its effect.

One writer thread appends all pending records and syncs once (group commit). The same thread writes snapshots, one
chunk between two groups, and then deletes the older files. See `journal_files` for the directory layout.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from coordinator.core.processor import State, Transaction
from coordinator.primitives.durability import sync_directory
from coordinator.primitives.durability import sync_file as sync
from coordinator.service.journal_files import (
    FILE_MODE,
    LOG_HEADER,
    MARK_FILE,
    SNAPSHOT_HEADER,
    CommitMark,
    JournalInUse,
    files_of,
    owner_only,
    write_durably,
)
from coordinator.service.journal_recovery import Recovered, recover
from coordinator.service.log_records import encode_state, encode_transaction, record

_PARTIAL = ".partial"


_Record = tuple[int, bytes]  # zxid, encoded transaction


class Journal:
    """Appends transactions. `appended` counts the queued records and `durable` the synced ones."""

    def __init__(self, folder: Path, on_durable: Callable[[], None], on_failure: Callable[[OSError], None]) -> None:
        """Lock the directory. The callbacks run on the event loop. Raises JournalInUse."""
        folder.mkdir(parents=True, exist_ok=True)
        sync_directory(folder.parent)
        self.appended = 0
        self.durable = 0
        self._folder = folder
        self._on_durable = on_durable
        self._on_failure = on_failure
        self._lock = _exclusive_lock(folder)
        for path in (*folder.glob("log-*"), *folder.glob("snapshot-*")):  # older chsim let anyone read them
            with suppress(OSError):  # another user's file, or a file system without permissions
                path.chmod(FILE_MODE)
        self._staged: list[_Record | State] = []
        self._gathered: list[_Record | State] = []
        self._closing = False
        self._ended = asyncio.Event()
        self._change = threading.Condition()
        self._thread: threading.Thread | None = None

    def recover(self, replay: Callable[[Recovered], None] = lambda recovered: None) -> Recovered:
        """Read the directory, as `journal_recovery.recover` does."""
        return recover(self._folder, replay)

    def start(self, zxid: int) -> None:
        """Start the writer thread. `zxid` is the latest zxid so far."""
        logs = files_of(self._folder, "log") or [(zxid, _new_log(self._folder, zxid))]
        log_zxid, path = logs[-1]
        # An empty server derives its zxid from the clock, so that zxid may not be in the log.
        committed = zxid if path.stat().st_size > len(LOG_HEADER) else log_zxid
        mark = CommitMark(committed, -1 if files_of(self._folder, "snapshot") else logs[0][0])
        writer = _Writer(self, path, mark, asyncio.get_running_loop())
        self._thread = threading.Thread(target=writer.run, name="coordinator journal", daemon=True)
        self._thread.start()

    def append(self, transaction: Transaction) -> int:
        """Queue a transaction and return its size. It is durable when `durable` reaches the current `appended`."""
        data = record(encode_transaction(transaction))
        self.appended += 1
        self._stage((transaction.zxid, data))
        return len(data)

    def snapshot(self, state: State) -> None:
        """Queue a snapshot. `state` must reflect exactly the transactions appended so far."""
        self._stage(state)

    async def close(self) -> None:
        """Write the pending records and snapshot, stop the thread and unlock the directory."""
        self._hand_over()
        with self._change:
            self._closing = True
            self._change.notify()
        if self._thread is not None:
            await self._ended.wait()
            self._thread.join()
        os.close(self._lock)

    def _stage(self, item: _Record | State) -> None:
        """Collect the items of one iteration of the event loop, so that the writer thread is woken once."""
        if not self._staged:
            asyncio.get_running_loop().call_soon(self._hand_over)
        self._staged.append(item)

    def _hand_over(self) -> None:
        with self._change:
            self._gathered += self._staged
            self._change.notify()
        self._staged.clear()

    # --- called by the writer thread ----------------------------------------------------------------------------

    def take(self, *, wait: bool) -> list[_Record | State] | None:
        """Take the pending items. Return None if there are none and the journal is closing."""
        with self._change:
            while wait and not self._gathered and not self._closing:
                self._change.wait()
            if self._closing and not self._gathered:
                return None
            taken, self._gathered = self._gathered, []
            return taken

    def report_durable(self, count: int) -> None:
        """Record that `count` more records are durable. Runs on the event loop."""
        self.durable += count
        self._on_durable()

    def report_failure(self, error: OSError) -> None:
        """Report a fatal write error. Runs on the event loop."""
        self._on_failure(error)

    def report_end(self) -> None:
        """Report that the writer thread has finished. Runs on the event loop."""
        self._ended.set()


class _Writer:
    """The body of the writer thread."""

    def __init__(self, journal: Journal, path: Path, mark: CommitMark, loop: asyncio.AbstractEventLoop) -> None:
        self._journal = journal
        self._folder = path.parent
        self._loop = loop
        self._file = os.open(path, os.O_WRONLY | os.O_APPEND)
        self._snapshot: Iterator[None] | None = None
        self._first_log = mark.first_log
        sync(self._file)  # a killed process may have left unsynced records, which clients are about to see
        self._mark_file = os.open(self._folder / MARK_FILE, os.O_WRONLY | os.O_CREAT, FILE_MODE)
        self._mark(mark.zxid)
        sync(self._mark_file)
        sync_directory(self._folder)

    def run(self) -> None:
        try:
            while (items := self._journal.take(wait=self._snapshot is None)) is not None:
                self._write(items)
                self._continue_snapshot()
            sync(self._mark_file)
            self._finish_snapshot()  # or a series of short runs would never remove a log
        except OSError as error:
            self._loop.call_soon_threadsafe(self._journal.report_failure, error)
        finally:
            os.close(self._mark_file)
            os.close(self._file)
            self._loop.call_soon_threadsafe(self._journal.report_end)

    def _write(self, items: list[_Record | State]) -> None:
        group: list[_Record] = []
        for item in items:
            if isinstance(item, tuple):
                group.append(item)
            else:
                self._write_group(group)
                group = []
                self._begin_snapshot(item)
        self._write_group(group)

    def _write_group(self, group: list[_Record]) -> None:
        if group:
            _write_all(self._file, b"".join([data for _, data in group]))
            sync(self._file)
            self._mark(group[-1][0])
            self._loop.call_soon_threadsafe(self._journal.report_durable, len(group))

    def _mark(self, zxid: int) -> None:
        os.pwrite(self._mark_file, CommitMark(zxid, self._first_log).encode(), 0)

    def _begin_snapshot(self, state: State) -> None:
        """Start a new log and a snapshot. Finish the previous snapshot first, or under load none would ever end."""
        self._finish_snapshot()
        previous, self._file = self._file, os.open(_new_log(self._folder, state.zxid), os.O_WRONLY | os.O_APPEND)
        os.close(previous)
        self._snapshot = _written_in_portions(self._folder, state)

    def _finish_snapshot(self) -> None:
        while self._snapshot is not None:
            self._continue_snapshot()

    def _continue_snapshot(self) -> None:
        if self._snapshot is not None and next(self._snapshot, self) is self:
            self._snapshot = None


def _written_in_portions(folder: Path, state: State) -> Iterator[None]:
    """Write a snapshot, pausing after every portion; when it is durable, remove what came before it."""
    path = folder / f"snapshot-{state.zxid:016x}"
    partial = path.with_name(path.name + _PARTIAL)
    with open(partial, "wb", opener=owner_only) as file:
        file.write(SNAPSHOT_HEADER)
        for payload in encode_state(state):
            file.write(record(payload))
            yield
        file.flush()
        sync(file.fileno())
    partial.rename(path)
    sync_directory(folder)
    for kind in ("snapshot", "log"):
        for zxid, old in files_of(folder, kind):
            if zxid < state.zxid:
                old.unlink()
    for leftover in folder.glob("snapshot-*" + _PARTIAL):
        leftover.unlink()


def _new_log(folder: Path, zxid: int) -> Path:
    path = folder / f"log-{zxid:016x}"
    write_durably(path, LOG_HEADER)
    return path


def _write_all(file: int, data: bytes) -> None:
    rest = memoryview(data)
    while rest:
        rest = rest[os.write(file, rest) :]


def _exclusive_lock(folder: Path) -> int:
    descriptor = os.open(folder / "lock", os.O_RDWR | os.O_CREAT, FILE_MODE)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(descriptor)
        raise JournalInUse(f"{folder} is in use by another coordinator. Stop it, or use another directory.") from None
    return descriptor
