"""Run the program against a throwaway cluster, which is reset for each run."""

from __future__ import annotations

import asyncio
import gc
import time
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from clickhouse_sim.cluster.layout import DEFAULT_REPLICAS
from clickhouse_sim.sql.query.select import Query
from clickhouse_sim.sql.statements.parse import parse_statements
from clickhouse_sim.throwaway.cluster import ThrowawayCluster
from clickhouse_sim.verify.backends.authority import Authority
from clickhouse_sim.verify.backends.model.declared import other_writers
from clickhouse_sim.verify.backends.model.recording.recording import RecordingServer, load_dictionaries, observed
from clickhouse_sim.verify.backends.model.tables.contents import (
    Unused,
    definitions_by_server,
    read_definitions,
    read_tables,
)
from clickhouse_sim.verify.backends.model.tables.expectations import check_options, read_stated
from clickhouse_sim.verify.backends.model.tables.goal import goal_rows
from clickhouse_sim.verify.backends.model.trial import Trial
from clickhouse_sim.verify.history.conditions import BackendConditions
from clickhouse_sim.verify.history.observation import Exit, Observation
from clickhouse_sim.verify.history.places import Places
from clickhouse_sim.verify.history.statements import History
from clickhouse_sim.verify.history.tables import Stated, Tables
from clickhouse_sim.verify.injection.balancer import address_variables
from clickhouse_sim.verify.injection.listener import Listener
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.reading.inputs import as_usage_error
from clickhouse_sim.verify.reading.stated import invalid_goal, is_reached
from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.statements.definitions import definitions_in, with_definitions
from clickhouse_sim.verify.statements.description import facts_of
from replica.api import errors
from replica.definition.metadata.releases import CURRENT, NEWEST, is_earlier

_KEEP_ALIVE_SECONDS = 86_400  # closing an idle connection would be a fault that no run has recorded
_SETTLE_SECONDS = 60.0
_STATEMENTS_PER_COLLECTION = 500
_UNSUPPORTED = ("NOT_IMPLEMENTED", "UNKNOWN_STORAGE", "UNKNOWN_DATABASE_ENGINE", "ACCESS_DENIED")
_USE_SERVER = (
    "The model does not support this. Verify without it, or on a real server with --against http://localhost:8123."
)


