"""Members as processes of this machine, on loopback; what they write goes into the cluster's folder."""

from __future__ import annotations

import signal
import sys
import time
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial

from clickhouse_sim._imports import child_environment
from clickhouse_sim.cluster import runtime, zookeeper
from clickhouse_sim.cluster.client_ports import assign_ports
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.folder import DISK_FULL, NETWORK, ClusterFolder, Link, Ready
from clickhouse_sim.cluster.forking import ForkLauncher, can_fork
from clickhouse_sim.cluster.member_command import service_arguments
from clickhouse_sim.cluster.processes import ProcessId, spawn
from clickhouse_sim.cluster.runtime import Condition, MemberState
from clickhouse_sim.cluster.settings import COORDINATOR, Settings
from coordinator.primitives.addresses import split_address

_POLL_SECONDS = 0.02
_FOLLOW_SECONDS = 0.2

NO_NETWORK = "the network proxy has exited: restart the cluster with chsim down; chsim up"

Launcher = Callable[[ClusterFolder, Settings, str], Sequence[str]]
"""The command line of a member's process."""


def member_command(folder: ClusterFolder, settings: Settings, member: str) -> list[str]:
    """How `chsim` runs a member: in the same Python as itself, or in Java."""
    if member in settings.coordinator_names and settings.zookeeper:
        return zookeeper.server_command(folder.data(member))
    arguments = service_arguments(settings, member, str(folder.data(member)))
    if member in settings.replica_names:
        arguments += ["--cluster-dir", str(folder.root)]
    if member == COORDINATOR:
        arguments += ["--listen", settings.coordinator_address]
    elif settings.partitionable and (network := folder.ready(NETWORK)):
        # The others know it by its name, which only the network can resolve.
        arguments += ["--proxy", network.addresses[member], "--interserver-host", member]
    return [sys.executable, "-m", "clickhouse_sim", *arguments]


