"""Report why a replica is read-only, after `chsim start` or when an INSERT is slow or fails."""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.cluster import zookeeper
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.errors import ClusterError, ClusterUnreachable
from clickhouse_sim.inspector.sources.flight_server import SlowReport, system_rows
from replica.api.errors import (
    Aborted,
    ClickHouseError,
    KeeperException,
    TableIsReadOnly,
    UnknownStatusOfInsert,
)
from replica.protocol.plurals import listed

_POLL_SECONDS = 0.1
_SLACK_SECONDS = 15.0
"""Added to the session timeout: a replica whose `is_active` is held by another session checks it every 10 s."""

_ERRORS_WITHOUT_SESSION = (Aborted, KeeperException, TableIsReadOnly, UnknownStatusOfInsert)
_QUIET_SECONDS = 3.0
_RECHECK_SECONDS = 2.0
_RESPONSE_SECONDS = 2.0
_NAMED_TABLES = 3


class _ReadonlyTable(NamedTuple):
    name: str
    reason: str
    is_starting: bool  # it is making its first attempt to become writable


def wait_until_writable(cluster: Cluster, member: str) -> None:
    """Wait until all tables of a newly started member are writable, and report the reason for waiting.

    Raises ClusterError if a table is still read-only shortly after the session timeout.
    """
    if member not in cluster.folder.settings().replica_names:
        return
    seconds = _session_timeout(cluster) + _SLACK_SECONDS
    deadline = time.monotonic() + seconds
    reported = ""
    while tables := _readonly_tables(*cluster.chosen_replica(member)):
        reasons = _by_reason(tables)
        if time.monotonic() > deadline:
            why = ". ".join([reasons, *cluster.network_notes()])
            raise ClusterError(f"{member} is running but still read-only after {seconds:g} s: {why}")
        is_starting = all(table.is_starting for table in tables)
        if reasons != reported and not is_starting:
            narrate(f"Waiting until {member} is writable (at most {seconds:g} s): {reasons}")
            reported = reasons
        time.sleep(_POLL_SECONDS)
    if reported:
        narrate(f"{member} is writable.")


def _session_timeout(cluster: Cluster) -> float:
    """Return the granted session timeout. An external ZooKeeper may grant another than the requested one."""
    settings = cluster.folder.settings()
    if settings.coordinator_names or not (address := cluster.coordinator_address()):
        return settings.session_timeout
    return zookeeper.granted_timeout(address, settings.session_timeout)


@contextmanager
def reporting_slow_insert(cluster: Cluster, replica: str, address: str) -> Iterator[None]:
    """Print what delays the INSERT in the `with` block, once it has taken three seconds."""
    has_ended = threading.Event()

    def report() -> None:
        reported = ""
        wait = _QUIET_SECONDS
        while not has_ended.wait(wait):
            why = _why_it_waits(cluster, replica, address)
            if why and why != reported and not has_ended.is_set():
                narrate(why)
                reported = why
            wait = _RECHECK_SECONDS

    watcher = threading.Thread(target=report, daemon=True, name="why it waits")
    watcher.start()
    try:
        yield
    finally:
        has_ended.set()
        watcher.join(2 * _RESPONSE_SECONDS)


@contextmanager
def explaining_coordinator_outage(cluster: Cluster) -> Iterator[None]:
    """Raise ClusterUnreachable if the block fails because the coordinator is unavailable."""
    try:
        yield
    except _ERRORS_WITHOUT_SESSION as error:
        try:
            address = cluster.coordinator_address()
        except ClusterUnreachable as problem:
            raise ClusterUnreachable(f"{error.message} ({error.name}). Cause: {problem}") from None
        if not zookeeper.serves(address):
            raise ClusterUnreachable(
                f"{error.message} ({error.name}). The coordinator at {address} is not responding"
            ) from None
        raise


def _why_it_waits(cluster: Cluster, replica: str, address: str) -> str:
    """Return a sentence on what delays an insert, or "" if nothing is known to."""
    try:
        tables = _readonly_tables(replica, address, _RESPONSE_SECONDS)
    except SlowReport:
        return f"Still waiting: {replica} is busy or is waiting for the coordinator.{_coordinator_note(cluster)}"
    except ClickHouseError:
        return f"Still waiting: {replica} is not responding."
    if not tables:
        return ""
    return (
        f"Still waiting: {replica} is read-only and is retrying ({_by_reason(tables)}).{_coordinator_note(cluster)}"
    )


def _coordinator_note(cluster: Cluster) -> str:
    try:
        cluster.coordinator_address()
    except ClusterUnreachable as problem:
        return f" {str(problem)[0].upper()}{str(problem)[1:]}."
    return ""


def _readonly_tables(name: str, address: str, seconds: float = _SLACK_SECONDS) -> list[_ReadonlyTable]:
    from replica.api.commands.clients import ListStartingTables, StartupPhase  # too slow for `chsim sql`

    with EndpointClient(address, seconds, name=name) as client:  # first, since a table only leaves its phase
        phases = {(row["database"], row["table"]): row["phase"] for row in client.execute(ListStartingTables())}
    tables = []
    for row in system_rows(address, "replicas", seconds, name):
        if row["is_readonly"]:
            phase = phases.get((row["database"], row["table"]))
            reason = row["zookeeper_exception"] or "no reason reported"
            if phase == StartupPhase.AWAITING_EXPIRY:  # the server's text has a countdown
                reason = "its previous session has not expired yet (or another server runs under its name)"
            tables.append(
                _ReadonlyTable(f"{row['database']}.{row['table']}", reason, phase == StartupPhase.FIRST_ATTEMPT)
            )
    return tables


def _by_reason(tables: list[_ReadonlyTable]) -> str:
    names: defaultdict[str, list[str]] = defaultdict(list)
    for table in tables:
        names[table.reason].append(table.name)
    return "; ".join(f"{listed(group, _NAMED_TABLES)}: {reason}" for reason, group in names.items())
