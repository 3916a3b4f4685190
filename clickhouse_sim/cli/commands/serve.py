"""`coordinator serve` and `replica serve`, which run one member in the foreground."""

from __future__ import annotations

import json
from pathlib import Path
from typing import TYPE_CHECKING

import click

from clickhouse_sim.cli.commands.options import FiniteRange, configured_names
from clickhouse_sim.cli.commands.zookeeper_address import ZooKeeperAddress
from coordinator.primitives.addresses import split_address

if TYPE_CHECKING:
    from replica.protocol.topology import Topology

_data_folder = click.option(
    "--dir", "folder", required=True, type=click.Path(file_okay=False, path_type=Path), help="Data directory."
)


class Address(click.ParamType[tuple[str, int]]):
    name = "host:port"

    def convert(
        self, value: str | tuple[str, int], param: click.Parameter | None, context: click.Context | None
    ) -> tuple[str, int]:
        if isinstance(value, tuple):
            return value
        try:
            host, port = split_address(value)
        except ValueError as problem:
            self.fail(str(problem), param, context)
        return f"[{host}]" if ":" in host else host, port


class _ServerSetting(click.ParamType[tuple[str, str]]):
    """`NAME=VALUE` of a server setting that there is, with a value that it takes."""

    name = "name=value"

    def convert(
        self, value: str | tuple[str, str], param: click.Parameter | None, context: click.Context | None
    ) -> tuple[str, str]:
        from replica.api.errors import ClickHouseError
        from replica.definition.metadata.settings import ServerSettings

        if isinstance(value, tuple):
            return value
        name, equals, text = value.partition("=")
        if not equals:
            self.fail(f"{value!r} is not NAME=VALUE, as in background_fetches_pool_size=4", param, context)
        try:
            ServerSettings.from_text({name: text})
        except ClickHouseError as problem:
            self.fail(problem.message, param, context)
        return name, text


server_settings = click.option(
    "--setting",
    "settings",
    type=_ServerSetting(),
    multiple=True,
    help="A server setting, such as background_fetches_pool_size=4 (docs/reference/settings.md). Repeatable.",
)


def _replica_name(context: click.Context, option: click.Parameter, value: str) -> str:
    from replica.api.errors import BadArguments
    from replica.protocol.znodes import checked_replica_name

    try:
        return checked_replica_name(value)
    except BadArguments as problem:
        raise click.BadParameter(problem.message) from None


def _layout(context: click.Context, option: click.Parameter, text: str | None) -> Topology | None:
    if text is None:
        return None
    from replica.protocol.topology import Topology

    try:
        return Topology.from_record(json.loads(text))
    except (ValueError, RecursionError) as problem:
        raise click.BadParameter(f"{problem}.") from None


def _peers(context: click.Context, option: click.Parameter, values: tuple[str, ...]) -> dict[str, str]:
    pairs = [value.partition("=") for value in values]
    if not all(name and address for name, _, address in pairs):
        raise click.BadParameter("expected NAME=HOST:PORT, as in r2=127.0.0.1:9002")
    return {name: "{}:{}".format(*Address().convert(address, option, context)) for name, _, address in pairs}


@click.group()
def coordinator() -> None:
    """Run the ZooKeeper-compatible coordinator.

    \b
    chsim coordinator serve --dir coordinator
    """


@coordinator.command("serve")
@click.option(
    "--listen",
    type=Address(),
    default="127.0.0.1:2181",
    show_default=True,
    help="Address to listen on. Port 0 picks a free port.",
)
@_data_folder
@click.option(
    "--tick-ms",
    type=click.IntRange(10, 60_000),
    default=2000,
    show_default=True,
    help="ZooKeeper's tickTime. Session timeouts range from 2 to 20 ticks.",
)
def serve_coordinator(listen: tuple[str, int], folder: Path, tick_ms: int) -> None:
    """Run in the foreground until SIGTERM.

    \b
    chsim coordinator serve --listen 127.0.0.1:2181 --dir coordinator
    """
    from clickhouse_sim.daemons.coordinator import serve

    serve(listen, folder, tick_ms)


