"""An operator who runs `chsim check` and does what it prints, and who can look up a fact when the report asks."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import Finding
from clickhouse_sim.inspector.diagnosis.steps import Action, Alternative, Step
from clickhouse_sim.inspector.sources.capture import Detail
from clickhouse_sim.inspector.sources.recheck import RESTORED
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot
from clickhouse_sim.inspector.sources.source import LiveSource
from clickhouse_sim.inspector.sources.system_tables import COLUMNS, server_report
from clickhouse_sim.simulation.rehearsal.operations import operate
from clickhouse_sim.simulation.scenarios.sql import in_greenlet, wait
from clickhouse_sim.simulation.world.clock import EPOCH
from replica.api.errors import ClickHouseError
from replica.storage.file_names import DETACHED, table_folder
from tests.remedies.deployment import Deployment
from tests.remedies.judge import keys_in, keys_on_disk

SOURCES = ("local", "remote", "like ClickHouse 25", "like ClickHouse 23")
"""A remote server that is down only refuses connections. ClickHouse does not record which parts it restored, and
before 24.8 it has no system.detached_tables."""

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


class Operator:
    """`log` has everything that was reported and done, to explain a failure."""

    def __init__(self, cluster: Deployment, source: str) -> None:
        self.log: list[str] = []
        self._cluster, self._source = cluster, source
        self._live = _Source("simulator", 0, self._reports, cluster=cluster)

    async def snapshot(self, detail: Detail = Detail.DIAGNOSIS) -> Snapshot:
        def read() -> Snapshot:
            now = EPOCH + self._cluster.world.now()
            snapshot = self._live.snapshot("", detail)
            self._live.confirm(snapshot)
            snapshot.time = now
            return snapshot

        snapshot = await in_greenlet(read)
        if "ClickHouse" in self._source:
            snapshot.nodes = {path: node for path, node in snapshot.nodes.items() if RESTORED not in path}
            snapshot.link()
        return snapshot

    async def check(self) -> list[Finding]:
        """Return the findings that make the exit code other than 0."""
        return [found for found in Diagnosis(await self.snapshot()).root_causes() if found.severity != "info"]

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
        rows = {table: wait(server.scan("system", table)).to_pylist() for table in COLUMNS}
        if "ClickHouse" in self._source and cluster.keeper_lost_at:
            written = datetime.fromtimestamp(cluster.keeper_lost_at - 1, UTC)
            rows["detached_parts"] = [row | {"modification_time": written} for row in rows["detached_parts"]]
        if self._source == "like ClickHouse 23":
            del rows["detached_tables"]
        return server_report(label, rows)

    async def execute(self, step: Step) -> bool:
        """Return whether the step succeeded."""
        step = replace(step, replica=server_of(step.replica))
        self.log.append(f"  {step.action} {step.replica} {step.target} {step.value}")
        try:
            await self._execute(step)
        except ClickHouseError as error:
            self.log.append(f"    failed: {error}")
            return False
        return True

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
            case Action.REPAIR, _:
                pass  # the cause is one that another finding names
            case _:
                folder = (
                    table_folder(*step.value.replace("`", "").split(".", 1))
                    if step.action is Action.REMOVE_PART
                    else ""
                )
                session = await cluster.observer()
                await operate(cluster, session, step, folder)
                await session.close()

    async def informed_steps(self, finding: Finding) -> list[Step]:
        """Return the steps of the alternatives whose conditions hold."""
        steps = []
        for alternative in finding.alternatives:
            steps += await self._steps_if_true(finding, alternative)
        return steps

    async def _steps_if_true(self, finding: Finding, alternative: Alternative) -> Sequence[Step]:
        cluster, condition = self._cluster, alternative.condition
        if condition.startswith("For each part"):
            wanted = "lacks" in condition
            return list(self._by_rows(finding, alternative.steps, wanted))
        server = server_of(finding.replica)
        if query := re.match(r"If (SELECT .*|SHOW .*?) (fails|succeeds) ", condition):
            holds = await cluster.succeeds(server, query[1]) == (query[2] == "succeeds")
        elif condition == "If it is down":
            holds = server_of(alternative.steps[0].replica) not in cluster.world.running
        elif condition.startswith("If no replica that was not read"):
            holds = len(cluster.world.running) == len(cluster.replicas)
        elif condition.startswith("If its disk is gone"):
            holds = not cluster.world.images[server].exists(table_folder(*finding.table.split(".", 1)))
        elif " cannot convert a column" in condition:
            holds = any(command.startswith("MODIFY") for command in cluster.failing_mutations)
        else:
            holds = condition.startswith(("If the lost rows were", "If its rows can be given up"))
        return alternative.steps if holds else ()

    def _by_rows(self, finding: Finding, steps: Sequence[Step], are_missing: bool) -> Iterator[Step]:
        cluster, table = self._cluster, tuple(finding.table.split(".", 1))
        for step in steps:
            server, name = server_of(step.replica), step.value.split("'")[1]
            keys = keys_in(cluster.world.images[server], f"{table_folder(*table)}/{DETACHED}/{name}")
            rows = cluster.rows_of(table, server)
            absent = (keys & rows.acknowledged) - rows.deleted - rows.optional - keys_on_disk(cluster, server, table)
            if bool(absent) == are_missing:
                yield step


def server_of(name: str) -> str:
    """Steps name a server by its URL, by shard|replica or by its replica."""
    found = re.search(r"r[0-9]", name)
    return found[0] if found else name
