"""Read a journal at startup, and distinguish an interrupted write from corruption.

A crash can leave an incomplete write (a torn tail) at the end of the last log. No client has seen it, so recovery
moves it to a separate file. Any other defect raises JournalDamaged before a file is changed.
"""

from __future__ import annotations

import itertools
import logging
import os
import shlex
import zlib
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from coordinator.core.processor import State, Transaction
from coordinator.service.journal_files import (
    LOG_HEADER,
    MARK_FILE,
    SNAPSHOT_HEADER,
    CommitMark,
    JournalDamaged,
    check_version,
    files_of,
    write_durably,
)
from coordinator.service.log_records import RECORD_HEADER, Unreadable, decode_state, decode_transaction, whole_records

_log = logging.getLogger(__name__)

_SECTOR = 512
_ZXID_BYTES = 8


@dataclass(frozen=True, slots=True)
class Recovered:
    """The latest snapshot, if any, the transactions after it, and the size of their logs."""

    state: State | None
    transactions: list[Transaction]
    log_bytes: int = field(default=0, compare=False)


def recover(folder: Path, replay: Callable[[Recovered], None] = lambda recovered: None) -> Recovered:
    """Read the journal, pass it to `replay`, and then remove a torn tail. Raises JournalDamaged.

    `replay` raises KeyError for a transaction on a znode that does not exist.
    """
    snapshots, logs = files_of(folder, "snapshot"), files_of(folder, "log")
    for _, path in (*snapshots, *logs):
        check_version(path)
    mark = _read_mark(folder / MARK_FILE)
    state = _read_snapshot(snapshots[-1][1]) if snapshots else None
    if state is not None:
        logs = [(zxid, path) for zxid, path in logs if zxid >= state.zxid]
    if not logs:
        if state is not None or mark is not None:
            raise _damaged(folder, "the log is missing")
        return Recovered(None, [])
    if state is None and mark is not None and logs[0][0] != mark.first_log:
        raise _damaged(folder, f"the snapshot or log before {logs[0][1].name} is missing")

    transactions: list[Transaction] = []
    last_zxid = logs[0][0] if state is None else state.zxid
    size = 0
    for start, path in logs:
        if start != last_zxid:
            raise _damaged(folder, f"the transactions between zxid {last_zxid} and {path.name} are missing")
        data = path.read_bytes()
        found, end = _decode_log(path, data, last_zxid)
        transactions += found
        last_zxid = found[-1].zxid if found else last_zxid
        size += end
        if end < len(data) and not (path == logs[-1][1] and _is_torn(data, end, last_zxid, mark)):
            raise _damaged(folder, f"{path.name} is damaged at byte {end}")
    if mark is not None and last_zxid < mark.zxid:
        raise _damaged(folder, f"committed transactions are missing after byte {end} of {path.name}")

    recovered = Recovered(state, transactions, size)
    try:
        replay(recovered)
    except KeyError as error:
        raise _damaged(folder, f"the file that holds the znode {error} is missing") from error
    _remove_tail(path, data, end)
    return recovered


def _read_mark(path: Path) -> CommitMark | None:
    if not path.exists():
        return None
    mark = CommitMark.decode(path.read_bytes())
    if mark is None:
        _log.warning("%s is unreadable. It holds no data, but a truncated log cannot be detected without it.", path)
    return mark


def _read_snapshot(path: Path) -> State:
    data = path.read_bytes()
    payloads, end = whole_records(data, len(SNAPSHOT_HEADER)) if data.startswith(SNAPSHOT_HEADER) else ([], 0)
    if end != len(data):
        raise _damaged(path.parent, f"{path.name} is damaged at byte {end}")
    try:
        return decode_state(payloads)
    except Unreadable as error:
        raise _damaged(path.parent, f"in {path.name}, {error}") from error


def _decode_log(path: Path, data: bytes, after: int) -> tuple[list[Transaction], int]:
    """Return the transactions before the first invalid byte, and the offset at which they end."""
    payloads, end = whole_records(data, len(LOG_HEADER)) if data.startswith(LOG_HEADER) else ([], 0)
    try:
        transactions = [decode_transaction(payload) for payload in payloads]
    except Unreadable as error:
        raise _damaged(path.parent, f"in {path.name}, {error}") from error
    for previous, zxid in itertools.pairwise([after, *(each.zxid for each in transactions)]):
        if zxid <= previous:
            raise _damaged(path.parent, f"in {path.name}, transaction {zxid} follows {previous}")
    return transactions, end


def _is_torn(data: bytes, offset: int, last_zxid: int, mark: CommitMark | None) -> bool:
    """Check whether an interrupted write explains the invalid bytes from `offset` on.

    The commit mark may be stale or absent, so the bytes must also look like a partial write.
    """
    if offset == 0:  # the header is synced before any record is appended
        return len(data) <= len(LOG_HEADER) and LOG_HEADER.startswith(data.rstrip(b"\0"))
    start = offset + RECORD_HEADER.size
    if start >= len(data):
        return True
    length, checksum = RECORD_HEADER.unpack_from(data, offset)
    if zlib.crc32(data[start:]) == checksum:
        return False  # a complete last record with a corrupted length
    if start + length <= len(data):
        if _has_unwritten_sector(data, offset, start + length):
            # A power failure can lose one sector of a write and keep later ones.
            return mark is not None or not _has_later_record(data, offset, last_zxid)
        if length:
            return False
    return not _has_later_record(data, offset, last_zxid)


def _has_unwritten_sector(data: bytes, start: int, end: int) -> bool:
    """Check for a sector of zeros in a record. Short runs do not count: valid records begin and end with zeros."""
    pieces = (data[max(at, start) : at + _SECTOR] for at in range(start - start % _SECTOR, end, _SECTOR))
    return any(len(piece) > 2 * RECORD_HEADER.size and not any(piece) for piece in pieces)


def _has_later_record(data: bytes, offset: int, last_zxid: int) -> bool:
    view = memoryview(data)
    for start in range(offset + 1 + RECORD_HEADER.size, len(data)):
        length, checksum = RECORD_HEADER.unpack_from(data, start - RECORD_HEADER.size)
        if (
            _ZXID_BYTES < length <= len(data) - start
            and int.from_bytes(view[start : start + _ZXID_BYTES]) > last_zxid
            and zlib.crc32(view[start : start + length]) == checksum
        ):
            return True
    return False


def _remove_tail(path: Path, data: bytes, end: int) -> None:
    if tail := data[end:]:
        copy = path.with_name(f"{path.name}.torn-{end}-{zlib.crc32(tail):08x}")
        write_durably(copy, tail)
        os.truncate(path, end)  # the writer syncs the log before it appends
        _log.warning("Moved an incomplete write of %d bytes from the end of %s to %s.", len(tail), path, copy.name)
    if end == 0:
        write_durably(path, LOG_HEADER)


def _damaged(folder: Path, problem: str) -> JournalDamaged:
    folder = folder.absolute()
    target = next(name for n in itertools.count(1) if not os.path.lexists(name := f"{folder}.damaged-{n}"))
    return JournalDamaged(
        f"The coordinator's journal is corrupted: {problem}. Nothing was changed. To rebuild it from the replicas, "
        f"run `{shlex.join(['mv', str(folder), target])}`, start again, and run `SYSTEM RESTORE REPLICA <table>` "
        "for each replicated table on every replica, the most complete replica first. "
        "See docs/guides/clusters.md."
    )
