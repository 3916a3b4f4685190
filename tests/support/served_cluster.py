"""A cluster folder for `chsim` whose replicas are real servers behind real endpoints, all in the test's process."""

from __future__ import annotations

import asyncio
import json
import os
import threading
from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import pytest
from click.testing import CliRunner, Result

from clickhouse_sim.access.credentials import Credentials
from clickhouse_sim.cli.main import main
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.processes import ProcessId, start_of
from clickhouse_sim.cluster.settings import COORDINATOR, Settings
from clickhouse_sim.endpoints.flight.endpoint import ScriptEndpoint
from clickhouse_sim.endpoints.peers import peers_in_folder
from clickhouse_sim.endpoints.running_queries import RunningQueries
from clickhouse_sim.endpoints.servers import EndpointServers, LocalReplica
from clickhouse_sim.endpoints.service import Service
from clickhouse_sim.sql.servers import Member
from clickhouse_sim.sql.session.context import cli_profile
from clickhouse_sim.throwaway.replica_host import ReplicaHost, owned_task
from clickhouse_sim.throwaway.replica_set import ReplicaSet
from coordinator.api import Session
from coordinator.clients.kazoo_client import KazooCoordinator
from coordinator.clients.local_client import LocalCoordinator
from coordinator.service.server import CoordinatorServer
from replica.api.causes import CAUSES
from replica.definition.metadata.settings import ServerSettings
from replica.protocol.configured import Configured
from replica.protocol.topology import Topology
from replica.server.service.server import Server, ServerConfig
from replica.storage.runtime.environment import Environment
from replica.storage.runtime.workers import ThreadWorkers

T = TypeVar("T")


class ServerLoop:
    """An event loop in its own thread, so that a synchronous test can be the client."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.loop.set_task_factory(owned_task)
        self._thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self._thread.start()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self.loop).result(60)

    def close(self) -> None:
        self.run(self.loop.shutdown_default_executor())
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join(10)
        self.loop.close()


class _Link:
    """A replica's connection to the coordinator. New sessions wait while it is down."""

    def __init__(self, coordinator: LocalCoordinator) -> None:
        self.coordinator = coordinator
        self.is_up = asyncio.Event()
        self.is_up.set()

    async def connect(self) -> Session:
        await self.is_up.wait()
        return await self.coordinator.connect()


class _Hosted:
    """Runs a server's methods inside its host, which can then end the tasks that they start."""

    def __init__(self, host: ReplicaHost) -> None:
        self._host = host

    def __getattr__(self, name: str) -> Callable[..., Coroutine[Any, Any, Any]]:
        async def inside(causes, arguments, options):
            CAUSES.set(causes)  # the host has its own context
            return await getattr(self._host.server, name)(*arguments, **options)

        async def call(*arguments, **options):
            return await self._host.call(inside(CAUSES.get(), arguments, options))

        return call