@dataclass(frozen=True, slots=True)
class ProcessRuntime:
    """Runs members as processes. See `Runtime`."""

    folder: ClusterFolder
    settings: Settings
    command: Launcher = member_command
    _log_offsets: dict[str, int] = field(default_factory=dict, init=False, compare=False)
    _launchers: list[ForkLauncher] = field(default_factory=list, init=False, compare=False)  # at most one

    def require_nothing_left(self) -> None:
        """What is left of processes lies in the folder, where it is found as their state."""

    def prepare(self) -> None:
        """Assign client ports, and configure the cluster's own ZooKeeper servers.

        The launcher of the replicas imports their modules while the coordinator starts.
        """
        if self.command is member_command and can_fork():
            self._launchers.append(ForkLauncher(_environment()))
        assign_ports([self.folder.data(name) for name in self.settings.replica_names])
        names = self.settings.coordinator_names
        if self.settings.zookeeper and names:
            folders = [self.folder.data(name) for name in names]
            zookeeper.configure(folders, _ports(self.settings.zookeeper), self.settings.session_timeout)

    def start(self, members: Sequence[str]) -> list[Ready]:
        if self.settings.partitionable and self.folder.process(NETWORK) is None:
            self._start_network()
        for member in members:
            self._spawn(member, self.command(self.folder, self.settings, member))
        if self._launchers and set(members) & set(self.settings.replica_names):
            self._launchers.pop().close()
        deadline = time.monotonic() + runtime.READY_SECONDS
        try:
            return [self._wait_ready(member, deadline) for member in members]
        except BaseException:
            self.stop(members)
            raise

    def stop(self, members: Sequence[str]) -> list[str]:
        return stop_processes(self.folder, members)

    def clear(self, *, data: bool) -> None:
        """Stop the helper processes. Raises ClusterError with `data`: only the user removes the folder."""
        if self._launchers:
            self._launchers.pop().close(abort=True)
        self.stop([NETWORK])
        if data:
            raise ClusterError(f"there are no volumes: the data is in {self.folder.root}, which can be removed")

    def shut_down(self, member: str) -> bool:
        process = self._running(member)
        is_graceful = _terminate([process])
        if process.is_alive:
            raise ClusterError(f"{member} (pid {process.pid}) did not exit")
        return is_graceful

    def kill(self, member: str) -> int:
        process = self._running(member)
        process.send(signal.SIGKILL)
        if not process.wait_gone(runtime.STOP_SECONDS):
            raise ClusterError(f"{member} (pid {process.pid}) did not exit")
        return process.pid

    def pause(self, member: str) -> int:
        process = self._running(member)
        process.send(signal.SIGSTOP)
        process.wait_paused(True, runtime.STOP_SECONDS)
        return process.pid

    def resume(self, member: str) -> int:
        process = self._running(member)
        process.send(signal.SIGCONT)
        process.wait_paused(False, runtime.STOP_SECONDS)
        return process.pid

    def cut(self, links: Sequence[Link]) -> None:
        """Partition the network. Only the links between replicas, and to the coordinator, can be cut."""
        for one, other in links:
            if not self.settings.partitionable:
                raise ClusterError(
                    "this cluster was started without support for network partitions. Restart it with: chsim down; "
                    "chsim up --partitionable"
                )
            if not {one, other} & {*self.settings.replica_names}:
                raise ClusterError(
                    "partitioning ZooKeeper servers from each other requires containers (chsim up --backend "
                    f"docker). You can partition one from a replica (chsim partition r1 {one}) or pause it (chsim "
                    f"pause {one})"
                )
        if network := self.folder.ready(NETWORK):
            from clickhouse_sim.cluster.network_process import cut_in  # asyncio is slow to import

            cut_in(network.endpoint, links)
        elif links or self.has_lost_network():
            raise ClusterError(NO_NETWORK)

    def has_lost_network(self) -> bool:
        """Whether replicas run, and the process that they speak through has ended."""
        is_needed = self.settings.partitionable and any(map(self.folder.process, self.settings.replica_names))
        return is_needed and self.folder.process(NETWORK) is None

    def state(self, member: str) -> MemberState:
        process, ready = self.folder.process(member), self.folder.ready(member)
        if process is None:
            condition = Condition.STOPPED
        elif process.is_paused:
            condition = Condition.PAUSED
        else:
            condition = Condition.STARTING if ready is None else Condition.SERVES
        addresses = ready.addresses if ready else {}
        return MemberState(
            name=member,
            condition=condition,
            pid=process.pid if process else None,
            endpoint=addresses.get("endpoint", ""),
            interserver=addresses.get("interserver", ""),
            log=str(self.folder.log(member)),
            http=addresses.get("http", ""),
            native=addresses.get("native", ""),
            why_stopped="" if process else self.folder.why_stopped(member),
        )

    def log(self, member: str, lines: int, follow: bool) -> Iterator[str]:
        try:
            file = self.folder.log(member).open(errors="replace")
        except FileNotFoundError:
            raise ClusterError(f"{member} has no log: it has never run") from None
        with file:
            yield from deque(file, maxlen=lines)
            while follow:
                if added := file.read():
                    yield added
                else:
                    time.sleep(_FOLLOW_SECONDS)

    def coordinator_address(self) -> str:
        """Of the embedded one what it says itself, if it serves."""
        if self.settings.zookeeper:
            return self.settings.zookeeper
        ready = self.folder.ready(COORDINATOR)
        return ready.endpoint if ready else self.settings.coordinator_address

    def _start_network(self) -> None:
        """Before any member, as they keep its addresses."""
        if any(self.folder.process(member) for member in self.settings.members):
            raise ClusterError(NO_NETWORK)
        self._spawn(NETWORK, [sys.executable, "-m", "clickhouse_sim.cluster.network_process", str(self.folder.root)])
        self._wait_ready(NETWORK, time.monotonic() + runtime.READY_SECONDS)

    def _spawn(self, name: str, command: Sequence[str]) -> None:
        """Start the process. It writes `ready.json` once it serves."""
        self.folder.data(name).mkdir(parents=True, exist_ok=True)
        (self.folder.data(name) / "ready.json").unlink(missing_ok=True)
        (self.folder.data(name) / DISK_FULL).unlink(missing_ok=True)
        log = self.folder.log(name)
        self._log_offsets[name] = log.stat().st_size if log.exists() else 0
        note = partial(self.folder.write_process, name)
        if name in self.settings.replica_names and self._launchers and self._launchers[0].fork(command, log, note):
            return
        spawn(command, log, _environment(), note)

    def _wait_ready(self, member: str, deadline: float) -> Ready:
        while True:
            ready = self.folder.ready(member)
            if ready is not None:
                return ready
            process = self.folder.process(member)
            if process is None and (why := self.folder.why_stopped(member)):
                raise ClusterError(f"{member} {why}")
            if process is None:
                raise ClusterError(self._with_log(member, f"{member} exited during startup"))
            if time.monotonic() >= deadline:
                raise ClusterError(
                    self._with_log(member, f"{member} is not ready after {runtime.READY_SECONDS:.0f} s")
                )
            if self.settings.zookeeper and member in self.settings.coordinator_names:
                self._speak_for_zookeeper(member, process)
            time.sleep(_POLL_SECONDS)

    def _speak_for_zookeeper(self, member: str, process: ProcessId) -> None:
        """ZooKeeper writes no `ready.json`: it is asked."""
        port = _ports(self.settings.zookeeper)[self.settings.coordinator_names.index(member)]
        address = zookeeper.local_address([port])
        if zookeeper.answers(address):
            self.folder.write_ready(member, process, address)

    def _with_log(self, member: str, problem: str) -> str:
        lines = self.folder.last_log_lines(member, offset=self._log_offsets[member])  # not those of earlier runs
        return f"{problem}; the last lines of {self.folder.log(member)}:\n{lines}"

    def _running(self, member: str) -> ProcessId:
        """Its process. Raises ClusterError when it has gone meanwhile."""
        process = self.folder.process(member)
        if process is None:
            raise ClusterError(f"{member} is not running")
        return process


def stop_processes(folder: ClusterFolder, members: Sequence[str]) -> list[str]:
    """Stop the members together, and return those that were running."""
    running = {member: process for member in members if (process := folder.process(member))}
    _terminate(list(running.values()))
    return list(running)


def _terminate(processes: Sequence[ProcessId]) -> bool:
    """Send SIGTERM, then SIGKILL after STOP_SECONDS. Return whether all exited without SIGKILL."""
    for process in processes:
        process.send(signal.SIGTERM)
        process.send(signal.SIGCONT)  # a paused process cannot handle SIGTERM
    deadline = time.monotonic() + runtime.STOP_SECONDS
    is_graceful = True
    for process in processes:
        if not process.wait_gone(max(0.0, deadline - time.monotonic())):
            is_graceful = False
            process.send(signal.SIGKILL)
            process.wait_gone(runtime.STOP_SECONDS)
    return is_graceful


def _environment() -> dict[str, str]:
    # NumPy would start a spinning thread for each core.
    return {**child_environment(), "PYTHONUNBUFFERED": "1", "OPENBLAS_NUM_THREADS": "1"}


def _ports(address: str) -> list[int]:
    return [split_address(server).port for server in address.split(",")]
