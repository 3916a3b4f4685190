"""No scripted incident gives an all-clear because a client writes while `chsim check` reads.

A writer can also end an incident: a replica fetches the result of a merge instead of the part that it lacks. So the
first round assigns no new merges, and must never give exit code 0. In the second, that needs replicas with equal
rows. In both, a check of the idle table must not find the incident if the checks under the writer missed it.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from unittest.mock import patch

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import exit_code
from clickhouse_sim.inspector.sources.source import LiveSource
from clickhouse_sim.simulation.scenarios.sql import in_greenlet
from replica.api.errors import ClickHouseError
from replica.replication.merges import selector
from tests.support.cluster import rows
from tests.support.incidents.registry import incidents
from tests.support.incidents.site import ModelSite

pytestmark = pytest.mark.slow

INSERT_SECONDS = 0.25  # simulated, as all times here
CHECKS = 2
WITHOUT_A_REMEDY = {"merged-part-missing": "merged-part-conflict"}  # the same error, where no steps are safe
ENDED_BY_AN_INSERT = ("log-not-copied:missed_notification:alternative",)  # the next entry wakes the replica


@dataclass(frozen=True, slots=True)
class SlowSource(LiveSource):
    """Each step of a read takes long enough for the writer to insert on every replica."""

    site: ModelSite | None = None

    def read(self, work):
        self.site.sleep(2 * INSERT_SECONDS)
        result = self.site.with_session(work)
        self.site.sleep(2 * INSERT_SECONDS)
        return result


class Writer:
    """Inserts new rows on each running replica, and continues after an error. `stored` counts the others."""

    def __init__(self, cluster):
        self.stored = 0
        self._cluster, self._keys = cluster, count(1000)

    async def __aenter__(self):
        self._tasks = [asyncio.create_task(self._write(name)) for name in self._cluster.world.running]
        return self

    async def __aexit__(self, *error):
        for task in self._tasks:
            task.cancel()
        for result in await asyncio.gather(*self._tasks, return_exceptions=True):
            assert isinstance(result, asyncio.CancelledError), result

    async def _write(self, name):
        while True:
            with suppress(ClickHouseError):
                await self._cluster.replicas[name].insert(rows(next(self._keys)))
                self.stored += 1
            await asyncio.sleep(INSERT_SECONDS)


def check(site):
    started = site.now()
    snapshot = SlowSource("simulator", 0, site.reports, site=site).snapshot()
    snapshot.time, changed = started, snapshot.changed
    for edit in site.edits:
        edit(snapshot)
    snapshot.changed = changed  # some edits read the znodes again
    return Diagnosis(snapshot, site.stuck_after).findings()


def shows(findings, kind):
    kinds = {found.kind for found in findings} | {found.cause[0] for found in findings if found.cause}
    return kind in kinds or WITHOUT_A_REMEDY.get(kind) in kinds


async def exit_codes_under_a_writer(site, kind):
    async with Writer(site.cluster):
        checks = [await in_greenlet(lambda: check(site)) for _ in range(CHECKS)]
    idle = await in_greenlet(lambda: check(site))
    for findings in checks:
        kinds = [found.kind for found in findings], [found.kind for found in idle]
        assert shows(findings, kind) or exit_code(findings) == 3 or not shows(idle, kind), kinds
    if exit_code(checks[-1]) == 0:
        assert exit_code(idle) == 0
        keys = [await site.cluster.keys(name) for name in site.running]
        assert all(own == keys[0] for own in keys)
    return [exit_code(findings) for findings in checks]


@pytest.mark.injects_bug  # a merge can intersect an entry that the incident has made up
@pytest.mark.parametrize(
    "name",
    [
        name
        for name, incident in incidents().items()
        if not incident.transient  # `check` does not report a wait that ends by itself
        if not name.endswith(":alternative") or name.removesuffix(":alternative") not in incidents()
    ],
)
async def test_an_incident_is_found_or_unknown(cluster, name):
    site, incident = ModelSite(cluster), incidents()[name]
    try:
        await in_greenlet(lambda: incident.arise(site))
        with patch.object(selector, "allowed", return_value=False):
            codes = await exit_codes_under_a_writer(site, incident.kind)
        assert 0 not in codes or name in ENDED_BY_AN_INSERT
        await exit_codes_under_a_writer(site, incident.kind)
    finally:
        await in_greenlet(site.stack.close)


async def test_a_healthy_table_has_no_findings(cluster):
    site = ModelSite(cluster)
    await in_greenlet(site.filled)
    async with Writer(cluster) as writer:
        for _ in range(10):
            stored = writer.stored
            assert await in_greenlet(lambda: check(site)) == []
            assert writer.stored > stored
