"""The options that select what the inspection commands read."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import fields
from functools import wraps
from pathlib import Path
from typing import Any

import click

from clickhouse_sim.cli.commands.options import FiniteRange, cluster_folder
from clickhouse_sim.cli.commands.zookeeper_address import ZooKeeperAddress

_FILE = click.Path(exists=True, dir_okay=False, path_type=Path)
_OPTIONS = (
    cluster_folder,
    click.option(
        "--zookeeper",
        type=ZooKeeperAddress(default_port=2181),
        metavar="HOSTS[/chroot]",
        help="Read this ZooKeeper or Keeper instead of the local cluster.",
    ),
    click.option(
        "--clickhouse",
        multiple=True,
        metavar="URL",
        help="Read a real cluster through this server's HTTP interface. With --zookeeper, repeat it for each server.",
    ),
    click.option(
        "--cluster",
        "clusters",
        multiple=True,
        metavar="NAME",
        help="With one --clickhouse, read the servers of this cluster. Default: the clusters that have that server.",
    ),
    click.option("--snapshot", type=_FILE, help="Read a snapshot or an export of system.zookeeper."),
    click.option(
        "--digest",
        metavar="USER:PASSWORD",
        envvar="CHSIM_ZOOKEEPER_DIGEST",
        help="Credentials for --zookeeper (or set CHSIM_ZOOKEEPER_DIGEST).",
    ),
    click.option("--tls", is_flag=True, help="Connect to --zookeeper with TLS."),
    click.option("--tls-ca", type=_FILE, help="CA certificates for --tls and https. Default: the system's."),
    click.option("--tls-cert", type=_FILE, help="Client certificate in PEM format."),
    click.option("--tls-key", type=_FILE, help="Its private key, if in a separate file."),
    click.option(
        "--rate",
        type=FiniteRange(min=1),
        default=5000,
        show_default=True,
        metavar="N",
        help="Maximum ZooKeeper requests per second.",
    ),
)


def source_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options, and pass them to the command as one argument, `origin`."""

    @wraps(command)
    def with_origin(**arguments: Any) -> None:
        from clickhouse_sim.cli.actions.origin import Origin

        chosen = {field.name: arguments.pop(field.name) for field in fields(Origin) if field.name in arguments}
        command(origin=Origin(**chosen), **arguments)

    for option in reversed(_OPTIONS):
        option(with_origin)
    return with_origin
