"""Run the program once on empty tables, heal the cluster, and collect what happened."""

from __future__ import annotations

import asyncio
import os
import threading
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from clickhouse_sim.testing.cluster import ThrowawayCluster
from clickhouse_sim.verify.options import BadOptions, Options
from clickhouse_sim.verify.run.attempts import Attempt
from clickhouse_sim.verify.run.daemon import stop_condition
from clickhouse_sim.verify.run.history import History
from clickhouse_sim.verify.run.program import Exit, Program
from clickhouse_sim.verify.run.recording import RecordingServer, load_dictionaries, observed
from clickhouse_sim.verify.run.schedule import Conditions
from clickhouse_sim.verify.run.trial import Trial
from clickhouse_sim.verify.tables.contents import Tables, Unused, read_tables
from clickhouse_sim.verify.tables.expectations import Stated, check_stated
from clickhouse_sim.verify.tables.table_choice import selected, without_scratch
from replica.api.errors import ClickHouseError

_SETTLE_SECONDS = 60.0
_SPARE_RESTARTS = 3


@dataclass(frozen=True, slots=True)
class Observation:
    """If the cluster did not recover, `problem` says why and `tables` is empty.

    With `has_late_inserts`, a process that could not be followed was still inserting while the tables were read.
    `unsent` describes a send queue that kept rows. No row was written after the time.time() `settled_at`.
    `leftovers` are the scratch tables that `compared` has removed from `tables`.
    """

    trial: Trial
    exit: Exit
    tables: Tables
    stated: Stated
    failed_inserts: tuple[ClickHouseError, ...]
    problem: str
    has_late_inserts: bool = False
    has_abandoned_insert: bool = False
    unsent: str = ""
    settled_at: float = 0.0
    leftovers: Tables = field(default_factory=lambda: Tables({}, {}))

    @property
    def history(self) -> History:
        return self.trial.history

    @property
    def attempts(self) -> Sequence[Attempt]:
        return self.trial.history.attempts

    def tables_written(self, attempts: Iterable[Attempt]) -> set[str]:
        """Return the tables that the inserts name or reach through views."""
        names = (name for each in attempts for name in (each.table, *(table for table, _ in each.parts())))
        return set(map(self.tables.shown, names))

    def compared(self, first: Tables, second: Tables, names: Sequence[str], *, strict: bool = False) -> Observation:
        """Keep the tables that exist after both runs without faults and that `--tables` names."""
        tables, scratch = without_scratch(self.tables, first, second)
        leftovers = Tables({name: self.tables.contents[name] for name in scratch if not names}, {})
        return replace(self, tables=selected(tables, names, strict=strict), leftovers=leftovers)


def observe(
    cluster: ThrowawayCluster,
    options: Options,
    schema: str,
    conditions: Conditions,
    first: Stated | None,
    unused: Unused | None = None,
    cancelled: threading.Event | None = None,
) -> Observation:
    """Raises BadOptions if the schema, the setup or the command cannot run.

    See `check_stated` for `first`, `read_tables` for `unused`, and `Program` for `cancelled`.
    """
    trial = Trial(options, conditions, lambda: program.kill_and_restart())
    program: Program = Program(
        options.command,
        _environment(cluster),
        options.timeout,
        restart=options.restart,
        max_restarts=_SPARE_RESTARTS + options.outage_attempts * len(conditions.schedule) * 2,
        setup=options.setup,
        should_stop=stop_condition(
            options, cluster, trial.history.statements, lambda: cluster.call(trial.catch_up()), conditions.backoff
        ),
        folder=options.workdir,
        cancelled=cancelled,
    )
    try:
        cluster.reset(partial(RecordingServer, trial), schema=None if options.schema is None else schema)
    except ClickHouseError as error:
        raise BadOptions(f"Cannot apply {options.schema}: {error.message} ({error.name})") from None
    exit = program.run(partial(_start, cluster, trial, has_data=bool(options.schema or options.setup)))
    tables, stated, problem, is_late, settled_at = Tables({}, {}), Stated(), "", False, 0.0
    try:
        writes = cluster.call(_settle(cluster, trial), _SETTLE_SECONDS)
        settled_at = time.time()
        tables = read_tables(cluster, unused)
        if first or exit.status == 0:
            stated = check_stated(cluster, options, tables, first)
        is_late = _writes(trial) > writes
    except ClickHouseError as error:
        problem = f"{error.message} ({error.name})"
    unsent = cluster.call(_unsent(trial))
    failed = tuple(cluster.failed_inserts)
    is_abandoned = cluster.has_abandoned_insert
    return Observation(trial, exit, tables, stated, failed, problem, is_late, is_abandoned, unsent, settled_at)


def _start(cluster: ThrowawayCluster, trial: Trial, *, has_data: bool) -> None:
    """The program finds the rows of the schema and the setup on every replica."""
    try:
        if has_data:
            cluster.wait_until_synced(_SETTLE_SECONDS)
    except ClickHouseError as error:
        raise BadOptions(f"The replicas do not finish --schema and --setup: {error.message}") from None
    cluster.call(load_dictionaries(trial, cluster.replicas), _SETTLE_SECONDS)
    cluster.failed_inserts.clear()
    cluster.has_abandoned_insert = False
    cluster.call(trial.start(cluster.replicas))
    cluster.observer = partial(observed, cluster, trial)


async def _settle(cluster: ThrowawayCluster, trial: Trial) -> int:
    """Return the number of writing statements that the tables are known to reflect."""
    await trial.end()
    while cluster.running_queries:  # those that the program abandoned
        await asyncio.sleep(0.005)
    writes = _writes(trial)
    await cluster.replicas.flush()
    await cluster.replicas.heal()
    await cluster.replicas.drain()
    return writes


async def _unsent(trial: Trial) -> str:
    return next(trial.lag.sends.unsent(), "") if trial.is_recording else ""


def _writes(trial: Trial) -> int:
    return sum(not each.is_read for each in trial.history.statements)


def _environment(cluster: ThrowawayCluster) -> dict[str, str]:
    no_proxy = ",".join(filter(None, (os.environ.get("no_proxy") or os.environ.get("NO_PROXY"), cluster.host)))
    return {
        "CLICKHOUSE_URL": cluster.url,
        "CLICKHOUSE_HOST": cluster.host,
        "CLICKHOUSE_PORT": str(cluster.port),
        "CLICKHOUSE_URLS": ",".join(cluster.urls.values()),
        "CLICKHOUSE_SHARD_URLS": ";".join(
            ",".join(map(cluster.urls.__getitem__, each.replicas)) for each in cluster.topology.shards
        ),
        "CLICKHOUSE_NATIVE_PORT": str(cluster.native_port),
        "CLICKHOUSE_NATIVE_PORTS": ",".join(map(str, cluster.native_ports.values())),
        "no_proxy": no_proxy,
        "NO_PROXY": no_proxy,
    }
