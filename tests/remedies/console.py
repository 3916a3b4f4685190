"""The operator's tools: `chsim check` on one kind of source, and the execution of a printed step."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace
from types import SimpleNamespace
from unittest.mock import patch

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import Finding, exit_code
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step, Type
from clickhouse_sim.inspector.sources import capture
from clickhouse_sim.inspector.sources.capture import Detail
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot
from clickhouse_sim.inspector.sources.source import LiveSource, OnlyServersRespond
from clickhouse_sim.inspector.sources.sql.source import SqlSource
from clickhouse_sim.inspector.sources.system_tables import COLUMNS, server_report
from clickhouse_sim.rehearsal.operations import operate
from clickhouse_sim.simulation.scenarios.sql import in_greenlet, wait
from clickhouse_sim.simulation.world.clock import EPOCH
from coordinator.api import CoordinationError
from replica.api.errors import ClickHouseError
from replica.api.rows import Scan
from replica.storage.parts.file_names import DETACHED, table_folder
from tests.remedies.deployment import Deployment, server_of
from tests.remedies.shortcuts import QuickRoutes

SOURCES = ("local", "remote", "like ClickHouse 25", "like ClickHouse 23", "one URL")
"""A remote server that is down only refuses connections. Before 24.8, ClickHouse has no system.detached_tables. One
URL leads to the first running server."""

_WAIT_SECONDS = 30


@dataclass(frozen=True, slots=True)
class _Source(LiveSource):
    cluster: Deployment | None = None

    def read(self, work):
        session = wait(self.cluster.observer())
        try:
            return wait(work(session))
        finally:
            wait(session.close())


class Console:
    """`log` has everything that was reported and done, to explain a failure."""

    def __init__(self, cluster: Deployment, source: str) -> None:
        self.log: list[str] = []
        self._cluster, self._source = cluster, source
        self._live = _Source("simulator", 0, self._reports, cluster=cluster)
        if source == "one URL":
            connection = QuickRoutes(lambda: cluster.link(min(cluster.world.running)))
            self._live = SqlSource([connection], rate=5000, run=wait)

    async def snapshot(self, detail: Detail = Detail.DIAGNOSIS, scope: str = "") -> Snapshot:
        clock = SimpleNamespace(time=lambda: EPOCH + self._cluster.world.now())

        def read() -> Snapshot:
            now = clock.time()
            try:
                with patch.object(capture, "time", clock):  # the source compares it with the times of znodes
                    snapshot = self._live.snapshot(scope, detail)
            except OnlyServersRespond as error:
                snapshot = error.snapshot
            snapshot.time = now
            return snapshot

        return await in_greenlet(read)

    async def check(self, scope: str = "") -> list[Finding]:
        """Return the findings that make the exit code other than 0."""
        findings = Diagnosis(await self.snapshot(scope=scope)).root_causes()
        if exit_code(findings) == 0:
            return []
        return [found for found in findings if found.severity != "info"]

    @property
    def is_slow(self) -> bool:
        return self._source == "one URL"

    async def has_findings(self) -> bool:
        """Check without a verdict. One URL is several times as slow, so it is replaced by direct reads."""
        return bool(await (Console(self._cluster, "local") if self.is_slow else self).check())

    def _reports(self) -> list[ServerReport]:
        return [self._report(name) for name in self._cluster.replicas]

    def _report(self, name: str) -> ServerReport:
        cluster, label = self._cluster, name if self._source == "local" else f"http://{name}:8123"
        if name not in cluster.world.running:
            return (
                ServerReport(name, is_down=True) if label == name else ServerReport(label, error="Connection refused")
            )
        server = cluster.server(name)
        wait(server.started.wait())
        rows = {table: wait(server.scan(Scan("system", table))).to_pylist() for table in COLUMNS}
        if self._source == "like ClickHouse 23":
            del rows["detached_tables"]
        return server_report(label, rows)

    async def execute(self, step: Step) -> bool:
        """Return whether the step succeeded."""
        step = replace(step, replica=server_of(step.replica))
        self.log.append(f"  {step.action} {step.replica} {step.target} {step.value}")
        try:
            await self._execute(step)
        except (ClickHouseError, CoordinationError, OSError) as error:
            self.log.append(f"    failed: {error}")
            return False
        return True

    async def _change_keeper(self, server: str, model: str) -> None:
        keepers = self._cluster.other_keepers
        keepers[server] = keepers.get(model, self._cluster.world.service)
        await self._cluster.restart(server)
        await asyncio.sleep(_WAIT_SECONDS)

    def _rename(self, server: str, old: str, new: str) -> None:
        image = self._cluster.world.images[server]
        if not image.exists(old) or image.exists(new):
            raise ClickHouseError(f"cannot rename {old} to {new}")
        image.rename(old, new, fsync=True)

    async def _execute(self, step: Step) -> None:
        cluster = self._cluster
        match step.action, step.target:
            case Action.SQL, _:
                await cluster.sql(step.replica, step.value)
            case Action.WAIT, _:
                await asyncio.sleep(_WAIT_SECONDS)
            case Action.REPAIR, "disk-full":
                cluster.world.images[step.replica].full = False
            case Action.REPAIR, "source-unreachable":
                for name in sorted(name for name in cluster.misnamed if f"{name} at " in step.value):
                    cluster.misnamed.remove(name)
                    await cluster.restart(name)
                    await asyncio.sleep(_WAIT_SECONDS)  # its tables are read-only while they start
            case Action.REPAIR, "permission-denied":
                cluster.denied.discard(step.replica)
            case Action.REPAIR, "macro-mismatch" if cluster.topology.shard_of(step.replica) in step.value:
                cluster.wrong_shards.pop(step.replica, None)
            case Action.REPAIR, "other-keeper":
                await self._change_keeper(step.replica, server_of(step.value.partition(" section of ")[2]))
            case Action.REPAIR, "detached-prefix":
                folder = table_folder(*step.table)
                target = f"{folder}/{DETACHED}" if step.type is Type.RENAME_DETACHED else folder
                self._rename(step.replica, f"{folder}/{DETACHED}/{step.name}", f"{target}/{step.text}")
            case Action.REPAIR, "detached-copy":
                source, target = (f"{table_folder(*table)}/{DETACHED}" for table in (step.other, step.table))
                image = cluster.world.images[step.replica]
                image.make_folder(target)
                files = image.read_folder(f"{source}/{step.name}")
                image.write_folder(f"{target}/{step.text}", list(files.items()), fsync=True)
            case Action.REPAIR, _:
                pass  # the cause is one that another finding names
            case _:
                session = await cluster.observer()
                try:
                    await operate(cluster, session, step)
                finally:
                    await session.close()