class ServedCluster:
    """Replicas r1 and r2, with disks in memory. They replicate through an in-process coordinator.

    `chsim` cannot reach that coordinator, and reports it as stopped. With `zookeeper`, they use the
    coordinator at that address instead.
    """

    def __init__(self, folder: ClusterFolder, loop: ServerLoop, workers: ThreadWorkers, zookeeper: str = "") -> None:
        self.zookeeper = zookeeper
        self.folder = folder
        self.servers: dict[str, Server] = {}
        self.run = loop.run
        self._links: dict[str, _Link] = {}
        self._endpoints: list[ScriptEndpoint] = []
        self.run(self._start(workers))

    def chsim(self, *arguments: str, stdin: str | None = None) -> Result:
        return CliRunner().invoke(main, list(arguments), env={"CHSIM_DIR": str(self.folder.root)}, input=stdin)

    def records(self, *arguments: str) -> list[dict[str, Any]]:
        result = self.chsim(*arguments)
        assert result.exit_code == 0, result.stderr
        return [json.loads(line) for line in result.stdout.splitlines()]

    def configure(self, configured: Configured) -> None:
        """Change the configuration of the folder and of the replicas' scripts, as `chsim up --config` would."""
        topology = replace(Topology.one_shard(["r1", "r2"]), configured=configured)
        self.folder.write_settings(replace(self.folder.settings(), layout=topology.record()))
        for endpoint in self._endpoints:
            endpoint._profile = cli_profile(configured)

    def tables(self, name: str) -> list[str]:
        """Return the names of a replica's tables."""
        return [each.name for each in self.servers[name].stored_tables()]

    def bury(self, name: str) -> None:
        """Make the folder report the replica's process as dead. The server itself keeps running."""
        self.folder.write_process(name, ProcessId(2**22 - 1, "long ago"))

    def before_insert(self, name: str, stub: Callable[[int], Coroutine[Any, Any, None]]) -> None:
        """Await `stub(block number)` before the replica inserts a block. It may raise or wait."""
        insert = self.servers[name].insert

        async def stubbed(request: Any) -> Any:
            await stub(request.source_number)
            return await insert(request)

        self.servers[name].insert = stubbed

    def session(self, name: str) -> Session:
        """Open another session at the replica's coordinator."""
        return self.run(self._links[name].connect())

    def disconnect(self, name: str) -> None:
        """End the replica's session. Its tables are read-only until `reconnect`."""

        async def sever() -> None:
            self._links[name].is_up.clear()
            self._links[name].coordinator.sever()

        self.run(sever())

    def reconnect(self, name: str) -> None:
        """Let the replica open a session, and wait until its tables are writable."""

        async def heal() -> None:
            self._links[name].is_up.set()
            await self._replicas.start(name)

        self.run(heal())

    async def _start(self, workers: ThreadWorkers) -> None:
        self._replicas = ReplicaSet(("r1", "r2"), ServerSettings(), workers, self._make_server)
        await self._replicas.heal()
        for name, host in self._replicas.running.items():
            self._endpoints.append(endpoint := ScriptEndpoint(Configured()))
            member, server = Member(name, f"127.0.0.1:{endpoint.port}"), _Hosted(host)
            peers = partial(peers_in_folder, self.folder.root, name)
            servers = EndpointServers(member, LocalReplica(server, endpoint.answer), peers)
            queries = RunningQueries(ServerSettings().max_concurrent_queries, host.server.queries)
            endpoint.attach(server)
            endpoint.accept_scripts(Service(servers, Credentials.configured(), queries, endpoint.answer))
            _write_running(self.folder, name, member.address)

    def _make_server(self, environment: Environment, config: ServerConfig) -> Server:
        coordinator = KazooCoordinator(self.zookeeper) if self.zookeeper else environment.coordinator
        link = self._links[config.name] = _Link(coordinator)
        self.servers[config.name] = Server(replace(environment, coordinator=link), config)
        return self.servers[config.name]

    async def stop(self) -> None:
        await asyncio.gather(*(each.stop() for each in self._endpoints))
        await self._replicas.close()


def _write_running(folder: ClusterFolder, member: str, address: str) -> None:
    """Register this process as the member."""
    folder.write_process(member, ProcessId(os.getpid(), start_of(os.getpid()) or ""))
    folder.data(member).mkdir()
    ready = {"pid": os.getpid(), "addresses": {"endpoint": address}}
    (folder.data(member) / "ready.json").write_text(json.dumps(ready))


@pytest.fixture
def server_loop() -> Iterator[ServerLoop]:
    with closing(ServerLoop()) as loop:
        yield loop


@contextmanager
def serving(tmp_path: Path, server_loop: ServerLoop, zookeeper: str = "") -> Iterator[ServedCluster]:
    folder = ClusterFolder(tmp_path / "cluster")
    with folder.locked():
        folder.write_settings(Settings(replicas=2, session_timeout=1.0, coordinator_port=1))
    with closing(ThreadWorkers(2)) as workers:
        cluster = ServedCluster(folder, server_loop, workers, zookeeper)
        if zookeeper:
            _write_running(folder, COORDINATOR, zookeeper)
        try:
            yield cluster
        finally:
            server_loop.run(cluster.stop())


@pytest.fixture
def served_cluster(tmp_path: Path, server_loop: ServerLoop) -> Iterator[ServedCluster]:
    with serving(tmp_path, server_loop) as cluster:
        yield cluster


@pytest.fixture
def connected_cluster(tmp_path: Path, server_loop: ServerLoop) -> Iterator[ServedCluster]:
    """The replicas and `chsim` share a TCP coordinator. Both replicas have table t, at /t."""
    server = CoordinatorServer("127.0.0.1:0", tmp_path / "journal")
    server_loop.run(server.start())
    with serving(tmp_path, server_loop, server.address) as cluster:
        cluster.records(
            "sql", "CREATE TABLE t (id UInt64) ENGINE = ReplicatedMergeTree('/t', '{replica}') ORDER BY id"
        )
        yield cluster
    server_loop.run(server.stop())


@pytest.fixture
def coordinated_cluster(served_cluster: ServedCluster, tmp_path: Path) -> Iterator[ServedCluster]:
    """Adds a TCP coordinator for `chsim` to read. The replicas do not use it, so only the test changes its znodes."""
    server = CoordinatorServer("127.0.0.1:0", tmp_path / "journal", tick_ms=500)
    served_cluster.run(server.start())
    _write_running(served_cluster.folder, COORDINATOR, server.address)
    yield served_cluster
    served_cluster.run(server.stop())
