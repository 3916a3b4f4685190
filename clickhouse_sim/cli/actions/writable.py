"""Report why a replica is read-only, after `chsim start` or when an INSERT is slow or fails."""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from clickhouse_sim.cli.actions.system_tables import SlowReport, system_rows
from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.cluster import zookeeper
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.errors import ClusterError, ClusterUnreachable
from replica.api.errors import Aborted, ClickHouseError, KeeperException, TableIsReadOnly, UnknownStatusOfInsert

_POLL_SECONDS = 0.1
_SLACK_SECONDS = 15.0
"""On top of the session timeout: a replica that found its place taken looks again only every ten seconds."""

_FOR_WANT_OF_A_SESSION = (Aborted, KeeperException, TableIsReadOnly, UnknownStatusOfInsert)
_QUIET_SECONDS = 3.0
_LOOK_AGAIN_SECONDS = 2.0
_ANSWER_SECONDS = 2.0
_NAMED_TABLES = 3


def wait_until_writable(cluster: Cluster, member: str) -> None:
    """Wait until all tables of a newly started member are writable, and report the reason for waiting.

    Raises ClusterError when that is not so within the session timeout and a little more.
    """
    if member not in cluster.folder.settings().replica_names:
        return
    seconds = _session_timeout(cluster) + _SLACK_SECONDS
    deadline = time.monotonic() + seconds
    told = ""
    while reasons := _reasons(cluster.chosen_replica(member)[1]):
        if time.monotonic() > deadline:
            why = ". ".join([reasons, *cluster.network_notes()])
            raise ClusterError(f"{member} is running but still read-only after {seconds:g} s: {why}")
        if reasons != told and not _is_starting(reasons):
            narrate(f"Waiting until {member} is writable (at most {seconds:g} s): {reasons}")
            told = reasons
        time.sleep(_POLL_SECONDS)
    if told:
        narrate(f"{member} is writable.")


def _session_timeout(cluster: Cluster) -> float:
    """The cluster's own servers grant what its replicas request. An external service has limits of its own."""
    settings = cluster.folder.settings()
    if settings.coordinator_names or not (address := cluster.coordinator_address()):
        return settings.session_timeout
    return zookeeper.granted_timeout(address, settings.session_timeout)


@contextmanager
def reporting_slow_insert(cluster: Cluster, replica: str, address: str) -> Iterator[None]:
    """While the block waits for an INSERT, say on stderr what it waits for, once that has lasted three seconds."""
    answered = threading.Event()

    def look() -> None:
        told = ""
        wait = _QUIET_SECONDS
        while not answered.wait(wait):
            why = _why_it_waits(cluster, replica, address)
            if why and why != told and not answered.is_set():
                narrate(why)
                told = why
            wait = _LOOK_AGAIN_SECONDS

    watcher = threading.Thread(target=look, daemon=True, name="why it waits")
    watcher.start()
    try:
        yield
    finally:
        answered.set()
        watcher.join(2 * _ANSWER_SECONDS)


@contextmanager
def explaining_coordinator_outage(cluster: Cluster) -> Iterator[None]:
    """Raise ClusterUnreachable if the block fails because the coordinator is unavailable."""
    try:
        yield
    except _FOR_WANT_OF_A_SESSION as error:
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
    """A sentence; "" when nothing is known to be in the way."""
    try:
        reasons = _reasons(address, _ANSWER_SECONDS)
    except SlowReport:
        return f"Still waiting: {replica} is busy or is waiting for the coordinator.{_of_the_coordinator(cluster)}"
    except ClickHouseError:
        return f"Still waiting: {replica} is not responding."
    if not reasons:
        return ""
    coordinator = _of_the_coordinator(cluster)
    return f"Still waiting: {replica} is read-only and is retrying ({reasons}).{coordinator}"


def _of_the_coordinator(cluster: Cluster) -> str:
    try:
        cluster.coordinator_address()
    except ClusterUnreachable as problem:
        return f" {str(problem)[0].upper()}{str(problem)[1:]}."
    return ""


def _reasons(address: str, seconds: float = _SLACK_SECONDS) -> str:
    """Return the read-only tables, grouped by reason; "" if there are none."""
    names: defaultdict[str, list[str]] = defaultdict(list)
    for table in system_rows(address, "replicas", seconds):
        if table["is_readonly"]:
            names[_reason(table)].append(f"{table['database']}.{table['table']}")
    return "; ".join(f"{_listed(tables)}: {reason}" for reason, tables in names.items())


def _listed(tables: list[str]) -> str:
    others = len(tables) - _NAMED_TABLES
    return ", ".join(tables[:_NAMED_TABLES]) + f" and {others} more" * (others > 0)


def _reason(table: dict[str, Any]) -> str:
    why: str = table["zookeeper_exception"] or "no reason reported"
    if "already active" in why:
        return "its previous session has not expired yet (or another server runs under its name)"
    return why


def _is_starting(reasons: str) -> bool:
    """Whether it has not yet had the time to find out more."""
    return all(reason.endswith("it is starting") for reason in reasons.split("; "))


# The released names.
blaming_the_coordinator = explaining_coordinator_outage
told_why_it_waits = reporting_slow_insert
