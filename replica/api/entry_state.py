"""The state of a log entry on a replica. `chsim log` needs it without the commands, which are slow to import."""

from __future__ import annotations

from enum import StrEnum


class EntryState(StrEnum):
    """How far one replica is with a log entry."""

    NOT_COPIED = "not copied"
    QUEUED = "queued"
    RUNNING = "running"
    DONE = "done"
    UNKNOWN = "unknown"
