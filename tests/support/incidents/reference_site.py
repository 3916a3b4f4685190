"""Incidents on ClickHouse 26.11 and our coordinator, read from one URL by the guide's user."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from benchmarks.reference_server import ReferenceServer
from clickhouse_sim.inspector.sources.http_server import HttpServer
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot
from clickhouse_sim.inspector.sources.sql.source import SqlSource
from coordinator.core.tree import Tree
from coordinator.service.server import CoordinatorServer
from tests.support.clickhouse_26 import inspector_url, inspector_user
from tests.support.incidents.real_site import RealSite
from tests.support.served_cluster import ServerLoop

_NEXT_STATEMENT = re.compile(r"; (?=SYSTEM |INSERT )")
_SETTINGS = {"cleanup_delay_period": 1, "cleanup_delay_period_random_add": 0, "max_cleanup_delay_period": 2}
_SETTINGS |= {"merge_selecting_sleep_ms": 500, "max_merge_selecting_sleep_ms": 1000, "initialization_retry_period": 2}
_SETTINGS |= {"merge_selector_base": 10}
"""Shorter timers. The builders name their parts, so ClickHouse must not merge a few of them by itself."""


class Keeper:
    """Our coordinator in a thread, where the tests can end its sessions and replace its tree."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir(parents=True)
        self._loop, self._server = ServerLoop(), CoordinatorServer("127.0.0.1:0", folder)
        self._loop.run(self._server.start())
        self.address = self._server.address
        self._processor = self._server._processor

    def __enter__(self) -> Keeper:
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.run(self._server.stop())
        self._loop.close()

    def expire_disconnected(self) -> None:
        self._run(lambda: self._expire(lambda session: session not in self._processor._attached))

    def backup(self) -> Callable[[], None]:
        """Return a function that ends all sessions and brings back the present znodes, without the ephemeral ones."""
        nodes = self._run(self._processor.tree.nodes)

        def restore() -> None:
            self._expire(lambda session: True)
            self._processor.tree = tree = Tree.from_nodes(nodes)
            for session in list(tree.ephemerals_by_session()):
                for change in tree.deletions_at_end(session):
                    tree.apply(change, self._processor.zxid, round(time.time() * 1000))

        return lambda: self._run(restore)

    def _expire(self, is_wanted: Callable[[int], bool]) -> None:
        for session in [each.session_id for each in self._processor.sessions.all() if is_wanted(each.session_id)]:
            self._server._announce(self._processor.end_session(session, round(time.time() * 1000)))
        self._server.flush()

    def _run(self, work: Callable[[], Any]) -> Any:
        async def run() -> Any:
            return work()

        return self._loop.run(run())


class ReferenceSite(RealSite):
    """The cluster `default` has the servers that were ever started. They restart when a new one joins it.

    A snapshot comes from the URL of the first running server, or from the coordinator if none runs. The reference
    can only crash, so `stop` also ends its session, as an orderly shutdown would.
    """

    is_old = False
    restored_in_two_rounds = ("znodes-outdated",)  # a table that fails to attach lists no unexpected parts
    stuck_after = 1.0
    patience = 40.0

    def __init__(self, folder: Path) -> None:
        self.keeper = Keeper(folder / "coordinator")
        super().__init__(self.keeper.address, folder, self.keeper)
        self._has_shards = False

    def start(self, replica: str) -> None:
        if replica not in self.servers:
            self._add_server(replica)
        super().start(replica)

    def _add_server(self, name: str) -> None:
        self.servers[name] = server = ReferenceServer(name, self._folder / name, self._zookeeper, _SETTINGS)
        self.stack.callback(server.kill)
        server.configure(inspector_user(), "users")
        hosts = [
            f"<replica><host>127.0.0.1</host><port>{each.tcp_port}</port></replica>" for each in self.servers.values()
        ]
        shards = "".join(
            f"<shard><internal_replication>true</internal_replication>{shard}</shard>"
            for shard in (hosts if self._has_shards else ["".join(hosts)])
        )
        for each in self.servers.values():
            each.configure(f'<remote_servers replace="1"><default>{shards}</default></remote_servers>')
        if self._has_shards:
            server.configure(f"<macros><shard>{len(hosts):02}</shard></macros>")
        for other in self.running:
            self.stop(other)
            self.start(other)

    def use_shards(self) -> None:
        self._has_shards = True

    def stop(self, replica: str) -> None:
        super().stop(replica)
        self.children("/")  # after this round trip, the coordinator has seen the closed connection
        self.keeper.expire_disconnected()

    def keeper_backup(self) -> Callable[[], None]:
        restore = self.keeper.backup()

        def restore_and_reconnect() -> None:
            restore()
            self.connect()

        return restore_and_reconnect

    def await_tables(self) -> None:
        """Wait until each table has a new session, and is writable or has failed to become so."""
        query = "SELECT count() FROM system.replicas WHERE is_readonly OR is_session_expired"
        failed = "SELECT count() FROM system.errors WHERE name = 'TOO_MANY_UNEXPECTED_DATA_PARTS'"

        def has_tried(name: str) -> bool:
            is_registered = name in self.children("replicas")
            return not is_registered or self.sql(name, query) == [("0",)] or self.sql(name, failed) == [("1",)]

        self.until(lambda: all(map(has_tried, self.running)), "the tables start")

    def sql(self, replica: str, text: str, **settings: int) -> list[tuple[Any, ...]]:
        *earlier, last = _NEXT_STATEMENT.split(text)
        for statement in earlier:
            super().sql(replica, statement, **settings)
        return super().sql(replica, last, **settings)

    def insert(self, replica: str, *keys: int, **settings: int) -> None:
        super().insert(replica, *keys, async_insert=0, **settings)

    def name_of(self, host: str) -> str:
        names = {f"tcp://127.0.0.1:{server.tcp_port}": name for name, server in self.servers.items()}
        return names.get(host, host)

    @property
    def url(self) -> str:
        return inspector_url(self.servers[self.running[0]])

    @property
    def lasting_kinds(self) -> set[str]:
        """A server that is gone stays in remote_servers."""
        return {"server-unreachable"} if set(self.servers) - self._running else set()

    def reports(self) -> list[ServerReport]:
        return self.snapshot().servers if self.running else []

    def snapshot(self) -> Snapshot:
        if not self.running:
            return super().snapshot()
        snapshot = SqlSource([HttpServer(self.url)], rate=5000).snapshot()
        order = [f"tcp://127.0.0.1:{server.tcp_port}" for server in self.servers.values()]
        snapshot.servers.sort(key=lambda report: order.index(report.name) if report.name in order else 0)
        for edit in self.edits:
            edit(snapshot)
        snapshot.is_from_sql = bool(snapshot.servers)  # some incidents are about the znodes alone
        return snapshot
