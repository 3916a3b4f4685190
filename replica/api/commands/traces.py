"""Record and read a server's coordinator requests, for `--trace`."""

from __future__ import annotations

from dataclasses import dataclass

from replica.api.entry_state import EntryState


@dataclass(frozen=True, slots=True)
class TracedOperation:
    """One operation and its result, named as in system.zookeeper_log.

    `data` is what was written, or what a Get returned. `error` is empty while there is no response.
    """

    op_num: str
    path: str
    data: str = ""
    is_ephemeral: bool = False
    is_sequential: bool = False
    version: int | None = None
    error: str = ""
    path_created: str = ""


@dataclass(frozen=True, slots=True)
class TracedRequest:
    """One round trip: a multi, a single operation, or reads sent together. `time` is in seconds since 1970."""

    server: str
    session_id: int
    time: float
    is_multi: bool
    operations: tuple[TracedOperation, ...]

    @property
    def is_ok(self) -> bool:
        return all(operation.error == "ZOK" for operation in self.operations)


@dataclass(frozen=True, slots=True)
class EntryProgress:
    """What one replica has done with a log entry. The first of its `requests` is the multi that copied it."""

    replica: str
    log_entry: str  # a path, as is `queue_entry`
    state: EntryState
    reason: str = ""  # why it does not proceed, if known
    queue_entry: str = ""
    requests: tuple[TracedRequest, ...] = ()


@dataclass(frozen=True, slots=True)
class StartTrace:
    """Record all coordinator requests from now on, discarding any earlier ones of this trace."""

    trace_id: str


@dataclass(frozen=True, slots=True)
class ReadTrace:
    """Return a `TracedRequest` for each recorded request that has the trace as its cause."""

    trace_id: str


@dataclass(frozen=True, slots=True)
class FollowEntry:
    """Return an `EntryProgress` for each of the server's replicas of the log that has this new entry."""

    trace_id: str
    path: str
    text: str


@dataclass(frozen=True, slots=True)
class EndTrace:
    """Stop recording."""

    trace_id: str


TraceCommand = StartTrace | ReadTrace | FollowEntry | EndTrace
