"""The process of a replica: the real adapters of every port, and a server between them."""

from __future__ import annotations

import asyncio
import logging
import os
import resource
import signal
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from clickhouse_sim.access.credentials import Credentials
from clickhouse_sim.access.secret import exposure_warning, secret_from
from clickhouse_sim.cluster.folder import ClusterFolder, hold, write_ready
from clickhouse_sim.daemons.flight_peers import FlightPeers
from clickhouse_sim.daemons.ports import ddl_port, require_free
from clickhouse_sim.daemons.process_host import ProcessHost, SiblingFolders
from clickhouse_sim.daemons.process_log import log_to_stderr, noting_full_disk
from clickhouse_sim.endpoints.flight.endpoint import ScriptEndpoint
from clickhouse_sim.endpoints.http.listener import HttpListener
from clickhouse_sim.endpoints.native.listener import NativeListener
from clickhouse_sim.endpoints.peers import asked_native, listed_peers, native_in_folder, peers_in_folder
from clickhouse_sim.endpoints.running_queries import RunningQueries
from clickhouse_sim.endpoints.servers import EndpointServers, LocalReplica
from clickhouse_sim.endpoints.service import Service
from clickhouse_sim.faults.injector import Injector
from clickhouse_sim.faults.statements import StatementFaults
from clickhouse_sim.sql.execute.ddl_statements import DispatchedStatements
from clickhouse_sim.sql.query.mirror.server_zone import use_server_zone
from clickhouse_sim.sql.query.view_select import ViewEngine
from clickhouse_sim.sql.servers import Member
from clickhouse_sim.sql.session.context import network_profile
from coordinator.clients.kazoo_client import KazooCoordinator
from coordinator.primitives.addresses import split_address
from replica.api.errors import ClickHouseError, CorruptedData, UnknownFormatVersion
from replica.definition.metadata.settings import ServerSettings
from replica.definition.sql_engine.engine import ENGINE
from replica.definition.sql_engine.port import Limits
from replica.protocol.configured import Configured
from replica.protocol.macros import ConfiguredNames
from replica.protocol.topology import Topology
from replica.server.service.flight_endpoint import Endpoint
from replica.server.service.server import Server, ServerConfig
from replica.storage.parts.disk import LocalDisk
from replica.storage.parts.part_codec import ParquetCodec
from replica.storage.runtime.clock import WallClock
from replica.storage.runtime.environment import Environment, PartSource
from replica.storage.runtime.insert_memory import INSERT_MEMORY
from replica.storage.runtime.randomness import SystemChance
from replica.storage.runtime.workers import ThreadWorkers
from replica.storage.transfer.flight_transfer import FlightTransfer

_log = logging.getLogger(__name__)

_ACTIVATION_SECONDS = 20
_CATCH_UP_SECONDS = 5  # for the ON CLUSTER statements that it has missed
_FILES_PER_QUERY = 4  # the client's socket, channels to the SQL engine and a response buffer


@dataclass(frozen=True, slots=True)
class ReplicaOptions:
    """What `chsim replica serve` is given; the timeout is in seconds.

    `zookeeper` is `host:port[,host:port...][/chroot]`, `listen` host and port; other replicas fetch from
    `interserver_host`, or where that is empty from the host listened on. It speaks to them and to ZooKeeper by way of
    the HTTP `proxy`, if one is named as `host:port`.
    """

    name: str
    shard: str
    zookeeper: str
    folder: Path
    listen: tuple[str, int]
    session_timeout: float
    settings: ServerSettings
    interserver_host: str = ""
    proxy: str = ""
    http: tuple[str, int] | None = None
    http_insecure: bool = False
    peers: dict[str, str] = field(default_factory=dict)
    cluster_folder: Path | None = None
    native: tuple[str, int] | None = None
    native_insecure: bool = False
    names: ConfiguredNames = field(default_factory=ConfiguredNames)
    topology: Topology | None = None

    @property
    def configured(self) -> Configured:
        return self.topology.configured if self.topology else Configured()


