"""The steps that make the copies of a table replicas of each other, and keep the rows of all.

Each server that joins gets a new replica beside its table, copies its rows into it, and swaps the names. The original
stays. Everything before the swap can be repeated, and the swaps come last, so the next check continues an interrupted
conversion. A server on another Keeper first makes its table non-replicated, and joins after the next check.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cached_property
from itertools import count

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.inspector.diagnosis.definitions.row_counts import has_parts_of, partitions
from clickhouse_sim.inspector.diagnosis.recovery.rebuilds import in_replicated_database
from clickhouse_sim.inspector.diagnosis.remedies.remedy_values import is_recent_release
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step
from clickhouse_sim.inspector.model.copies import (
    NEW_SUFFIX,
    OLD_SUFFIX,
    Catalog,
    Copy,
    ShardTable,
    converted_from,
    is_inner,
)
from clickhouse_sim.inspector.model.hosts import labels, macros, replica_name, responding, table_names
from clickhouse_sim.inspector.model.table import Replica
from clickhouse_sim.inspector.sources.discovery import is_below, sql_name
from clickhouse_sim.inspector.sources.system_tables import PART_HASH
from replica.protocol.plurals import listed
from replica.protocol.quoting import backquote_if_needed, string_literal
from replica.storage.parts.file_names import escape_for_file_name

Group = list[Copy]
"""Copies that replicate to each other, or one non-replicated copy."""

_NEW_PATHS = "/clickhouse/tables"
_ROW = "sipHash128(toString(tuple(*)))"
_OUTLINE = (
    "To convert it by hand, create a replicated table with one path beside it on each server, copy the rows into it "
    "once, and swap the names."
)
_INTENT = "Only the application knows whether equal rows are copies or separate events."
_OF_VIEW = "it belongs to a materialized view, which must be created again"


class Conversion:
    """`kept` is the group whose rows stay where they are, and `others` are the groups that join it."""

    def __init__(self, catalog: Catalog, shard: ShardTable, kept: Group, others: list[Group]) -> None:
        self._catalog, self._shard, self._others = catalog, shard, others
        self._source = kept[0]
        self._joining = [copy for group in (others if self._source.status else [kept, *others]) for copy in group]
        self._hosts = labels(catalog.snapshot)
        self._is_ddl_replicated = in_replicated_database(catalog.snapshot, shard.name)
        database, name = shard.name
        name = name.removeprefix(".")  # a name that starts with .inner is reserved for views
        self._staged = catalog.copies.get((database, name + NEW_SUFFIX), {})
        self._table, self._new = sql_name(shard.name), sql_name((database, name + NEW_SUFFIX))
        self._old = sql_name((database, _unused(name + OLD_SUFFIX, self._is_name_taken)))

    def _is_name_taken(self, table: str) -> bool:
        name = self._shard.name[0], table
        servers = self._catalog.copies.get(name, {})
        reports = (copy.report for copy in self._joining)
        return any(report.name in servers or name in table_names(report, "detached_tables") for report in reports)

    def joining_values(self) -> dict[str, object]:
        """Return the remedy's values. Parts do not show whether equal rows are copies, so a join needs a fact."""
        outcome = f"Each server that joins keeps its original as {self._old}; drop that when the rows are right."
        values: dict[str, object] = {"outcome": outcome, "kept": self._host(self._source), "obstacle": _INTENT}
        if obstacle := self._obstacle() or self._obstacle_to_joining():
            return _without_steps(obstacle) | {"outcome": _OUTLINE}
        donors = [group[0] for group in self._others if group[0].parts]

        def plan(copy_rows: Callable[[Copy, str], str], sources: list[Copy]) -> list[Step]:
            return [*self._preparation(), *self._transfer(copy_rows, sources), *self._swaps()]

        if not donors:
            return values | {"join": plan(self._attach, [])}
        values["servers"] = listed(self._host(group[0]) for group in ([self._source], *self._others))
        values["join_disjoint"] = plan(self._attach, donors)
        if self._has_comparable_rows() and not all(has_parts_of(self._source, donor) for donor in donors):
            return values | {"join_equal": plan(self._insert_missing, donors)}
        return values | {"join_contained": plan(self._attach, [])}

    def leaving_values(self, leaving: list[Group]) -> dict[str, object]:
        """Return the values of the remedy for the groups on another Keeper."""
        if obstacle := self._obstacle():
            return _without_steps(obstacle)
        copies = [copy for group in leaving for copy in group]
        swapped = {copy.report.name for copy in copies if not copy.status}
        if any(copy.status for server, copy in self._staged.items() if server not in swapped):
            return _without_steps(f"{self._new} exists and is replicated")
        changes = list(map(self._change_keeper, copies))
        if not is_inner(self._shard.name):
            releases = (step for copy in copies for step in self._release(copy))
            return {"obstacle": _INTENT, "leave": [*releases, *changes, *self._stale_replica_drops()]}
        if not self._has_comparable_rows() or any(copy.path != self._source.path for copy in copies):
            return _without_steps(_OF_VIEW)
        saving = [self._on(copy, statement) for copy in copies for statement in self._saving(copy)]
        rejoining = (step for copy in copies for step in self._rejoin(copy))
        return {"obstacle": _INTENT, "leave": [*saving, *self._stale_replica_drops(), *changes, *rejoining]}

    # --- what rules the steps out --------------------------------------------------------------------------------

    def _obstacle(self) -> str:
        copies = self._shard.copies
        definitions = [copy.definition for copy in copies if copy.definition]
        if len(definitions) < len(copies) or any("parts" not in copy.report.rows for copy in copies):
            return "its definition or parts were not read"
        paths = [copy.path or _NEW_PATHS for copy in copies]
        if any(is_below(path, prefix) for path in paths for prefix in self._catalog.snapshot.unsearched):
            return "the znodes, which show the paths and replicas that are in use, could not be read"
        if len({definition.structure for definition in definitions}) > 1:
            return "its definitions differ, which ALTER must correct first"
        if any(HIDDEN in definition.arguments + definition.keys + definition.settings for definition in definitions):
            return "its engine clause has strings that this report hides"
        servers = {copy.report.name for copy in copies}
        if self._is_ddl_replicated and (
            self._source.status or self._catalog.copies[self._shard.name].keys() - servers
        ):
            return "DDL in its Replicated database also acts on servers that must keep the table"
        return ""

    def _obstacle_to_joining(self) -> str:
        if is_inner(self._shard.name):
            return _OF_VIEW
        servers = {copy.report.name for copy in self._shard.copies}
        for copy in self._joining:
            if copy.table is None:
                continue
            for replica in copy.table.replicas:
                if not (replica.server and replica.server.server in servers):
                    return f"{copy.path} also has the replica {replica.name}, which is unread or in another shard"
        names = [_replica(copy) for copy in self._joining]
        if table := self._source.table:
            names += (
                replica.name for replica in table.replicas if replica.is_active and not self._is_staged(replica)
            )
        if len(set(names)) < len(names):
            return "two of the servers have the same replica name"
        staged = filter(None, (self._staged.get(copy.report.name) for copy in self._joining))
        if any(copy.path != self._path for copy in staged):
            return f"{self._new} exists with another path"
        return ""

    def _is_staged(self, replica: Replica) -> bool:
        state = replica.server
        return state is not None and state.table_name[1].endswith(NEW_SUFFIX) and not replica.has_other_keeper

    def _has_comparable_rows(self) -> bool:
        """Whether adding the rows that are not there yet is right, however each server has merged its own.

        `SELECT *` omits a MATERIALIZED column, and the insert would compute it again, perhaps from now().
        """
        definition = self._source.definition
        if definition is None or " MATERIALIZED " in definition.columns:
            return False
        has_version = definition.engine == "ReplacingMergeTree" and bool(definition.arguments)
        return definition.engine == "MergeTree" or has_version

    # --- the steps -----------------------------------------------------------------------------------------------

    def _preparation(self) -> list[Step]:
        steps = list(self._stale_replica_drops())
        steps += (self._on(copy, self._create(copy, self._arguments(copy))) for copy in self._ddl_servers())
        if self._is_ddl_replicated:
            database = backquote_if_needed(self._shard.name[0])
            steps += (self._on(copy, f"SYSTEM SYNC DATABASE REPLICA {database}") for copy in self._joining)
        if not self._source.status:
            own = sorted(partitions(self._source.parts))
            steps += (self._on(self._source, self._replace(partition)) for partition in own)
        return steps + [self._sync(copy) for copy in self._joining if copy is not self._source]

    def _saving(self, copy: Copy) -> list[str]:
        """Return the statements that copy the rows to a non-replicated table."""
        replacements = map(self._replace, sorted(partitions(copy.parts)))
        return [f"SYSTEM SYNC REPLICA {self._table}", self._create(copy), *replacements]

    def _release(self, copy: Copy) -> list[Step]:
        """Return the steps that remain to make the table non-replicated."""
        old = self._old
        if copy.status:
            statements = [*self._saving(copy), *self._swap(copy)]
        elif not ((original := self._catalog.beside(self._shard.name, copy)) and original.status):
            return []
        elif original is self._staged.get(copy.report.name):
            statements = [f"RENAME TABLE {self._new} TO {old}"]
        else:
            statements, old = [], sql_name((original.status["database"], original.status["table"]))
        # Once the server uses the other Keeper, the original would claim the znodes of the new replica.
        can_detach = "detached_tables" in copy.report.rows
        statements.append(f"DETACH TABLE {old} PERMANENTLY" if can_detach else f"DROP TABLE {old}")
        return [self._on(copy, statement) for statement in statements]

    def _change_keeper(self, copy: Copy) -> Step:
        host = self._host(copy)
        text = f"give {host} the <zookeeper> section of {self._host(self._source)}, with its root, and restart it."
        return Step(Action.REPAIR, host, "other-keeper", text)

    def _rejoin(self, copy: Copy) -> list[Step]:
        """A view's inner table cannot be swapped. It becomes a new replica, and then gets its saved rows."""
        statements = [f"SYSTEM {verb} REPLICA {self._table}" for verb in ("RESTART", "RESTORE", "SYNC")]
        statements += (_insert_missing(self._table, self._new, each) for each in sorted(partitions(copy.parts)))
        return [self._on(copy, statement) for statement in statements]

    def _stale_replica_drops(self) -> Iterator[Step]:
        """A server's earlier replica at the kept path would refuse the new one."""
        if self._source.table is None:
            return
        names = set(map(_replica, self._joining))
        for replica in self._source.table.replicas:
            if replica.name in names and not replica.is_active and not self._is_staged(replica):
                statement = f"SYSTEM DROP REPLICA {string_literal(replica.name)} FROM TABLE {self._table}"
                if is_recent_release(replica):
                    yield self._on(self._source, statement)
                else:
                    yield Step(Action.DELETE_ZNODE, target=replica.path)

    def _transfer(self, copy_rows: Callable[[Copy, str], str], donors: list[Copy]) -> Iterator[Step]:
        for copy in donors:
            if copy.status:
                yield self._on(copy, f"SYSTEM SYNC REPLICA {self._table}")
            if copy is not donors[0]:
                yield self._sync(copy)
            yield from (self._on(copy, copy_rows(copy, partition)) for partition in sorted(partitions(copy.parts)))

    def _swaps(self) -> list[Step]:
        steps = [self._on(copy, statement) for copy in self._ddl_servers() for statement in self._swap(copy)]
        return steps + [self._on(copy, f"SYSTEM SYNC REPLICA {self._table}") for copy in self._shard.copies]

    def _ddl_servers(self) -> list[Copy]:
        return self._joining[:1] if self._is_ddl_replicated else self._joining

    def _arguments(self, copy: Copy) -> list[str]:
        """The path is written out, because a wrong macro may be the cause. A Replicated database chooses its own."""
        if self._is_ddl_replicated:
            return []
        return [string_literal(self._path), string_literal(_replica(copy))]

    @cached_property
    def _path(self) -> str:
        if self._source.status:
            return self._source.path
        if staged := next(filter(None, (self._staged.get(copy.report.name) for copy in self._joining)), None):
            return staged.path or "/"
        snapshot, shard = self._catalog.snapshot, macros(self._source.report).get("shard")
        members = {report.name for report in responding(snapshot) if macros(report).get("shard") == shard}
        if not shard or members != {copy.report.name for copy in self._joining}:
            shard = min(map(_replica, self._joining))
        names = "/".join(map(escape_for_file_name, self._shard.name))
        return _unused(f"{_NEW_PATHS}/{shard}/{names}", lambda path: path in self._catalog.paths)

    def _create(self, copy: Copy, replication: list[str] | None = None) -> str:
        """Without `replication`, the arguments that come first, the new table is not replicated."""
        assert copy.definition
        _, engine, _, arguments, keys, settings = copy.definition
        if replication is not None:
            engine, arguments = f"Replicated{engine}", ", ".join(filter(None, [*replication, arguments]))
        return (
            f"CREATE TABLE IF NOT EXISTS {self._new} AS {self._table} ENGINE = {engine}({arguments}){keys}{settings}"
        )

    def _replace(self, partition: str) -> str:
        return f"ALTER TABLE {self._new} REPLACE PARTITION ID {string_literal(partition)} FROM {self._table}"

    def _attach(self, donor: Copy, partition: str) -> str:
        """ATTACH would skip a part that equals one of another server, so such a partition is inserted instead."""
        others = (copy for copy in self._attached_from if copy.report is not donor.report)
        name = string_literal(partition)
        if all(_checksums(donor, partition).isdisjoint(_checksums(copy, partition)) for copy in others):
            return f"ALTER TABLE {self._new} ATTACH PARTITION ID {name} FROM {self._table}"
        token = string_literal(f"{self._old} {self._host(donor)} {partition}")
        select = f"SELECT * FROM {self._table} WHERE _partition_id = {name}"
        return f"INSERT INTO {self._new} {select} SETTINGS insert_deduplication_token = {token}"

    @cached_property
    def _attached_from(self) -> list[Copy]:
        """The tables whose parts go into the new one, also those that an interrupted conversion has swapped out."""
        name, tables = self._shard.name, self._catalog.copies
        originals = (other for other in tables if converted_from(other, name) and OLD_SUFFIX in other[1])
        return [*self._joining, *(copy for original in originals for copy in tables[original].values())]

    def _insert_missing(self, _: Copy, partition: str) -> str:
        return _insert_missing(self._new, self._table, partition)

    def _swap(self, copy: Copy) -> list[str]:
        """In an Atomic database, whose tables have a UUID, RENAME would stop the materialized views of the table."""
        if copy.row and copy.row["uuid"].strip("0-"):
            return [f"EXCHANGE TABLES {self._table} AND {self._new}", f"RENAME TABLE {self._new} TO {self._old}"]
        return [f"RENAME TABLE {self._table} TO {self._old}, {self._new} TO {self._table}"]

    def _sync(self, copy: Copy) -> Step:
        return self._on(copy, f"SYSTEM SYNC REPLICA {self._new}")

    def _on(self, copy: Copy, statement: str) -> Step:
        return Step(Action.SQL, self._host(copy), value=statement)

    def _host(self, copy: Copy) -> str:
        return self._hosts[copy.report.name]


def _checksums(copy: Copy, partition: str) -> set[str]:
    return {row[PART_HASH] for row in copy.parts if row["name"].startswith(f"{partition}_")} - {""}


def _without_steps(obstacle: str) -> dict[str, object]:
    return {"obstacle": f"There are no steps because {obstacle}."}


def _insert_missing(target: str, source: str, partition: str) -> str:
    where = f"WHERE _partition_id = {string_literal(partition)}"
    present = f"SELECT {_ROW} FROM {target} {where}"
    return f"INSERT INTO {target} SELECT * FROM {source} {where} AND {_ROW} NOT IN ({present})"


def _replica(copy: Copy) -> str:
    """Without macros and replicas, a server has only its URL."""
    return replica_name(copy.report).rpartition("/")[2]


def _unused(name: str, is_taken: Callable[[str], bool]) -> str:
    return next(free for free in (f"{name}{number or ''}" for number in count()) if not is_taken(free))
