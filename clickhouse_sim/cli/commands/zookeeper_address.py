"""The address of a ZooKeeper on the command line."""

from __future__ import annotations

import click

from coordinator.primitives.addresses import split_address


class ZooKeeperAddress(click.ParamType[str]):
    """`host:port[,host:port...][/chroot]`, in one spelling: without spaces, and without a `/` at the end."""

    name = "host:port[,host:port...][/chroot]"

    def __init__(self, default_port: int | None = None) -> None:
        self._default_port = default_port

    def convert(self, value: str, param: click.Parameter | None, context: click.Context | None) -> str:
        from coordinator.primitives.paths import is_valid_path

        hosts, slash, chroot = value.strip().rstrip("/").partition("/")
        servers = [server.strip() for server in hosts.split(",")]
        if self._default_port:
            servers = [each if ":" in each.rpartition("]")[2] else f"{each}:{self._default_port}" for each in servers]
        for server in servers:
            try:
                if not split_address(server).port:
                    self.fail(f"{server!r} is not host:port: no server listens on port 0", param, context)
            except ValueError as problem:
                self.fail(str(problem), param, context)
        if slash and not is_valid_path(slash + chroot):
            self.fail(f"{slash + chroot!r} is not a valid znode path", param, context)
        return ",".join(servers) + slash + chroot
