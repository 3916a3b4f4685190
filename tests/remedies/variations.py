"""What makes a seed harder than its faults alone. Each choice has its own tape, so it changes no other draw."""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from zlib import crc32

from clickhouse_sim.simulation.world.tape import Tape
from replica.storage.parts.file_names import DETACHED, table_folder
from tests.remedies.deployment import COLUMNS, IN_DATABASE, KEYS, SMALL, TABLE, Deployment, replicated
from tests.remedies.faults import lose_keeper, switch
from tests.remedies.finals import ENGINES
from tests.remedies.inventory import detached_folders
from tests.remedies.orders import HELD_DELETE, SITUATIONS

NONE = "none"
NO_FAULT = "no_fault"
ORDINARY, REUSED_NAMES = "ordinary", "reused_names"
SECOND_INCIDENTS = ("lost_keeper", REUSED_NAMES, "restored_keeper", ORDINARY)
OF_VIEWS = ("new_replica", "view_on_some")
VIEWS = ("direct", "chained", "through_null", "in_database", "from_database")

_LOSSES_OF_KEEPER = {"lost_keeper", "empty_database_root"}
_UNSHARED = {"non_replicated_table", "half_converted_table", "other_paths"}


@dataclass(frozen=True)
class Options:
    """The seed decides each field that is None. With `plain`, it decides against every variation."""

    second: str | None = None
    act: str | None = None
    orders: str | None = None
    engine: str | None = None
    views: str | None = None
    cleaned: bool | None = None
    equal_rows: bool | None = None
    detach: bool | None = None
    repeat: bool | None = None
    halfway: bool | None = None
    thorough: bool | None = None
    plain: bool = False


class Variations:
    """The choices of one seed. They are more frequent after the faults with which they interact."""

    def __init__(self, seed: int, options: Options) -> None:
        self._seed, self._options = seed, options
        self.detaches = self._decide("detach", options.detach, 8)
        self.repeats = self._decide("repeat", options.repeat, 4)
        self.cleans = self._decide("cleaned", options.cleaned, 3)
        self.is_unhurried = self._decide("pauses between steps", None, 2)
        self.typing_seconds = self.tape("typing speed").choose("pause", (0, 3, 3, 120))
        self.is_thorough = self._is_drawn("thorough", 4) if options.thorough is None else options.thorough

    def tape(self, purpose: str) -> Tape:
        return Tape(self._seed + (crc32(purpose.encode()) << 40))

    def situation(self, *, is_free: bool) -> str:
        """Return what happens to the orders. That decides the first incident, if the seed `is_free` to choose it."""
        if self._options.orders is None and (not is_free or self._options.second == REUSED_NAMES):
            return NONE
        return self._choose("orders", self._options.orders, 3, SITUATIONS)

    def engine(self) -> str:
        return self._options.engine or self.tape("engine").choose("engine", list(ENGINES))

    def incident_with(self, situation: str) -> str:
        """Keeper's loss hides why replicas differ, but it also discards a held DELETE."""
        choices = ("lost_keeper",) * 5 + ("restored_keeper", NONE, NO_FAULT)
        if situation == HELD_DELETE:
            choices = (NONE, NO_FAULT)
        return self.tape("incident with orders").choose("incident", choices)

    def reuses_names(self, *, is_free: bool) -> bool:
        """Whether Keeper is lost twice. That replaces the first incident, if the seed `is_free` to choose it."""
        if self._options.second is not None:
            return self._options.second == REUSED_NAMES
        return is_free and self._decide(REUSED_NAMES, None, 25)

    def incident_of_views(self) -> str | None:
        drawn = self._choose("incident of views", None, 8, OF_VIEWS)
        return None if drawn == NONE else drawn

    def views(self, incident: str) -> str:
        """Return the further views to create."""
        if incident in OF_VIEWS:
            return self._options.views or self.tape("which views").choose("views", VIEWS)
        return self._choose("views", self._options.views, 4, VIEWS)

    def has_equal_rows(self, incident: str) -> bool:
        return self._decide("equal rows", self._options.equal_rows, 2 if incident in _UNSHARED else 8)

    def act(self, faults: Collection[str], number: int) -> str:
        """Return what the operator does before asking about the first or second incident."""
        if _LOSSES_OF_KEEPER.intersection(faults):
            one_in, acts = 3, ("restore_lagging",) * 3 + ("restore_any", "restore_all", "attach_directory")
            acts += ("force_restore_data", "restart_servers")
        elif "restored_keeper" in faults:
            one_in, acts = 2, ("force_restore_data", "force_restore_data", "restart_servers", "attach_directory")
        elif {"lost_volume", "stopped_server", "detached_table", "broken_parts"}.intersection(faults):
            one_in, acts = 8, ("drop_replica", "drop_replica", "force_restore_data", "attach_directory")
        else:
            one_in, acts = 20, ("restart_servers", "force_restore_data")
        return self._choose(f"act {number}", self._options.act, one_in, acts)

    def needs_lag(self, number: int) -> bool:
        """Whether the operator will restore the lagging replica first, should this incident be a loss of Keeper."""
        return self.act(["lost_keeper"], number) == "restore_lagging"

    def second(self, faults: Collection[str]) -> str:
        """None is drawn after a join of tables, since the judge does not follow the originals that it leaves."""
        if self._options.second is None and _UNSHARED.union(["split_keeper"]).intersection(faults):
            return NONE
        if _LOSSES_OF_KEEPER.union(["restored_keeper"]).intersection(faults):
            return self._choose("second", self._options.second, 3, ("lost_keeper", "restored_keeper", ORDINARY))
        return self._choose("second", self._options.second, 16, ("lost_keeper", ORDINARY, ORDINARY))

    def _is_drawn(self, purpose: str, one_in: int) -> bool:
        return self.tape(purpose).draw(purpose, one_in) == 0

    def _decide(self, purpose: str, given: bool | None, one_in: int) -> bool:
        if given is not None:
            return given
        return not self._options.plain and self._is_drawn(purpose, one_in)

    def _choose(self, purpose: str, given: str | None, one_in: int, choices: Sequence[str]) -> str:
        if given is not None:
            return given
        return self.tape(f"which {purpose}").choose(purpose, choices) if self._decide(purpose, None, one_in) else NONE


