"""The process between the members of a cluster on this machine: a network that can be cut, which loopback is not.

Each replica connects to the others through its own HTTP proxy (CONNECT), so both ends of a connection are known.
Across a partition, new connections are refused and open ones stall until it heals.

    python -m clickhouse_sim.cluster.network_process FOLDER
"""

from __future__ import annotations

import asyncio
import json
import socket
import sys
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from pathlib import Path

from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.folder import NETWORK, ClusterFolder, Link, link_between, write_ready
from clickhouse_sim.cluster.settings import LOOPBACK, Settings
from coordinator.primitives.addresses import Address, split_address

_ANSWER_SECONDS = 10.0
_CHUNK_BYTES = 1 << 18
_DONE = b"."

_Served = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


class Refused(Exception):
    """The status with which a proxy refuses to connect."""


class Network:
    """The links of a cluster, and what passes over them."""

    def __init__(self, settings: Settings, cuts: Iterable[Link]) -> None:
        self._replicas = settings.replica_names
        self._coordinators = {split_address(server): member for server, member in settings.coordinators.items()}
        self._cuts = frozenset(cuts)
        self._changed = asyncio.Event()

    def cut(self, links: Iterable[Link]) -> None:
        """From now on nothing passes over these links, and everything over all others."""
        self._cuts = frozenset(links)
        self._changed.set()
        self._changed = asyncio.Event()

    async def connect(self, replica: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection of the replica to its proxy, until one of its two ends goes."""
        try:
            member, host, port = self._far_end(*await _wanted(reader))
            link = link_between(replica, member)
            if link in self._cuts:
                raise Refused(f"503 {replica} is partitioned from {member}")
            far_reader, far_writer = await _connected(host, port)
        except Refused as refusal:
            writer.write(f"HTTP/1.1 {refusal}\r\nContent-Length: 0\r\n\r\n".encode())
            writer.close()
            return
        writer.write(b"HTTP/1.1 200 connected\r\n\r\n")
        ways = (self._carry(link, reader, far_writer), self._carry(link, far_reader, writer))
        _, unfinished = await asyncio.wait(map(asyncio.ensure_future, ways), return_when=asyncio.FIRST_COMPLETED)
        for way in unfinished:
            way.cancel()
        writer.close()
        far_writer.close()

    def _far_end(self, host: str, port: int) -> tuple[str, str, int]:
        """Who is meant, and where it listens. Replicas are known to each other by their names."""
        if host in self._replicas:
            return host, LOOPBACK, port
        member = self._coordinators.get(Address(host, port))
        if member is None:
            raise Refused(f"403 {host}:{port} is not a member of this cluster")
        return member, host, port

    async def _carry(self, link: Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """What comes from one end to the other, its end included."""
        try:
            while data := await reader.read(_CHUNK_BYTES):
                await self._mended(link)
                writer.write(data)
                await writer.drain()
        except OSError:
            pass  # that end is gone, which the other learns when the link lets it
        await self._mended(link)

    async def _mended(self, link: Link) -> None:
        while link in self._cuts:
            await self._changed.wait()


async def _wanted(reader: asyncio.StreamReader) -> tuple[str, int]:
    """The address that a proxy is asked for."""
    try:
        request = await reader.readuntil(b"\r\n\r\n")
        method, address, _ = request.partition(b"\r\n")[0].decode().split(" ")
        host, port = split_address(address)
    except (ValueError, OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
        raise Refused("400 CONNECT HOST:PORT is expected") from None
    if method != "CONNECT":
        raise Refused("405 this proxy supports only CONNECT")
    return host, port


async def _connected(host: str, port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    try:
        return await asyncio.open_connection(host, port)
    except OSError as problem:
        raise Refused(f"502 {problem.strerror or 'nobody there'}") from None


async def _serve(folder: ClusterFolder) -> None:
    settings = folder.settings()
    network = Network(settings, folder.cuts())

    async def told(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        network.cut((one, other) for one, other in json.loads(await reader.readline()))
        writer.write(_DONE)
        writer.close()

    proxies = {name: await listening(partial(network.connect, name)) for name in settings.replica_names}
    write_ready(folder.data(NETWORK), endpoint=await listening(told), **proxies)
    await asyncio.Event().wait()


async def listening(served: _Served) -> str:
    """Serve on a free port of loopback; the address."""
    server = await asyncio.start_server(served, LOOPBACK, 0)
    return f"{LOOPBACK}:{server.sockets[0].getsockname()[1]}"


def cut_in(endpoint: str, links: Iterable[Link]) -> None:
    """Have the network at this endpoint cut exactly these links. Raises ClusterError when it does not answer."""
    try:
        with socket.create_connection(split_address(endpoint), timeout=_ANSWER_SECONDS) as connection:
            connection.sendall(json.dumps([*links]).encode() + b"\n")
            done = connection.recv(1) == _DONE
    except OSError:
        done = False
    if not done:
        raise ClusterError("the network proxy is not responding: restart the cluster with chsim down; chsim up")


if __name__ == "__main__":
    asyncio.run(_serve(ClusterFolder(Path(sys.argv[1]))))
