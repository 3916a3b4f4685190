"""Run the program once on empty tables, heal the cluster, and collect what happened."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial

from clickhouse_sim.testing.cluster import ThrowawayCluster
from clickhouse_sim.verify.attempts import Attempt
from clickhouse_sim.verify.contents import Tables, read_tables
from clickhouse_sim.verify.options import BadOptions, Options
from clickhouse_sim.verify.program import Exit, Program
from clickhouse_sim.verify.recording import RecordingServer
from clickhouse_sim.verify.trial import Injection, Trial
from replica.api.errors import ClickHouseError

_SETTLE_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class Observation:
    """If the cluster did not recover, `problem` says why and `tables` is empty.

    With `has_late_inserts`, a process that could not be followed was still inserting while the tables were read.
    """

    trial: Trial
    exit: Exit
    tables: Tables
    failed_inserts: tuple[ClickHouseError, ...]
    problem: str
    has_late_inserts: bool = False
    has_abandoned_insert: bool = False

    def tables_written(self, attempts: Iterable[Attempt]) -> set[str]:
        """Return the tables that the inserts name or reach through views."""
        names = (name for each in attempts for name in (each.table, *(table for table, _ in each.parts())))
        return set(map(self.tables.shown, names))


def observe(cluster: ThrowawayCluster, options: Options, schema: str, injection: Injection | None) -> Observation:
    """Raises BadOptions if the schema cannot be applied or the command cannot start."""
    program = Program(options.command, _environment(cluster), options.timeout)
    trial = Trial(cluster, program, injection)
    cluster.reset(partial(RecordingServer, trial))
    try:
        if options.schema is not None:
            cluster.sql(schema)
    except ClickHouseError as error:
        raise BadOptions(f"Cannot apply {options.schema}: {error.message} ({error.name})") from None
    cluster.replicas.restarts = trial.is_recording = True
    exit = program.run()
    tables, problem, is_late = Tables({}, {}), "", False
    try:
        inserts = cluster.call(_settle(cluster, trial), _SETTLE_SECONDS)
        tables = read_tables(cluster)
        is_late = len(trial.attempts) > inserts
    except ClickHouseError as error:
        problem = f"{error.message} ({error.name})"
    return Observation(
        trial, exit, tables, tuple(cluster.failed_inserts), problem, is_late, cluster.has_abandoned_insert
    )


async def _settle(cluster: ThrowawayCluster, trial: Trial) -> int:
    """Return the number of inserts that the tables are known to reflect."""
    trial.move_on()
    while cluster.running_queries:  # those that the program abandoned
        await asyncio.sleep(0.005)
    inserts = len(trial.attempts)
    await cluster.replicas.flush()
    await cluster.replicas.heal()
    await cluster.replicas.drain()
    return inserts


def _environment(cluster: ThrowawayCluster) -> dict[str, str]:
    no_proxy = ",".join(filter(None, (os.environ.get("no_proxy") or os.environ.get("NO_PROXY"), cluster.host)))
    return {
        "CLICKHOUSE_URL": cluster.url,
        "CLICKHOUSE_HOST": cluster.host,
        "CLICKHOUSE_PORT": str(cluster.port),
        "CLICKHOUSE_URLS": ",".join(cluster.urls.values()),
        "CLICKHOUSE_NATIVE_PORT": str(cluster.native_port),
        "CLICKHOUSE_NATIVE_PORTS": ",".join(map(str, cluster.native_ports.values())),
        "no_proxy": no_proxy,
        "NO_PROXY": no_proxy,
    }