class ModelBackend:
    """See `Backend`. `schema` is the text of `options.schema`. Raises BadOptions, and ClusterError."""

    def __init__(self, options: Options, schema: str, authority: Authority) -> None:
        check_options(options)
        if options.until:
            _check_until(options.until)
        self._options = options
        self._release = options.clickhouse_version or CURRENT
        self._authority = authority
        self._schema = schema if options.schema or options.script else None
        self._unused: Unused = {}
        self._has_run = False
        self._uncollected_statements = 0
        self._cluster = ThrowawayCluster(
            options.replicas or DEFAULT_REPLICAS,
            shards=options.shards or 1,
            config=options.clickhouse_config,
            port=options.port,
            native_port=options.native_port,
            clickhouse_version=self._release,
            clusters=options.clusters,
            macros=options.macros,
            deployment=options.deployment,
            keep_alive_timeout=_KEEP_ALIVE_SECONDS,
            tls=authority.tls,
        )

    def close(self) -> None:
        self._cluster.close()

    def version(self) -> str:
        self._cluster.sql("SELECT version()")  # loads the SQL engine
        return self._release if is_earlier(self._release) else NEWEST

    def environment(self) -> dict[str, str]:
        cluster = self._cluster
        ports = (cluster.port, cluster.native_port)
        addresses = address_variables(cluster.topology, *ports, cluster.urls, cluster.native_ports)
        return addresses | self._authority.variables

    def reset(self, conditions: BackendConditions, places: Places | None, listener: Listener) -> History:
        self._trial = Trial(self._options, conditions, places, listener)
        self._cluster.use_release(conditions.servers.release or self._release)
        # The first run inserts the schema's rows itself, so that the second shows which of their values vary.
        copies_rows = bool(self._options.script) and (self._has_run or bool(conditions.schedule))
        self._has_run, make_server = True, partial(RecordingServer, self._trial)
        try:
            self._cluster.reset(make_server, schema=self._schema, refreshes=False, copies_rows=copies_rows)
        except errors.ClickHouseError as error:
            advice = f". {_USE_SERVER}" if error.name in _UNSUPPORTED else ""
            raise BadOptions(
                f"Cannot apply {self._options.schema_name}: {error.message} ({error.name}){advice}"
            ) from None
        if connections := self._cluster.replicas.connections:
            connections.spreads = False  # --setup runs on one server
        if self._uncollected_statements >= _STATEMENTS_PER_COLLECTION:
            # Finished clusters are cycles in the oldest generation, which Python rarely collects.
            self._uncollected_statements = 0
            gc.collect()
        return self._trial.history

    def start(self) -> None:
        """Let every replica catch up with the schema and the setup, and then begin to record and to fire faults."""
        cluster, trial = self._cluster, self._trial
        if self._schema is not None or self._options.setup:
            with as_usage_error("The replicas do not finish --schema and --setup"):
                cluster.wait_until_synced(_SETTLE_SECONDS)
        if not trial.conditions.schedule:
            created = list(read_definitions(cluster))
            trial.history.definitions += map(facts_of, set(created))
            trial.history.initial = definitions_in(created)
        if trial.conditions.statements.is_migration:
            with as_usage_error("The tables cannot be read before the migration"):
                trial.history.before = self.read()
        cluster.call(load_dictionaries(trial, cluster.replicas), _SETTLE_SECONDS)
        cluster.failed_inserts.clear()
        cluster.has_abandoned_insert = False
        cluster.call(trial.start(cluster.replicas))
        cluster.observer = partial(observed, cluster, trial)
        cluster.replicas.before_request = trial.faults.requests.execute_released

    def catch_up(self) -> None:
        self._cluster.call(self._trial.lag.catch_up())

    def release_requests(self) -> None:
        self._cluster.call(self._trial.release_requests())

    def holds(self, sql: str) -> bool:
        cluster = self._cluster
        rows = cluster.sql if self._options.clickhouse_config else partial(goal_rows, cluster)
        return any(is_reached(partial(rows, sql, replica)) for replica in list(cluster.replicas.running))

    def finish(self, exit: Exit, first: Stated | None) -> Observation:
        cluster, trial = self._cluster, self._trial
        tables, stated, problem, is_late, settled_at = Tables({}, {}), Stated(), "", False, 0.0
        try:
            writes = cluster.call(self._settle(), _SETTLE_SECONDS)
            settled_at = time.time()
            trial.is_comparing = True
            tables = read_tables(cluster, self._unused)
            if trial.conditions.statements.reads_definitions:
                tables = with_definitions(tables, definitions_by_server(cluster))
            trial.is_comparing = False  # an assertion about the rows of a refresh must not pass for lack of them
            if (first or exit.status == 0) and not trial.refused_use:
                stated = read_stated(cluster, self._options, tables, first)
            is_late = self._writes() > writes
        except errors.ClickHouseError as error:
            problem = f"{error.message} ({error.name})"
        if exit.status == 0:
            self._authority.drop_unused()
        self._uncollected_statements += len(trial.history.statements)
        seen = Observation(
            cluster.topology,
            trial.history,
            exit,
            tables,
            stated,
            failed_inserts=tuple(cluster.failed_inserts),
            problem=problem,
            has_late_inserts=is_late,
            has_abandoned_insert=cluster.has_abandoned_insert,
            unsent=cluster.call(trial.lag.sends.unsent()),
            settled_at=settled_at,
            unfollowed=trial.refused_use,
            sharding_keys=trial.placement.keys,
            advice=_USE_SERVER if trial.history.last_refusal() in _UNSUPPORTED else self._authority.advice(),
        )
        return seen if trial.conditions.schedule else replace(seen, blind_spots=self._other_writers(seen))

    def query(self, server: str, sql: str) -> Sequence[Sequence[object]]:
        self._trial.is_recording = False
        return self._cluster.sql(f"SET async_insert = 0, distributed_foreground_insert = 1; {sql}", server)

    def read(self) -> Tables:
        self._trial.is_comparing = True
        try:
            return with_definitions(read_tables(self._cluster, self._unused), definitions_by_server(self._cluster))
        finally:
            self._trial.is_comparing = False

    def _other_writers(self, seen: Observation) -> list[Cause]:
        used = seen.tables_written(seen.attempts).union(*(each.reads for each in seen.history.statements))
        hosts = self._cluster.replicas.running.values()
        return list(dict.fromkeys(note for host in hosts for note in other_writers(host.server.views, used)))

    async def _settle(self) -> int:
        """Return the number of writing statements that the tables are known to reflect."""
        await self._trial.end()
        while self._cluster.running_queries or self._trial.faults.clients:  # those that the program abandoned
            await asyncio.sleep(0.005)
        await self._trial.lag.end()  # they may have left a mutation, which would be held too
        writes, replicas = self._writes(), self._cluster.replicas
        await replicas.flush()
        await replicas.heal()
        await replicas.drain()
        return writes

    def _writes(self) -> int:
        return sum(not statement.is_read for statement in self._trial.history.statements)


def _check_until(sql: str) -> None:
    try:
        steps = parse_statements(sql)
    except errors.ClickHouseError as error:
        raise invalid_goal(error) from None
    if len(steps) != 1 or not isinstance(steps[0], Query):
        raise BadOptions("--until needs one SELECT query, such as SELECT uniqExact(id) >= 100 FROM events")
