"""Incidents on ClickHouse 18.16 servers and ZooKeeper."""

from __future__ import annotations

import asyncio
import shutil
import socket
import time
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, TypeVar

from benchmarks.clickhouse_server import ClickHouseServer
from clickhouse_sim.inspector.sources.http_server import HttpServer
from clickhouse_sim.inspector.sources.snapshot import ServerReport
from coordinator.api import Session
from coordinator.clients.kazoo_client import KazooCoordinator
from tests.support.incidents.site import Site

T = TypeVar("T")


class RealSite(Site):
    """Has new servers and an empty /clickhouse. Closing `stack` kills the servers, and then ends `service`."""

    is_real = is_old = True
    stuck_after = 0.25
    patience = 60.0
    retry_seconds = 1.0

    def __init__(self, zookeeper: str, folder: Path, service: AbstractContextManager[object] | None = None) -> None:
        super().__init__()
        if service:
            self.stack.enter_context(service)
        self.servers: dict[str, ClickHouseServer] = {}
        self.paused: set[str] = set()
        self._zookeeper, self._folder, self._running = zookeeper, folder, set()
        self._runner = self.stack.enter_context(asyncio.Runner())
        self.connect()
        if "clickhouse" in self.children("/"):
            self.delete_znode("/clickhouse")

    def connect(self) -> None:
        self._session = session = self._runner.run(KazooCoordinator(self._zookeeper).connect())
        self.stack.callback(lambda: self._runner.run(session.close()))

    @property
    def running(self) -> list[str]:
        return sorted(self._running)

    def start(self, replica: str) -> None:
        if replica not in self.servers:
            self.servers[replica] = ClickHouseServer(replica, self._folder / replica, self._zookeeper)
            self.stack.callback(self.servers[replica].kill)
        if replica not in self._running:
            self.servers[replica].start()
            self._running.add(replica)

    def stop(self, replica: str) -> None:
        self.servers[replica].stop()
        self._running.discard(replica)

    def lose_volume(self, replica: str) -> None:
        shutil.rmtree(self._folder / replica / "data")
        self.start(replica)

    def sql(self, replica: str, text: str, **settings: int) -> list[tuple[Any, ...]]:
        return [tuple(line.split("\t")) for line in self.servers[replica].query(text, settings).splitlines()]

    def folder(self, replica: str) -> Path:
        return self._folder / replica / "data/data/default/t"

    def with_session(self, work: Callable[[Session], Awaitable[T]]) -> T:
        return self._runner.run(work(self._session))

    def settle(self, *replicas: str) -> None:
        query = "SELECT is_readonly OR queue_size, log_pointer FROM system.replicas WHERE table = 't'"
        end = max((int(name[4:]) + 1 for name in self.children("log")), default=0)

        def is_settled() -> bool:
            rows = [self.sql(name, query)[0] for name in replicas or self.running]
            return all(is_busy == "0" and int(pointer) >= end for is_busy, pointer in rows) and not any(
                self.children(f"replicas/{name}/queue") for name in replicas or self.running
            )

        self.until(is_settled, "the replicas execute the log")

    def closed_port(self) -> int:
        held = self.stack.enter_context(socket.socket())
        held.bind(("127.0.0.1", 0))
        return held.getsockname()[1]

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    def now(self) -> float:
        return time.time()

    def reports(self) -> list[ServerReport]:
        ports = (self.servers[name].http_port for name in self.running if name not in self.paused)
        return [HttpServer(f"127.0.0.1:{port}").report() for port in ports]