def serve(options: ReplicaOptions) -> None:
    """Serve until SIGTERM or SIGINT; `ready.json` in the folder says where, once it does.

    Raises ClusterError when another process serves from the folder, or the address is taken.
    """
    log_to_stderr()
    _apply_limits(options.settings)
    use_server_zone(options.configured.time_zone)
    if options.cluster_folder and options.settings.distributed_ddl_port == ServerSettings().distributed_ddl_port:
        port = ddl_port(ClusterFolder(options.cluster_folder), options.settings.distributed_ddl_port)
        options = replace(options, settings=replace(options.settings, distributed_ddl_port=port))
    options.folder.mkdir(parents=True, exist_ok=True)
    with (
        hold(options.folder / "lock", f"another process is using {options.folder}"),
        noting_full_disk(options.folder),
    ):
        (options.folder / "ready.json").unlink(missing_ok=True)  # of a life that ended by force
        try:
            asyncio.run(_serve(options))
        except (CorruptedData, UnknownFormatVersion) as problem:
            raise type(problem)(f"In {options.folder / 'data'}: {problem.message}") from None


async def _serve(options: ReplicaOptions) -> None:
    told_to_stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, told_to_stop.set)
    host, secret = options.listen[0], secret_from()
    if warning := exposure_warning(f"Replica {options.name}", host, secret):
        _log.warning("%s", warning)
    http = HttpListener(options.folder, options.http, insecure=options.http_insecure)
    native = NativeListener(options.folder, options.native, insecure=options.native_insecure)
    require_free(*options.listen)
    workers, merge_workers = (ThreadWorkers(os.cpu_count() or 1) for _ in range(2))

    # A cancelled fetch holds its thread a little longer than its slot.
    transfer = _KnownTransfer(
        host,
        advertised_host=options.interserver_host or host,
        fetches_at_once=2 * options.settings.background_fetches_pool_size,
        proxy=options.proxy,
        secret=secret,
    )
    environment = _environment(options, workers, transfer)
    parts: Path | None = options.folder / "data" / "data"
    if options.configured.is_cloud:
        parts, environment = None, replace(environment, shared_storage=SiblingFolders(options.folder.parent))
    injector = Injector(ProcessHost(parts), environment.coordinator)
    environment = replace(environment, merge_workers=merge_workers, fault_points=injector)
    topology = _topology(options)
    endpoint = ScriptEndpoint(options.configured, *options.listen, secret)
    port = endpoint.port
    config = ServerConfig(
        options.name,
        options.shard,
        port,
        options.settings,
        names=options.names,
        topology=lambda: topology,
        native_port=split_address(native.address).port,
    )
    server = Server(environment, config)
    endpoint.attach(server)
    service = _service(options, server, endpoint, port, injector)
    endpoint.accept_scripts(service)
    server.ddl_queue.start(DispatchedStatements(service.servers, service.profile))
    running = asyncio.create_task(server.run())
    started = asyncio.create_task(_wait_until_ready(server))
    stopping = asyncio.create_task(told_to_stop.wait())
    serving: list[asyncio.Task[None]] = []
    try:
        await asyncio.wait([running, started, stopping], return_when=asyncio.FIRST_COMPLETED)
        if started.done():
            serving += (asyncio.create_task(each.serve(service)) for each in (http, native))
            write_ready(
                options.folder,
                endpoint=f"{host}:{port}",
                interserver=transfer.address,
                http=http.url,
                native=native.address,
            )
            _log.info(
                "%s is listening on %s:%d, %s and %s (native)", options.name, host, port, http.url, native.address
            )
            await asyncio.wait([running, stopping, *serving], return_when=asyncio.FIRST_COMPLETED)
    finally:
        _log.info("%s is stopping", options.name)
        (options.folder / "ready.json").unlink(missing_ok=True)
        for task in (running, started, stopping):
            task.cancel()
        ended = await asyncio.gather(running, return_exceptions=True)
        await endpoint.stop()
        workers.close()
        merge_workers.close()
        for task in serving:  # last, so that clients receive the results of the final flush
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
    problem = ended[0]
    while isinstance(problem, ExceptionGroup) and len(problem.exceptions) == 1:
        problem = problem.exceptions[0]  # so that a known error, such as a corrupted file, needs no traceback
    if isinstance(problem, Exception):
        raise problem


