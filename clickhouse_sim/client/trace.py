"""Collect the coordinator requests that a statement causes, from the servers that send them.

Each server records its own requests, so this works with any coordinator. The statement's calls carry the trace's id
(`replica.api.causes`), which separates its requests from those of other clients.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from operator import attrgetter
from typing import Any

from clickhouse_sim.client.flight import EndpointClient
from replica.api.causes import caused_by
from replica.api.commands import Command
from replica.api.commands.serialization import from_record
from replica.api.commands.traces import (
    EndTrace,
    EntryProgress,
    FollowEntry,
    ReadTrace,
    StartTrace,
    TracedOperation,
    TracedRequest,
)
from replica.api.entry_state import EntryState
from replica.api.errors import Aborted, ClickHouseError
from replica.api.rows import Scan

FOLLOW_SECONDS = 5.0
_RESPONSE_SECONDS = 5.0
_POLL_SECONDS = 0.02
_NEW_LOG_ENTRY = "/log/log-"


@dataclass(frozen=True, slots=True)
class Trace:
    """The requests of a block or statement in the order of sending, and what the replicas did with its log entries.

    `missing` has the servers whose requests could not be read, each with the reason.
    """

    requests: list[TracedRequest]
    entries: list[EntryProgress]
    missing: dict[str, str]


def new_log_entries(request: TracedRequest) -> Iterator[TracedOperation]:
    """Yield the operations with which the request has appended to a table's log."""
    for operation in request.operations:
        if operation.path.endswith(_NEW_LOG_ENTRY) and operation.path_created:
            yield operation


class Tracer:
    """Records on the servers at `addresses` from its construction until `close`.

    Run the statement under `caused_by([tracer.id])`. A server that fails is reported in the trace and never fails
    the statement. `absent` describes the servers that are known not to run.
    """

    def __init__(self, addresses: Mapping[str, str], absent: Mapping[str, str]) -> None:
        self.id = str(uuid.uuid4())
        self._clients = {name: EndpointClient(address, _RESPONSE_SECONDS) for name, address in addresses.items()}
        self._absent = absent
        self._missing: dict[str, str] = {}
        self._on_all(StartTrace(self.id))

    def collect(self, entries_to_follow: int) -> Trace:
        """Return the requests since the last call, and follow the first log entries that they have created.

        Waits up to `FOLLOW_SECONDS` until each replica has executed those entries or has a reason not to.
        """
        with caused_by(()):  # the tracer's own reads are not the statement's
            requests = [from_record(TracedRequest, row) for row in self._on_all(ReadTrace(self.id))]
            requests.sort(key=attrgetter("time"))
            created = [entry for request in requests for entry in new_log_entries(request)]
            deadline = time.monotonic() + FOLLOW_SECONDS
            entries = [
                progress for entry in created[:entries_to_follow] for progress in self._follow(entry, deadline)
            ]
            missing = dict(self._missing)
            self._on_all(StartTrace(self.id))
        # A statement that waits for its entry, such as OPTIMIZE, copies the log itself.
        copies = [progress.requests[0] for progress in entries if progress.requests]
        return Trace([request for request in requests if request not in copies], entries, missing)

    def close(self) -> None:
        self._on_all(EndTrace(self.id))
        for client in self._clients.values():
            client.close()

    def _follow(self, entry: TracedOperation, deadline: float) -> list[EntryProgress]:
        command = FollowEntry(self.id, entry.path_created, entry.data)
        while True:
            replicas = [from_record(EntryProgress, row) for row in self._on_all(command)]
            is_settled = all(replica.state is EntryState.DONE or replica.reason for replica in replicas)
            if is_settled or time.monotonic() > deadline:
                break
            time.sleep(_POLL_SECONDS)
        reported = {progress.replica for progress in replicas}
        for name in self._registered_replicas(entry.path.removesuffix(_NEW_LOG_ENTRY)):
            if name not in reported:
                replicas.append(self._unreported(name, entry.path_created))
        return sorted(replicas, key=attrgetter("replica"))

    def _registered_replicas(self, table_path: str) -> list[str]:
        for client in self._clients.values():
            with suppress(ClickHouseError):
                znodes = client.scan(Scan("system", "zookeeper", ["name"], [f"{table_path}/replicas"]))
                return list(znodes["name"].to_pylist())
        return []

    def _unreported(self, replica: str, log_entry: str) -> EntryProgress:
        if replica in self._absent:
            return EntryProgress(replica, log_entry, EntryState.NOT_COPIED, self._absent[replica])
        return EntryProgress(replica, log_entry, EntryState.UNKNOWN, "No server reported on it: see `chsim log`.")

    def _on_all(self, command: Command) -> list[dict[str, Any]]:
        """Return the rows of all servers. One that does not respond is not asked again."""
        rows = []
        for name, client in list(self._clients.items()):
            try:
                rows += client.execute(command)
                self._missing.pop(name, None)
            except Aborted as error:
                self._missing[name] = error.message
            except ClickHouseError as error:
                self._give_up(name, error.message)
        return rows

    def _give_up(self, server: str, reason: str) -> None:
        self._missing[server] = reason
        self._clients.pop(server).close()
