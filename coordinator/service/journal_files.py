"""The files in a journal directory: their names, headers and errors.

- `snapshot-<zxid>`: the complete state at that zxid.
- `log-<zxid>`: the transactions after that zxid.
- `committed`: a `CommitMark`.
- `log-<zxid>.torn-<offset>-<checksum>`: bytes that recovery removed from the end of a log. Never read again.
"""

from __future__ import annotations

import os
import re
import struct
from pathlib import Path
from typing import NamedTuple

from coordinator.primitives.durability import sync_directory, sync_file
from coordinator.service.log_records import record, whole_records

FORMAT_VERSION = 1
LOG_HEADER = b"coordinator log %d\n" % FORMAT_VERSION
SNAPSHOT_HEADER = b"coordinator snapshot %d\n" % FORMAT_VERSION
FILE_MODE = 0o600
MARK_FILE = "committed"

_MARK = struct.Struct(">qq")


class JournalDamaged(Exception):
    """The journal cannot be read. The message names the file and the next step."""


class JournalTooNew(JournalDamaged):
    """A file has a newer format version than this release supports."""


class JournalInUse(Exception):
    """Another process has locked the directory."""


class CommitMark(NamedTuple):
    """What the other files must contain. Without it, a truncated log looks like an interrupted write.

    The mark is written after each sync of the log and before the acknowledgement, but is itself synced only at start
    and shutdown. It is therefore exact after a process crash and a lower bound after a power failure.
    """

    zxid: int
    """Every transaction up to this one was durable."""
    first_log: int
    """The zxid of the log that starts from an empty tree, or -1 if a snapshot has replaced it."""

    def encode(self) -> bytes:
        return record(_MARK.pack(*self))

    @classmethod
    def decode(cls, data: bytes) -> CommitMark | None:
        """Return None if the bytes are not an intact mark."""
        payloads, _ = whole_records(data, 0)
        return cls(*_MARK.unpack(payloads[0])) if payloads and len(payloads[0]) == _MARK.size else None


def files_of(folder: Path, kind: str) -> list[tuple[int, Path]]:
    """Return the `log` or `snapshot` files with their zxids, oldest first."""
    name = re.compile(rf"{kind}-([0-9a-f]{{16}})")
    return sorted((int(found[1], 16), path) for path in folder.iterdir() if (found := name.fullmatch(path.name)))


def check_version(path: Path) -> None:
    """Raise JournalTooNew if the header of a log or snapshot has a newer version."""
    with path.open("rb") as file:
        found = re.fullmatch(rb"coordinator (?:log|snapshot) (\d+)\n", file.readline(64))
    if found and int(found[1]) > FORMAT_VERSION:
        raise JournalTooNew(
            f"{path} has format version {int(found[1])}, but this release of clickhouse-sim supports up to version "
            f"{FORMAT_VERSION}. Nothing was changed. Upgrade clickhouse-sim to open it."
        )


def owner_only(path: str, flags: int) -> int:
    """An `opener` for the files that hold znodes, whose ACLs would not stop a reader of the file."""
    return os.open(path, flags, FILE_MODE)


def write_durably(path: Path, data: bytes) -> None:
    """Create or overwrite a file, and sync it and its directory."""
    with open(path, "wb", opener=owner_only) as file:
        file.write(data)
        file.flush()
        sync_file(file.fileno())
    sync_directory(path.parent)
