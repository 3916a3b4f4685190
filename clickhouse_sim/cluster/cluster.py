"""Start, find, kill, partition and stop the coordinator and replicas of a cluster."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from signal import SIGINT, SIGTERM
from types import MappingProxyType

from clickhouse_sim.cluster import runtime, zookeeper
from clickhouse_sim.cluster.client_ports import NATIVE, recorded_port
from clickhouse_sim.cluster.coordination import (
    Coordination,
    EmbeddedCoordinator,
    coordination_of,
    require_same,
    with_coordination,
)
from clickhouse_sim.cluster.errors import ClusterError, ClusterUnreachable
from clickhouse_sim.cluster.folder import ClusterFolder, Link, Ready, link_between
from clickhouse_sim.cluster.layout import (
    ConfigPaths,
    chosen_topology,
    deployed,
    has_same_servers,
    require_own_shard_macro,
    with_default_macros_of,
)
from clickhouse_sim.cluster.process_runtime import (
    NO_NETWORK,
    Launcher,
    ProcessRuntime,
    member_command,
    stop_processes,
)
from clickhouse_sim.cluster.runtime import Condition, MemberState, Runtime
from clickhouse_sim.cluster.secret_check import record_secret, require_recorded_secret
from clickhouse_sim.cluster.settings import COORDINATOR, LOOPBACK, ZOOKEEPER, Backend, Settings
from clickhouse_sim.terminal.interrupts import signals_held
from replica.protocol.macros import ConfiguredNames
from replica.protocol.plurals import counted
from replica.protocol.topology import Topology

DEFAULT_SESSION_TIMEOUT = 6.0


class Shutdown(Enum):
    """How `Cluster.stop` ended a member."""

    GRACEFUL = auto()
    KILLED = auto()  # it had not exited STOP_SECONDS after SIGTERM
    NOT_RUNNING = auto()


@dataclass(frozen=True, slots=True)
class Cluster:
    """The cluster in a folder. Every change holds the folder's lock."""

    folder: ClusterFolder
    command: Launcher = member_command

    # --- changes ---------------------------------------------------------------------------------------------

    def up(
        self,
        replicas: int | None = None,
        session_timeout: float | None = None,
        coordination: Coordination | None = None,
        server_settings: Mapping[str, str] = MappingProxyType({}),
        backend: Backend | None = None,
        partitionable: bool | None = None,
        names: ConfiguredNames | None = None,
        *,
        shards: int | None = None,
        config: ConfigPaths = (),
        deployment: str | None = None,
    ) -> Settings:
        """Start a new cluster, or restart the one in this folder, and return when every member is ready.

        Omitted options keep their last values. A new cluster has 3 replicas, a session timeout of 6 seconds, the
        embedded coordinator, directly connected processes and default server settings. Network partitions are
        removed. `names` are added to the saved ones. Each of the `shards` has `replicas` servers; alternatively,
        ClickHouse's configuration files in `config` describe the clusters.

        Raises ClusterError if the cluster is running or has another topology, coordinator, backend or value of
        a macro, or if a member fails to start; the started members are then stopped. Raises ClusterUnreachable, with
        nothing started, if the external ZooKeeper does not respond or the backend is unavailable.
        """
        with self.folder.locked():
            is_new = not self.folder.has_cluster()
            topology = self._topology_for(replicas, shards, config, names or ConfiguredNames(), deployment)
            if topology.configured.is_cloud and backend is Backend.DOCKER:
                raise ClusterError(
                    "Containers do not share their storage, which --deployment cloud needs: use processes"
                )
            settings = self._settings_for(topology, session_timeout, coordination, backend)
            settings = replace(
                settings,
                server_settings={**settings.server_settings, **server_settings},
                partitionable=settings.partitionable if partitionable is None else partitionable,
            )
            settings = _with_names(settings, names or ConfiguredNames(), is_new=is_new)
            members = self._runtime(settings)
            if is_new:
                members.require_nothing_left()
            running = [name for name in settings.members if _runs(members.state(name))]
            if running:
                raise ClusterError(self._running_already(settings, running))
            if not settings.coordinator_names:
                _require_answer(settings.zookeeper)
            record_secret(self.folder)
            members.prepare()
            self.folder.write_settings(settings)
            self.folder.write_cuts([])
            try:
                members.start(settings.coordinator_names)
                if settings.coordinator_names and settings.zookeeper:
                    # All of them run, but have they found each other?
                    zookeeper.prepare(members.coordinator_address(), runtime.READY_SECONDS)
                members.start(settings.replica_names)
            except BaseException:
                with signals_held(SIGINT, SIGTERM):
                    _stop(settings, members)
                    members.clear(data=is_new and settings.backend is Backend.DOCKER)
                    if is_new:
                        self.folder.forget_cluster()
                raise
            return settings

    def start(self, member: str) -> Ready:
        """Start a stopped member.

        Raises ClusterError, and ClusterUnreachable for a replica if no coordinator is running.
        """
        with self.folder.locked():
            self.folder.require_member(member)
            settings = self.folder.settings()
            members = self._runtime(settings)
            state = members.state(member)
            if state.condition is Condition.PAUSED:
                raise ClusterError(f"{member} is paused: resume it with chsim resume {member}")
            if _runs(state):
                raise ClusterError(f"{member} is already running")
            if member in settings.replica_names:
                _require_coordination(settings, members, member)
                if settings.backend is Backend.PROCESS:  # a container keeps the environment that it was created with
                    require_recorded_secret(self.folder)
            return members.start([member])[0]

    def stop(self, member: str) -> Shutdown:
        """Shut a member down as `down` does, even a paused one, and return once it has exited.

        A replica closes its session on the way, so that its next start need not wait for the session to expire.
        Raises UnknownMember and ClusterError.
        """
        with self.folder.locked():
            self.folder.require_member(member)
            members = self._runtime(self.folder.settings())
            if not _runs(members.state(member)):
                return Shutdown.NOT_RUNNING
            return Shutdown.GRACEFUL if members.shut_down(member) else Shutdown.KILLED

    def kill(self, member: str) -> int:
        """Kill a member with SIGKILL, so that it cannot clean up, and return its pid. Raises ClusterError."""
        with self.folder.locked():
            return self._with_running(member).kill(member)

    def pause(self, member: str) -> int:
        """Suspend a member until `resume`, to imitate a long stall, and return its pid. Raises ClusterError."""
        with self.folder.locked():
            members = self._with_running(member)
            if members.state(member).condition is Condition.PAUSED:
                raise ClusterError(f"{member} is already paused: resume it with chsim resume {member}")
            return members.pause(member)

    def resume(self, member: str) -> int:
        """Resume a paused member and return its pid. Raises ClusterError."""
        with self.folder.locked():
            members = self._with_running(member)
            if members.state(member).condition is not Condition.PAUSED:
                raise ClusterError(f"{member} is not paused")
            return members.resume(member)

    def partition(self, member: str, other: str | None = None) -> list[Link]:
        """Partition a member from another, or from all others, until `heal`. Return all links that are now down.

        Clients still reach both sides. `coordinator` means all servers of an ensemble. The partition survives
        restarts. Raises UnknownMember, and ClusterError if the backend cannot partition its members.
        """
        with self.folder.locked():
            settings = self.folder.settings()
            one = _named(settings, self.folder, member)
            everybody = (*settings.coordinators.values(), *settings.replica_names)
            others = _named(settings, self.folder, other) if other else everybody
            added = {link_between(end, far) for end in one for far in others if far not in one}
            if not added:
                raise ClusterError(f"there is no other member to partition {member} from")
            members = self._runtime(settings)
            if not any(_runs(members.state(name)) for name in settings.members):
                raise ClusterError("no member is running: start the cluster with chsim up")
            cuts = sorted({*self.folder.cuts(), *added})
            self._cut(members, cuts)
            return cuts

    def heal(self) -> list[Link]:
        """Remove all network partitions and return the links that were down."""
        with self.folder.locked():
            members = self._runtime(self.folder.settings())
            cuts = self.folder.cuts()
            self._cut(members, [])
            return cuts

    def down(self, *, data: bool = False) -> list[str]:
        """Stop every member, the coordinator last, and remove network partitions. Return the members that ran.

        With `data`, also remove the containers' volumes and the cluster's settings. If the backend has no volumes,
        that raises ClusterError and stops nothing.
        """
        try:
            settings = self.folder.settings()
        except ClusterError as problem:
            # The pid files are enough to stop processes, so a damaged cluster.json does not strand them.
            if stopped := stop_processes(self.folder, self.folder.members_with_pid_files()):
                raise ClusterError(f"Stopped {', '.join(stopped)}, but {problem}") from None
            raise
        with self.folder.locked():
            members = self._runtime(settings)
            if data and settings.backend is Backend.PROCESS:
                raise ClusterError(f"there are no volumes to remove: the data is in {self.folder.root}")
            stopped = _stop(settings, members)
            members.clear(data=data)
            self.folder.write_cuts([])
            if data:
                self.folder.forget_cluster()
            return stopped

    # --- questions -------------------------------------------------------------------------------------------

    def status(self) -> list[MemberState]:
        """Return the state of every member. An external ZooKeeper is included, without a pid."""
        settings = self.folder.settings()
        states = list(map(self._runtime(settings).state, settings.members))
        if settings.coordinator_names:
            return states
        condition = Condition.SERVES if zookeeper.serves(settings.zookeeper) else Condition.STOPPED
        foreign = MemberState(ZOOKEEPER, condition, pid=None, endpoint=settings.zookeeper, interserver="", log="")
        return [foreign, *states]

    def network_notes(self) -> list[str]:
        """Return one sentence for each network problem between members."""
        if ProcessRuntime(self.folder, self.folder.settings(), self.command).has_lost_network():
            return [f"Members cannot communicate: {NO_NETWORK}"]
        return [f"Partitioned: {one} and {other}. Reconnect with: chsim heal" for one, other in self.folder.cuts()]

    def running_members(self) -> list[str]:
        """Return the members that have a process, whether or not they serve."""
        settings = self.folder.settings()
        members = self._runtime(settings)
        return [name for name in settings.members if _runs(members.state(name))]

    def living_replicas(self) -> dict[str, str]:
        """Return the endpoint address of every running replica, by name."""
        settings = self.folder.settings()
        states = map(self._runtime(settings).state, settings.replica_names)
        return {state.name: state.endpoint for state in states if state.running}

    def coordinator_address(self) -> str:
        """Return the coordinator's address. Raises ClusterUnreachable if none of its members is running."""
        settings = self.folder.settings()
        members = self._runtime(settings)
        names = settings.coordinator_names
        if names and not any(_runs(members.state(name)) for name in (*names, *settings.replica_names)):
            raise ClusterUnreachable("the cluster is not running: start it with chsim up")
        if names == (COORDINATOR,):
            return _serving(members.state(COORDINATOR), "the coordinator")
        if names and not any(members.state(name).running for name in names):
            raise ClusterUnreachable(f"none of {', '.join(names)} is running: start one with chsim start {names[0]}")
        return members.coordinator_address()

    def chosen_replica(self, name: str | None) -> tuple[str, str]:
        """Return the name and endpoint of the named replica, or of the first running one if `name` is None.

        Raises UnknownMember, and ClusterUnreachable if the replica is not running.
        """
        if name is None:
            living = self.living_replicas()
            if not living:
                raise ClusterUnreachable(
                    "no replica is running: start the cluster with chsim up, or one replica with chsim start r1"
                )
            return next(iter(living.items()))
        self.folder.require_replica(name)
        return name, _serving(self.member(name), name)

    def member(self, name: str) -> MemberState:
        """Return a member's state. Raises UnknownMember."""
        self.folder.require_member(name)
        return self._runtime(self.folder.settings()).state(name)

    def native_address(self, name: str) -> str:
        """Return where a replica speaks the native protocol, or will when it starts again; empty if unknown."""
        port = recorded_port(NATIVE.file(self.folder.data(name)))
        return self.member(name).native or (f"{LOOPBACK}:{port}" if port else "")

    def log(self, name: str, lines: int, *, follow: bool = False) -> Iterator[str]:
        """Yield the last lines of a member's log, and with `follow` the lines that it adds.

        Raises UnknownMember, and ClusterError if the member has never run.
        """
        self.folder.require_member(name)
        return self._runtime(self.folder.settings()).log(name, lines, follow)

    # --- how -------------------------------------------------------------------------------------------------

    def _runtime(self, settings: Settings) -> Runtime:
        match settings.backend:
            case Backend.PROCESS:
                return ProcessRuntime(self.folder, settings, self.command)
            case Backend.ELSEWHERE:
                from clickhouse_sim.cluster.elsewhere_runtime import ElsewhereRuntime

                return ElsewhereRuntime(settings)
        from clickhouse_sim.cluster.container_runtime import ContainerRuntime  # the engine's client takes its time

        return ContainerRuntime(self.folder, settings)

    def _cut(self, members: Runtime, links: list[Link]) -> None:
        """What is cut and what the folder says of it change together."""
        with signals_held(SIGINT, SIGTERM):
            members.cut(links)
            self.folder.write_cuts(links)

    def _with_running(self, member: str) -> Runtime:
        """What runs the member. Raises UnknownMember, and ClusterError when it does not run."""
        self.folder.require_member(member)
        members = self._runtime(self.folder.settings())
        if not _runs(members.state(member)):
            raise ClusterError(f"{member} is not running")
        return members

    def _topology_for(
        self,
        replicas: int | None,
        shards: int | None,
        config: ConfigPaths,
        names: ConfiguredNames,
        deployment: str | None = None,
    ) -> Topology:
        """A cluster keeps its topology: with another, rows and znodes would belong to the wrong servers.

        Settings and profiles may change, as at a restart of ClickHouse.
        """
        if not self.folder.has_cluster():
            return deployed(chosen_topology(replicas, shards, config, names), deployment or "default")
        known = self.folder.settings().topology
        require_own_shard_macro(known, names)
        has_shards, has_replicas = len(known.shards), len(known.shards[0].replicas)
        given, saved = known, known.configured.deployment
        if config:
            given = with_default_macros_of(known, deployed(chosen_topology(replicas, shards, config, names), saved))
        if deployment not in (None, saved):
            differs, flag = f"with the deployment {saved}", "deployment"
        elif given.configured.time_zone != known.configured.time_zone:
            differs, flag = f"with the timezone {known.configured.time_zone}", "config"
        elif not has_same_servers(given, known):
            differs, flag = "with another topology or other macros", "config"
        elif shards not in (None, has_shards):
            differs, flag = f"of {counted(has_shards, 'shard')}, not {shards}", "shards"
        elif replicas not in (None, has_replicas):
            where = " in each shard" if has_shards > 1 else ""
            differs, flag = f"of {counted(has_replicas, 'replica')}{where}, not {replicas}", "replicas"
        else:
            return given
        raise ClusterError(
            f"{self.folder.root} holds a cluster {differs}: omit --{flag} to restart it, or choose another "
            "directory with --dir"
        )

    def _settings_for(
        self,
        topology: Topology,
        session_timeout: float | None,
        coordination: Coordination | None,
        backend: Backend | None,
    ) -> Settings:
        if not self.folder.has_cluster():
            is_plain = topology == Topology.one_shard(topology.servers)
            new = Settings(
                *(len(topology.servers), session_timeout or DEFAULT_SESSION_TIMEOUT, 0),
                backend=backend or Backend.PROCESS,
                project=self.folder.project,
                layout={} if is_plain else topology.record(),
            )
            return with_coordination(new, coordination or EmbeddedCoordinator())
        known = self.folder.settings()
        if backend not in (None, known.backend):
            raise ClusterError(
                f"{self.folder.root} holds a cluster whose backend is {known.backend}, not {backend}: omit "
                "--backend to restart it, or choose another directory with --dir"
            )
        was = coordination_of(known)
        require_same(was, coordination or was)
        again = replace(known, session_timeout=session_timeout or known.session_timeout)
        again = replace(again, layout=known.layout and topology.record())
        if known.backend is not Backend.PROCESS:
            return again  # names in a network of their own stay as they are
        return with_coordination(again, coordination or was)

    def _running_already(self, settings: Settings, running: list[str]) -> str:
        """Why `up` has nothing to do, or what is to be done instead."""
        down = [member for member in settings.members if member not in running]
        if not down:
            stop = "docker compose down" if settings.backend is Backend.COMPOSE else "chsim down"
            return (
                f"a cluster is running in {self.folder.root} ({', '.join(running)}):"
                f" see chsim status, or stop it with {stop}"
            )
        commands = "; ".join(f"chsim start {member}" for member in down)
        return (
            f"the cluster in {self.folder.root} is partly running: {', '.join(running)} {_is_or_are(running)} up, "
            f"{', '.join(down)} {_is_or_are(down)} down. Start the stopped members with: {commands}"
        )