def _topology(options: ReplicaOptions) -> Topology:
    if options.topology is not None:
        return options.topology
    names = (
        ClusterFolder(options.cluster_folder).settings().replica_names if options.cluster_folder else options.peers
    )
    return Topology.one_shard(list(dict.fromkeys([*names, options.name])))


async def _wait_until_ready(server: Server) -> None:
    await server.started.wait()
    with suppress(TimeoutError):  # a stalled coordinator must not keep clients from reading
        async with asyncio.timeout(_ACTIVATION_SECONDS):
            await server.wait_for_stored_tables()
            await server.ddl_queue.catch_up(_CATCH_UP_SECONDS)
            async with asyncio.timeout(_CATCH_UP_SECONDS):
                for worker in list(server.replicated_databases.values()):
                    with suppress(ClickHouseError):
                        await worker.sync(None)


def _apply_limits(settings: ServerSettings) -> None:
    ENGINE.limits = Limits(settings.sql_engine_max_seconds, settings.sql_engine_max_memory_mib * 2**20)
    INSERT_MEMORY.settings = settings
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = soft + _FILES_PER_QUERY * settings.max_concurrent_queries
    if soft != resource.RLIM_INFINITY:
        with suppress(ValueError, OSError):
            resource.setrlimit(
                resource.RLIMIT_NOFILE, (wanted if hard == resource.RLIM_INFINITY else min(wanted, hard), hard)
            )


def _peer_addresses(options: ReplicaOptions) -> Callable[[], dict[str, str]]:
    folder = options.cluster_folder
    return partial(peers_in_folder, folder, options.name) if folder else partial(listed_peers, options.peers)


def _service(options: ReplicaOptions, server: Server, endpoint: Endpoint, port: int, injector: Injector) -> Service:
    name, peers = options.name, _peer_addresses(options)
    member = Member(name, options.peers.get(name, f"{options.listen[0]}:{port}"), options.shard)
    native = partial(native_in_folder, options.cluster_folder) if options.cluster_folder else asked_native
    servers = EndpointServers(member, LocalReplica(server, endpoint.answer), peers, options.topology, native)
    queries = RunningQueries(options.settings.max_concurrent_queries, server.queries)
    return Service(
        servers,
        Credentials.configured(),
        queries,
        endpoint.answer,
        network_profile(options.settings.clickhouse_version, options.configured),
        observer=StatementFaults(injector, endpoint.answer).observer,
    )


class _KnownTransfer(FlightTransfer):
    """Keeps in mind where other replicas fetch from."""

    address = ""

    async def serve(self, source: PartSource) -> str:
        self.address = await super().serve(source)
        return self.address


def _environment(options: ReplicaOptions, workers: ThreadWorkers, transfer: FlightTransfer) -> Environment:
    return Environment(
        coordinator=KazooCoordinator(
            options.zookeeper,
            session_timeout_seconds=options.session_timeout,
            proxy=options.proxy,
            max_request_bytes=options.settings.keeper_max_request_size,
            multi_read=True,
        ),
        disk=LocalDisk(options.folder / "data"),
        transfer=transfer,
        codec=ParquetCodec(),
        workers=workers,
        clock=WallClock(),
        chance=SystemChance(),
        query_engine=ViewEngine(options.configured.profile.settings),
        peers=FlightPeers(_peer_addresses(options)),
    )
