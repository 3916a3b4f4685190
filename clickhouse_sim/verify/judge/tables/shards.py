"""Judge what the runs without faults show about shards and replicas."""

from __future__ import annotations

from collections.abc import Iterator

from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.statements import Statement
from clickhouse_sim.verify.history.tables import Tables
from clickhouse_sim.verify.judge.tables.comparison import varying_columns
from clickhouse_sim.verify.report import Cause, Difference
from replica.api.commands import RenameTable

STABLE_KEY = (
    "Shard by columns that the client sends and keeps on retries, such as cityHash64(id). For a Replacing or "
    "Collapsing table, use only columns of its ORDER BY."
)


def untested_key(clean: Observation, again: Tables) -> Cause | None:
    """Object to a random sharding key in a verification with one shard, where it has no effect."""
    for route in dict.fromkeys(route for each in clean.attempts for route in each.routes):
        # A parser also fills in defaults. A column that has one and differs between runs is taken to be omitted.
        varying = varying_columns(clean.tables.shown(route.table), clean.tables, again)
        if route.is_random(tuple(name for name in route.listed if name not in varying)):
            return Cause(
                "random-sharding-key",
                f"{by_chance(clean, route.table)} With several shards, a retry duplicates or loses rows. This "
                "verification had only one.",
                f"{STABLE_KEY} Use --shards 2 to see the effect, or --shards 1 if production has one shard.",
            )
    return None


def skipping_read(clean: Observation) -> Cause | None:
    """Object to a read that omits a shard that is down, if an insert follows. No fault tries that."""
    if len(clean.topology.shards) <= 1:
        return None
    last = max((attempt.statement for attempt in clean.attempts), default=0)
    for read in clean.history.statements[:last]:
        if read.skips_shards and read.reads and len(read.servers) > 1:
            why = f"With skip_unavailable_shards, {read.label} silently lacks the rows of a shard that is down."
            return Cause("skipped-shard", why, "Set skip_unavailable_shards = 0, and retry the read if it fails.")
    return None


def scattered_versions(clean: Observation) -> Iterator[Cause]:
    """Object to a sharding key that may separate the versions of a row, although this input has no such row.

    A migration answers only for the keys that it introduces.
    """
    before = clean.history.before.contents if clean.is_migration and clean.history.before else {}
    for table, contents in clean.tables.contents.items():
        if table in before and before[table].scattered_by:
            continue
        is_intended = contents.split and table in clean.stated.tables
        if contents.scattered_by and contents.rows and not is_intended:
            why = (
                f"The sharding key of {contents.scattered_by} has a column that is not in the ORDER BY of {table}. "
                "Versions of a row that differ in it reach different shards, where they are never merged."
            )
            yield Cause("scattered-versions", why, f"{STABLE_KEY} If that column never changes, accept this gap.")


def select_on_each_replica(clean: Observation) -> tuple[Cause, list[Difference]] | None:
    """Find a statement with ON CLUSTER whose SELECT several replicas of one table have stored."""
    for statement in clean.history.statements:
        if statement.is_distributed_ddl and (copies := statement.copied_rows or _copies_of_select(statement)):
            why = (
                f"Each replica ran the SELECT of {statement.label}, and replication then gave it the rows of the "
                "others too."
            )
            remedy = "Create the table empty with ON CLUSTER, and fill it with one INSERT … SELECT."
            return Cause("select-on-each-replica", why, remedy), [copies]
    return None


def _copies_of_select(statement: Statement) -> Difference | None:
    stored = [attempt for attempt in statement.attempts if attempt.stored()]
    copies = [
        attempt
        for attempt in stored
        if any(first.replica < attempt.replica and first.paths & attempt.paths for first in stored)
    ]
    if not copies:
        return None
    found, extra = (sum(attempt.block.num_rows for attempt in group) for group in (stored, copies))
    renames = (command for command in statement.commands if isinstance(command, RenameTable))
    table = next((f"{rename.to_database}.{rename.to_table}" for rename in renames), copies[0].table)
    return Difference(table, (), tuple(copies[0].block.column_names), found - extra, found, 0, extra)


def shared_path(clean: Observation) -> tuple[Cause, list[Difference]] | None:
    """Find a table whose shards replicate each other. Its rows are stored once, but readers get them from each."""
    for table, each in clean.tables.contents.items():
        if each.read_twice_by and (rows := each.rows.total()):
            why = (
                f"Servers of different shards are replicas of one {table}, so {each.read_twice_by} returns each of "
                "its rows once for every such shard."
            )
            remedy = f"Put {{shard}} into the ZooKeeper path of {table}."
            return Cause("shared-path", why, remedy), [Difference(table, (), each.columns, rows, 2 * rows, 0, rows)]
    return None


def unreplicated_shard(clean: Observation) -> Cause | None:
    """Find a table without replication in a shard of several servers. Readers get the rows of only one."""
    for table, each in clean.tables.contents.items():
        if each.read_in_part_by and each.rows:
            why = (
                f"{table} is not replicated, and its shard has several servers (--replicas). {each.read_in_part_by} "
                "reads any one of them, and misses the rows of the others."
            )
            return Cause("unreplicated-shard", why, f"Give {table} a replicated engine.")
    return None


def split_versions(clean: Observation) -> tuple[Cause, list[Difference]] | None:
    """Find a Replacing table that has one key on several shards, unless the user has stated its rows."""
    for table, each in clean.tables.contents.items():
        if each.split and table not in clean.stated.tables:
            found = [
                Difference(table, (), each.columns, each.rows.total() - each.split, each.rows.total(), 0, each.split)
            ]
            why = (
                f"Rows of {table} with the same sorting key are on different shards, where FINAL cannot replace them."
            )
            remedy = f"{STABLE_KEY} If they are different rows, state the result with --expect or --assert."
            for attempt in clean.attempts:
                if attempt.random_key and table in clean.tables_written([attempt]):
                    return Cause(
                        "random-sharding-key", f"{by_chance(clean, attempt.random_key)} {why}", remedy
                    ), found
            return Cause("split-versions", why, remedy), found
    return None


def by_chance(seen: Observation, table: str) -> str:
    key = next((route.key for each in seen.attempts for route in each.routes if route.table == table), "")
    if not key:
        return f"{table} chooses the shard of an insert at random."
    return f"The sharding key of {table}, {key}, gives the same row another value in each attempt."