def _with_names(settings: Settings, names: ConfiguredNames, *, is_new: bool) -> Settings:
    """A macro keeps its value: with another, replicas would not find the znodes of their tables."""
    current = {} if is_new else {**settings.topology.macros_of("r1"), **settings.macros}
    for name, value in names.macros.items():
        if current.get(name, value) != value:
            raise ClusterError(
                f"the macro {{{name}}} is {current[name]!r} in this cluster, and the paths of its tables may depend "
                f"on that. Omit --macro {name}, or start a new cluster with another --dir"
            )
    clusters = sorted({*settings.clusters, *names.clusters})
    return replace(settings, clusters=clusters, macros={**settings.macros, **names.macros})


def _runs(state: MemberState) -> bool:
    return state.condition is not Condition.STOPPED


def _stop(settings: Settings, members: Runtime) -> list[str]:
    """Stop all replicas, then the coordinator. Return the names of the members that were running."""
    return members.stop(settings.replica_names) + members.stop(settings.coordinator_names)


def _serving(state: MemberState, called: str) -> str:
    """Its endpoint. Raises ClusterUnreachable when it does not serve."""
    match state.condition:
        case Condition.SERVES:
            return state.endpoint
        case Condition.PAUSED:
            raise ClusterUnreachable(f"{called} is paused: resume it with chsim resume {state.name}")
        case Condition.STARTING:
            raise ClusterUnreachable(f"{called} is starting: try again")
    if state.why_stopped:
        raise ClusterUnreachable(f"{called} {state.why_stopped}")
    raise ClusterUnreachable(f"{called} is not running: start it with chsim start {state.name}")


