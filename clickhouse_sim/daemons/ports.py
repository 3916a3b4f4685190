"""Ports to listen on, and the one that identifies a cluster's servers in the DDL queue."""

from __future__ import annotations

import errno
import os
import secrets
import socket
from contextlib import suppress

from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.folder import ClusterFolder


def require_free(host: str, port: int) -> None:
    """Raise a ClusterError with the next step if the address cannot be listened on. Port 0 stands for any."""
    try:
        family, kind, protocol, _, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        with socket.socket(family, kind, protocol) as listener:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind(address)
    except OSError as problem:
        if problem.errno == errno.EADDRINUSE:
            raise ClusterError(
                f"port {port} of {host} is in use. Stop the process that listens on it, or choose another port with "
                "--listen (0 picks a free one)"
            ) from None
        raise ClusterError(f"cannot listen on {host}:{port}: {problem.strerror or problem}") from None


def ddl_port(folder: ClusterFolder, default: int) -> int:
    """Return `distributed_ddl_port` for a cluster. Raises ClusterError.

    Other clusters may have an r1 in the same external ZooKeeper, so such a cluster draws a number once.
    """
    settings, path = folder.settings(), folder.root / "ddl-port"
    if not settings.zookeeper or settings.zookeeper_servers:
        return default
    if not path.exists():
        draft = path.with_name(f"ddl-port.{os.getpid()}")
        with draft.open("w") as file:
            file.write(str(10_000 + secrets.randbelow(55_000)))
            file.flush()
            os.fsync(file.fileno())
        with suppress(FileExistsError):  # another server was first
            os.link(draft, path)
        draft.unlink()
    if not (text := path.read_text(errors="replace").strip()).isdecimal():
        raise ClusterError(f"{path} must hold a number. Restore it, or remove it to ignore the queued DDL tasks")
    return int(text)