async def add_views(cluster: Deployment, kind: str) -> None:
    """Let the keys of a table reach `last`. Without the Replicated database, its kinds are the direct one."""
    source = IN_DATABASE if kind.endswith("_database") and IN_DATABASE in cluster.with_rows else TABLE
    is_in_database = source == IN_DATABASE and kind == "in_database"
    database = "app" if is_in_database else "default"
    engines = {"last": "ENGINE = ReplicatedMergeTree ORDER BY k"}
    if not is_in_database:
        engines["last"] = f"{replicated('last')} ORDER BY k"
    if kind == "chained":
        engines = {"middle": f"{replicated('middle')} ORDER BY k", **engines}
        cluster.targets["default", "middle"] = source
    elif kind == "through_null":
        engines = {"middle": "ENGINE = Null", **engines}
    cluster.targets[database, "last"] = source
    statements, previous = [], ".".join(source)
    for table, engine in engines.items():
        name = f"{database}.{table}"
        statements.append(f"CREATE TABLE {name} (k UInt64) {engine}")
        statements.append(f"CREATE MATERIALIZED VIEW {database}.to_{table} TO {name} AS SELECT k FROM {previous}")
        cluster.others += [(database, table), (database, f"to_{table}")]
        if previous == ".".join(TABLE):
            cluster.views_of_table.append((database, f"to_{table}"))
        previous = name
    for server in ["r1"] if is_in_database else cluster.replicas:
        await cluster.sql(server, "; ".join(statements))
    await asyncio.sleep(5)


async def add_equal_parts(cluster: Deployment) -> None:
    """Store one block as two events on a healthy cluster."""
    for table in cluster.with_rows:
        for shard in cluster.topology.shards:
            block = cluster.extra_block()
            for _ in range(2):
                await cluster.insert_event(cluster.extra.choose("server", shard.replicas), table, block)
    await asyncio.sleep(5)


async def detach_partition(cluster: Deployment, tape: Tape) -> None:
    """Detach a partition of a healthy table on purpose, on one shard."""
    server, partition = tape.choose("server", cluster.replicas), tape.choose("partition", (0, 1))
    await cluster.sql(server, f"ALTER TABLE t DETACH PARTITION {partition} SETTINGS alter_sync = 2")
    rows = cluster.rows_of(TABLE, server)
    rows.detached |= {key for key in rows.sent if key % 2 == partition} - rows.deleted
    await asyncio.sleep(5)


def clean_detached(cluster: Deployment) -> None:
    for image in cluster.world.images.values():
        for folder in detached_folders(image):
            image.remove(folder)


async def create_small_table(cluster: Deployment) -> None:
    """The last replica of each shard stays at a part that merges two inserts, and the others get a third.

    A restore leaves that part in its detached/, and the new znodes give the name out again after one insert.
    """
    for server in cluster.replicas:
        await cluster.sql(server, f"CREATE TABLE {SMALL[1]} {COLUMNS} {replicated(SMALL[1])} {KEYS}")
    cluster.rarely_written.append(SMALL)
    for shard in cluster.topology.shards:
        first, *_, last = shard.replicas
        for _ in range(2):
            await cluster.insert_row(first, SMALL, partition=0)
        await cluster.optimize(first, SMALL)
        await asyncio.sleep(10)
        await cluster.sql(last, f"SYSTEM STOP FETCHES {SMALL[1]}")
        await cluster.insert_row(first, SMALL, partition=0)
        await cluster.optimize(first, SMALL)
    await asyncio.sleep(5)


async def reused_names(cluster: Deployment, server: str) -> None:
    """Keeper is lost again, when two replicas each have a merged part that the other lacks.

    One of these parts gets the name of a directory in detached/ on its server, if the first remedy has left that.
    """
    shard, folder = cluster.shard(server), f"{table_folder(*SMALL)}/{DETACHED}/0_0_1_1"
    if holders := [name for name in shard if cluster.world.images[name].exists(folder)]:
        server = cluster.tape.choose("server", holders)
    peer = cluster.tape.choose("server", [name for name in shard if name != server])
    await switch(cluster, "START", "FETCHES", cluster.replicas)
    await cluster.insert_row(server, SMALL, partition=1)
    await asyncio.sleep(5)
    await switch(cluster, "STOP", "FETCHES", cluster.replicas)
    for partition, name in enumerate((server, peer)):
        await cluster.insert_row(name, SMALL, partition)
        await cluster.succeeds(name, f"SET alter_sync = 0; OPTIMIZE TABLE {SMALL[1]} PARTITION {partition}")
    await asyncio.sleep(15)
    lose_keeper(cluster)
    await switch(cluster, "START", "FETCHES", cluster.replicas)
    await asyncio.sleep(20)