def _require_coordination(settings: Settings, members: Runtime, replica: str) -> None:
    names = settings.coordinator_names
    if names and not any(_runs(members.state(name)) for name in names):
        if why := members.state(names[0]).why_stopped:
            raise ClusterUnreachable(f"{replica} needs the coordinator, which {why}")
        ensemble = "Keeper" if settings.keeper else "ZooKeeper"
        who = (
            f"{ensemble}, which has no running server"
            if settings.zookeeper
            else "the coordinator, which is not running"
        )
        raise ClusterUnreachable(f"{replica} needs {who}: chsim start {names[0]}")


def _named(settings: Settings, folder: ClusterFolder, name: str) -> tuple[str, ...]:
    """The members that are meant. Raises UnknownMember."""
    if name == COORDINATOR or (name == ZOOKEEPER and not settings.coordinator_names):
        return settings.coordinator_names or (ZOOKEEPER,)
    folder.require_member(name)
    return (name,)


def _require_answer(address: str) -> None:
    """Raises ClusterUnreachable."""
    from coordinator.api import CoordinationError  # asyncio is slow to import

    try:
        zookeeper.prepare(address)
    except CoordinationError as problem:
        raise ClusterUnreachable(
            f"The ZooKeeper at {address} cannot be used, so nothing was started: {problem}"
        ) from None


def _is_or_are(names: Sequence[str]) -> str:
    return "is" if len(names) == 1 else "are"
