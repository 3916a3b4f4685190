"""The test cluster on real time and real files, for tests that involve ZooKeeper, sockets or another program."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import socket
import time
from pathlib import Path

import pytest

from clickhouse_sim.sql.query.view_select import ViewEngine
from coordinator.api import Session
from coordinator.clients.kazoo_client import KazooCoordinator, KazooSession
from coordinator.clients.local_client import LocalCoordinator
from coordinator.clients.local_service import LocalService
from replica.api.errors import NetworkError
from replica.protocol.topology import Topology
from replica.storage.parts.disk import LocalDisk
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.runtime.clock import WallClock
from replica.storage.runtime.environment import Environment, PartFiles, PartRequest, PartSource
from replica.storage.runtime.randomness import SystemChance
from replica.storage.runtime.workers import ThreadWorkers
from tests.support.cluster import PATIENT, Cluster, Reliable, Replica

SESSION_TIMEOUT_SECONDS = 2.0

# The params of a module's fixture `service`, and the mark of its tests that need the first one.
ANYWHERE = ["local", pytest.param("zookeeper", marks=pytest.mark.real)]
LOCAL = pytest.mark.parametrize("service", ["local"])

_roots = itertools.count(1)


class DirectTransfer:
    """Transfers parts between servers by a call."""

    def __init__(self, name: str, sources: dict[str, PartSource]) -> None:
        self._address = f"{name}:9009"
        self._sources = sources

    async def serve(self, source: PartSource) -> str:
        self._sources[self._address] = source
        return self._address

    async def fetch(self, address: str, request: PartRequest, deadline_seconds: float) -> PartFiles:
        if address not in self._sources:
            raise NetworkError(f"no server at {address}")
        return await self._sources[address].send_part(request)

    async def stop(self) -> None:
        self._sources.pop(self._address, None)


class RealTimeCluster(Cluster):
    """Has no `world`. The servers' files are below `folder`. Call `close` at the end."""

    def __init__(self, folder: Path) -> None:
        self.topology = Topology()
        self.settings, self.names, self.folder = PATIENT, {}, folder
        self.service = LocalService(time.time)
        self._observer = None
        self._sources: dict[str, PartSource] = {}
        self._running: dict[str, tuple[Replica, asyncio.Task[None], LocalDisk]] = {}
        self._sessions: list[Session] = []

    @property
    def replicas(self) -> dict[str, Replica]:
        return {name: self._running[name][0] for name in sorted(self._running)}

    def coordinator(self, client: str, operation_timeout_seconds: float = 10.0) -> LocalCoordinator:
        return LocalCoordinator(self.service, Reliable(), client, operation_timeout_seconds=operation_timeout_seconds)

    def environment(self, name: str, coordinator: LocalCoordinator) -> Environment:
        return Environment(
            coordinator=coordinator,
            disk=LocalDisk(self.folder / name),
            transfer=DirectTransfer(name, self._sources),
            codec=ArrowCodec(),
            workers=ThreadWorkers(2),
            clock=WallClock(),
            chance=SystemChance(),
            query_engine=ViewEngine(),
        )

    async def session(self) -> Session:
        self._sessions.append(await self.coordinator("test").connect())
        return self._sessions[-1]

    async def start(self, *names: str) -> Replica:
        for name in names:
            environment = self.environment(name, self.coordinator(name))
            replica = Replica(self._new_server(name, environment), environment.coordinator)
            self._running[name] = replica, asyncio.create_task(replica.server.run()), environment.disk
            await replica.server.started.wait()
        return replica

    async def stop(self, name: str) -> None:
        _, task, disk = self._running.pop(name)
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
        disk.close()  # a write that is still running must not overlap the next start

    async def kill(self, *names: str) -> None:
        for name in names:
            self.replicas[name].coordinator.sever()
            await self.stop(name)

    async def close(self) -> None:
        for name in self.replicas:
            await self.stop(name)
        for session in self._sessions:
            await session.close()


class SeverableKazooCoordinator:
    """Its client can lose its network."""

    def __init__(self, address: str) -> None:
        self._coordinator = KazooCoordinator(address, session_timeout_seconds=SESSION_TIMEOUT_SECONDS)
        self._sessions: list[KazooSession] = []

    async def connect(self) -> KazooSession:
        session = await self._coordinator.connect()
        self._sessions = [*(other for other in self._sessions if other.alive), session]
        return session

    def sever(self) -> None:
        """The sessions are dead to the client; the service keeps them until their timeout."""
        for session in self._sessions:
            if session.alive:
                session._client._connection._socket.shutdown(socket.SHUT_RDWR)
                session._die()


class ZooKeeperCluster(RealTimeCluster):
    """Servers whose sessions are with the ZooKeeper at `address`."""

    def __init__(self, folder: Path, address: str) -> None:
        super().__init__(folder)
        self.address = address

    @staticmethod
    async def new_root(address: str) -> str:
        """Return the address with an unused root."""
        root = f"/cluster-{next(_roots)}"
        session = await KazooCoordinator(address).connect()
        await session.create(root)
        await session.close()
        return address + root

    def coordinator(self, client: str, operation_timeout_seconds: float = 0.0) -> SeverableKazooCoordinator:
        return SeverableKazooCoordinator(self.address)