@click.group()
def replica() -> None:
    """Run a single replica server.

    \b
    chsim replica serve --name r1 --zookeeper 127.0.0.1:2181 --dir r1
    """


@replica.command("serve")
@click.option("--name", required=True, callback=_replica_name, help="Value of the {replica} macro.")
@click.option(
    "--zookeeper", required=True, type=ZooKeeperAddress(), help="Coordinator address. The chroot must exist."
)
@_data_folder
@click.option("--shard", help="Value of the {shard} macro. Default: the shard's number in --layout, or 01.")
@click.option(
    "--layout",
    metavar="JSON",
    callback=_layout,
    help='The servers of each shard, as in {"shards": [{"replicas": ["r1"]}, {"replicas": ["r2"]}]}. '
    "Default: this server and its peers are one shard.",
)
@click.option(
    "--listen", type=Address(), default="127.0.0.1:0", show_default=True, help="Address to listen on for clients."
)
@click.option(
    "--interserver-host",
    metavar="HOST",
    default="",
    help="Host that other replicas fetch from, if different from the listen address (such as 0.0.0.0).",
)
@click.option(
    "--proxy",
    type=Address(),
    help="HTTP CONNECT proxy for connections to the coordinator and other replicas.",
)
@click.option(
    "--session-timeout",
    type=FiniteRange(0.5, 600),
    default=30.0,
    show_default=True,
    help="Session timeout in seconds.",
)
@click.option(
    "--http",
    type=Address(),
    help="Address of the HTTP interface. Default: a free loopback port, kept across restarts.",
)
@click.option("--http-insecure", is_flag=True, help="Allow a non-loopback --http address without CHSIM_SECRET.")
@click.option(
    "--native",
    type=Address(),
    help="Address of the native TCP protocol. Default: a free loopback port, kept across restarts.",
)
@click.option("--native-insecure", is_flag=True, help="Allow a non-loopback --native address without CHSIM_SECRET.")
@click.option(
    "--peer",
    "peers",
    metavar="NAME=HOST:PORT",
    multiple=True,
    callback=_peers,
    help="A server for ON CLUSTER and Distributed tables, with its --listen address. Repeatable.",
)
@click.option(
    "--cluster-dir",
    type=click.Path(file_okay=False, path_type=Path),
    help="Find the other servers in this directory of chsim up, instead of --peer.",
)
@configured_names
@server_settings
def serve_replica(
    name: str,
    zookeeper: str,
    folder: Path,
    shard: str | None,
    listen: tuple[str, int],
    interserver_host: str,
    proxy: tuple[str, int] | None,
    session_timeout: float,
    http: tuple[str, int] | None,
    http_insecure: bool,
    native: tuple[str, int] | None,
    native_insecure: bool,
    peers: dict[str, str],
    cluster_dir: Path | None,
    settings: tuple[tuple[str, str], ...],
    clusters: tuple[str, ...] = (),
    macros: dict[str, str] | None = None,
    layout: Topology | None = None,
) -> None:
    """Run in the foreground until SIGTERM.

    \b
    chsim replica serve --name r1 --zookeeper 127.0.0.1:2181 --dir r1
    """
    from clickhouse_sim.daemons.replica import ReplicaOptions, serve
    from replica.definition.metadata.settings import ServerSettings
    from replica.protocol.macros import ConfiguredNames

    if layout is not None:
        needed = {name} if cluster_dir else {name, *peers}
        if not needed <= set(layout.servers) or not (cluster_dir or set(layout.servers) <= needed):
            raise click.UsageError("--layout must name this server and each --peer, and no other server.")
    chosen = ServerSettings.from_text({**(layout.configured.server if layout else {}), **dict(settings)})
    by_way_of = "{}:{}".format(*proxy) if proxy else ""
    serve(
        ReplicaOptions(
            name,
            shard or (layout.shard_of(name) if layout else "01"),
            zookeeper,
            folder,
            listen,
            session_timeout,
            chosen,
            interserver_host,
            by_way_of,
            http=http,
            http_insecure=http_insecure,
            native=native,
            native_insecure=native_insecure,
            peers=peers,
            cluster_folder=cluster_dir,
            names=ConfiguredNames(clusters, macros or {}),
            topology=layout,
        )
    )
