"""The commands that start, stop, disturb and show the members of a local cluster."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from clickhouse_sim.cli.commands.completers import complete_member
from clickhouse_sim.cli.commands.options import (
    FiniteRange,
    clickhouse_version,
    cluster_folder,
    configured_names,
    deployment,
    output_format,
    watch_option,
)
from clickhouse_sim.cli.commands.serve import server_settings
from clickhouse_sim.cli.commands.zookeeper_address import ZooKeeperAddress
from clickhouse_sim.cli.output.messages import narrate
from replica.protocol.plurals import counted

if TYPE_CHECKING:
    from clickhouse_sim.cli.output.render import Renderer
    from clickhouse_sim.cluster.cluster import Cluster
    from clickhouse_sim.cluster.coordination import Coordination
    from clickhouse_sim.cluster.folder import Link
    from clickhouse_sim.cluster.settings import Settings

_member = click.argument("member", metavar="NAME", shell_complete=complete_member)

_WHAT_NEXT = """Try next:
  chsim sql "CREATE TABLE t (id UInt64, name String)
             ENGINE = ReplicatedMergeTree%s ORDER BY id"
  chsim sql --trace "INSERT INTO t VALUES (1, 'one'), (2, 'two')"
  chsim sql "SELECT count() FROM t" --replica %s
  chsim log; chsim queue
  chsim kill %s; chsim start %s
  chsim down"""


@click.command()
@click.option(
    "--replicas", type=click.IntRange(1, 32), help="Number of replicas of each shard. Default: the saved value, or 3."
)
@click.option("--shards", type=click.IntRange(1, 32), help="Number of shards. Default: the saved value, or 1.")
@click.option(
    "--config",
    multiple=True,
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Take the clusters, macros, settings and profiles from a ClickHouse XML or YAML file, or a directory of "
    "them. Its hosts are never contacted. Repeatable.",
)
@click.option(
    "--session-timeout",
    type=FiniteRange(0.5, 600),
    help="Seconds before an unresponsive replica's session expires. Default: the saved value, or 6.",
)
@click.option(
    "--backend",
    type=click.Choice(["process", "docker"]),
    help="Run members as processes or Docker containers. Default: the saved value, or processes.",
)
@click.option(
    "--coordinator",
    type=click.Choice(["embedded", "zookeeper", "keeper"]),
    help="The embedded coordinator, Apache ZooKeeper, or ClickHouse Keeper (containers only). Default: the "
    "saved value, or embedded.",
)
@click.option("--servers", type=click.Choice(["1", "3"]), help="Number of ZooKeeper or Keeper servers. Default: 1.")
@click.option(
    "--zookeeper",
    type=ZooKeeperAddress(),
    help="Use an existing ZooKeeper or Keeper. The chroot is created if needed.",
)
@click.option(
    "--partitionable/--direct",
    default=None,
    help="Route traffic between processes through a proxy so that chsim partition works. Not needed for "
    "containers. Default: the saved value, or direct.",
)
@clickhouse_version("the saved value, or current")
@deployment(None)
@configured_names
@server_settings
@cluster_folder
def up(
    replicas: int | None,
    session_timeout: float | None,
    backend: str | None,
    coordinator: str | None,
    servers: str | None,
    zookeeper: str | None,
    partitionable: bool | None,
    settings: tuple[tuple[str, str], ...],
    folder: Path,
    clickhouse_version: str | None = None,
    clusters: tuple[str, ...] = (),
    macros: dict[str, str] | None = None,
    shards: int | None = None,
    config: tuple[Path, ...] = (),
    deployment: str | None = None,
) -> None:
    """Start a coordinator and replicas in the background.

    \b
    chsim up --replicas 3
    chsim up --shards 2 --replicas 2
    chsim up --config config.d/cluster.xml
    chsim up --coordinator zookeeper --servers 3
    chsim up --zookeeper 127.0.0.1:2181/chsim
    chsim up --backend docker
    chsim up --partitionable
    chsim up --cluster main --macro region=eu
    chsim up --setting background_fetches_pool_size=1

    Returns when all members are ready. If the directory already has a cluster, it is restarted with its data and
    saved options. A replica that was killed stays read-only until its previous session expires.
    """
    from clickhouse_sim.cluster.settings import Backend
    from clickhouse_sim.terminal.interrupts import terminated_as_interrupted
    from replica.protocol.macros import ConfiguredNames

    names = ConfiguredNames(clusters, macros or {})
    coordination = _coordination(coordinator, servers, zookeeper)
    cluster = _cluster(folder)
    chosen = Backend(backend) if backend else None
    if clickhouse_version:
        settings += (("clickhouse_version", clickhouse_version),)
    with terminated_as_interrupted():
        started = cluster.up(
            replicas,
            session_timeout,
            coordination,
            dict(settings),
            chosen,
            partitionable,
            names,
            shards=shards,
            config=config,
            deployment=deployment,
        )
    last = started.replica_names[-1]
    narrate(_who_coordinates(started, cluster))
    verb = "is" if len(started.replica_names) == 1 else "are"
    narrate(f"{counted(len(started.replica_names), 'replica')} {verb} running: {', '.join(started.replica_names)}.")
    for line in _layout_lines(started):
        narrate(line)
    for name in started.replica_names:
        state = cluster.member(name)
        narrate(_client_addresses(name, state.http, state.native))
    peer = started.topology.shards[0].replicas[-1]
    arguments = "('/clickhouse/tables/{shard}/t', '{replica}')"
    if started.topology.configured.has_replicated_default:
        arguments = ""  # a Replicated database refuses them
    narrate(_WHAT_NEXT % (arguments, peer, last, last))


def _layout_lines(settings: Settings) -> list[str]:
    topology = settings.topology
    lines = [
        f"Cluster {cluster}: " + "; ".join(f"shard {n} is {', '.join(s.replicas)}" for n, s in enumerate(shards, 1))
        for cluster, shards in (topology.clusters or {"default": topology.shards}).items()
    ]
    if topology.configured.has_replicated_default:
        lines.append(f"Deployment: {topology.configured.deployment}")
    for name, label in topology.labels.items():
        macros = {**topology.macros.get(name, {}), "shard": topology.shard_of(name), **settings.macros}
        lines.append(f"{name} stands for {label}, with {', '.join(f'{k}={v}' for k, v in sorted(macros.items()))}")
    return lines + _configured_lines(settings) if settings.layout else []


def _configured_lines(settings: Settings) -> list[str]:
    if not settings.topology.labels:
        return []
    configured = settings.topology.configured
    profile = configured.profile_of("default")
    applied = {
        "Server settings": {"timezone": configured.time_zone, **configured.server, **settings.server_settings},
        "Table settings": configured.merge_tree,
        "Settings of replicated tables": configured.replicated_merge_tree,
        "Default profile": profile.settings or {"": "no settings found"},
        "Macros known for one server only": {
            name: value for name, value in configured.unconfirmed_macros.items() if name not in settings.macros
        },
    }
    return [
        f"{title}: {', '.join(f'{name}={value}' if name else value for name, value in values.items())}"
        for title, values in applied.items()
        if values
    ]


@click.command()
@click.option("--volumes", is_flag=True, help="Containers only: also delete the data and the cluster definition.")
@cluster_folder
def down(volumes: bool, folder: Path) -> None:
    """Stop the cluster, replicas first, and keep its data.

    \b
    chsim down
    """
    try:
        stopped = _cluster(folder).down(data=volumes)
    except KeyboardInterrupt:
        running = _cluster(folder).running_members()
        left = f"Still running or stopping: {', '.join(running)}" if running else "All members have stopped"
        narrate(f"Interrupted. {left}. Repeat the command to finish.")
        raise
    narrate(f"Stopped {', '.join(stopped)}." if stopped else "Nothing was running.")
    if volumes:
        narrate("Removed the volumes and all their data.")


@click.command()
@_member
@cluster_folder
def stop(member: str, folder: Path) -> None:
    """Shut a member down gracefully.

    \b
    chsim stop r2; chsim start r2

    Sends SIGTERM, also to a paused member, and returns when it has exited. A replica closes its session, so it is
    writable as soon as it starts again. A member that still runs after 15 seconds is killed, and the exit code is
    then 1. Stopping a stopped member is not an error.
    """
    from clickhouse_sim.cluster.cluster import Shutdown
    from clickhouse_sim.cluster.errors import ClusterError
    from clickhouse_sim.cluster.runtime import STOP_SECONDS

    match _cluster(folder).stop(member):
        case Shutdown.GRACEFUL:
            narrate(f"Stopped {member}. Start it again with: chsim start {member}")
        case Shutdown.NOT_RUNNING:
            narrate(f"{member} was not running. Start it with: chsim start {member}")
        case Shutdown.KILLED:
            raise ClusterError(
                f"{member} did not shut down in {STOP_SECONDS:g} s and was killed with SIGKILL: see chsim logs "
                f"{member}, and start it again with chsim start {member}"
            )


@click.command()
@_member
@cluster_folder
def kill(member: str, folder: Path) -> None:
    """Crash a member with SIGKILL.

    \b
    chsim kill r2

    A member is a replica, the coordinator or a ZooKeeper server.
    """
    pid = _cluster(folder).kill(member)
    narrate(f"Killed {member} (pid {pid}) with SIGKILL. Start it again with: chsim start {member}")


@click.command()
@_member
@click.option("--no-wait", is_flag=True, help="Return once the process is running, even if its tables are read-only.")
@cluster_folder
def start(member: str, no_wait: bool, folder: Path) -> None:
    """Start a stopped member.

    \b
    chsim start r2

    Returns when the member's tables are writable, and reports what it is waiting for. After a crash, a replica is
    read-only until its previous session expires.
    """
    cluster = _cluster(folder)
    ready = cluster.start(member)
    narrate(f"{member} is listening on {ready.endpoint} (pid {ready.pid}).")
    if url := ready.addresses.get("http"):
        narrate(_client_addresses(member, url, ready.addresses.get("native", "")))
    if not no_wait:
        from clickhouse_sim.cli.actions.writable import wait_until_writable

        wait_until_writable(cluster, member)


@click.command()
@_member
@cluster_folder
def pause(member: str, folder: Path) -> None:
    """Suspend a member to imitate a stall.

    \b
    chsim pause r2

    Sends SIGSTOP to a process, or freezes a container.
    """
    pid = _cluster(folder).pause(member)
    narrate(f"Paused {member} (pid {pid}). Resume it with: chsim resume {member}")


@click.command()
@_member
@cluster_folder
def resume(member: str, folder: Path) -> None:
    """Resume a paused member.

    \b
    chsim resume r2
    """
    pid = _cluster(folder).resume(member)
    narrate(f"Resumed {member} (pid {pid}).")


@click.command()
@_member
@click.argument("other", metavar="[OTHER]", required=False, shell_complete=complete_member)
@cluster_folder
def partition(member: str, other: str | None, folder: Path) -> None:
    """Partition a member from one other member or from all.

    \b
    chsim partition r1                 # from all other members
    chsim partition r1 r2              # these two cannot fetch from each other
    chsim partition r1 coordinator     # from all coordinator servers
    chsim partition zk2                # one server of an ensemble

    Clients can still reach both sides. The partition lasts until chsim heal, even if a member is restarted. A
    cluster of processes must be started with chsim up --partitionable.
    """
    cuts = _cluster(folder).partition(member, other)
    narrate(f"Partitioned: {_links(cuts)}. Reconnect with: chsim heal")


@click.command()
@cluster_folder
def heal(folder: Path) -> None:
    """Remove all network partitions.

    \b
    chsim heal
    """
    mended = _cluster(folder).heal()
    narrate(f"Reconnected: {_links(mended)}." if mended else "There are no network partitions.")


@click.command()
@watch_option
@cluster_folder
@output_format
def status(watch: float | None, folder: Path, renderer: Renderer) -> None:
    """Show each member's state, lag and read-only tables.

    \b
    chsim status --watch 2

    Lag is the number of log entries that a replica has yet to copy or execute. A member that does not respond
    within a few seconds is shown as "does not answer". Backlogs and pending quorum inserts are reported on stderr.
    """
    from clickhouse_sim.cli.actions.status import status_listing
    from clickhouse_sim.cli.output.watch import show

    show(lambda: status_listing(folder), renderer, watch)


@click.command()
@_member
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines until Ctrl-C.")
@click.option(
    "-n",
    "--lines",
    type=click.IntRange(min=0),
    default=100,
    show_default=True,
    help="Number of lines to show from the end.",
)
@cluster_folder
def logs(member: str, follow: bool, lines: int, folder: Path) -> None:
    """Print a member's process log.

    \b
    chsim logs r2 -n 20 -f

    For a table's replication log, use chsim log.
    """
    from clickhouse_sim.cli.actions.logs import show_log

    show_log(_cluster(folder), member, lines, follow)


def _coordination(coordinator: str | None, servers: str | None, zookeeper: str | None) -> Coordination | None:
    """What was asked for; None if nothing was."""
    from clickhouse_sim.cluster.coordination import EmbeddedCoordinator, ExistingZooKeeper, OwnKeeper, OwnZooKeeper

    if zookeeper is not None:
        if coordinator or servers:
            raise click.UsageError(
                "--zookeeper uses an existing service and cannot be combined with --coordinator or --servers."
            )
        return ExistingZooKeeper(zookeeper)
    if servers and coordinator not in ("zookeeper", "keeper"):
        raise click.UsageError("--servers requires --coordinator zookeeper or --coordinator keeper.")
    if coordinator == "zookeeper":
        return OwnZooKeeper(int(servers or 1))
    if coordinator == "keeper":
        return OwnKeeper(int(servers or 1))
    return EmbeddedCoordinator() if coordinator else None


def _who_coordinates(settings: Settings, cluster: Cluster) -> str:
    if not settings.coordinator_names:
        return f"Using the ZooKeeper at {settings.zookeeper}; chsim down will not stop it."
    address = cluster.coordinator_address()
    if not settings.zookeeper:
        return f"The coordinator listens on {address}."
    kind = "Keeper" if settings.keeper else "ZooKeeper"
    return f"{kind} ({', '.join(settings.coordinator_names)}) listens on {address}."


def _links(links: list[Link]) -> str:
    return ", ".join(f"{one} and {other}" for one, other in links)


def _cluster(folder: Path) -> Cluster:
    from clickhouse_sim.cluster.cluster import Cluster
    from clickhouse_sim.cluster.folder import ClusterFolder

    return Cluster(ClusterFolder(folder.absolute()))


def _client_addresses(name: str, http: str, native: str) -> str:
    line = f"  {name}  {http}"
    if native:
        line += f"  native {native}"
    return line
