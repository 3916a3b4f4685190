"""Where the copies of every row are at one moment, and what has happened to them between two moments.

Rows are counted by key, as multisets: separate events can have equal values. Taking an inventory reads only the
servers' memory and disks, so it takes no simulated time. It uses nothing of the inspector.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache, reduce
from operator import or_
from typing import NamedTuple

import pyarrow as pa

from clickhouse_sim.simulation.world.disk_image import DiskImage
from replica.api.errors import ClickHouseError, LogicalError
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.replication.state.replicated import TableState
from replica.storage.parts.file_names import DETACHED, table_folder
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.parts.part_files import read_part, verified_part
from replica.storage.runtime.environment import PartFiles
from tests.remedies.deployment import STORING_VIEW, Deployment, Keys, Rows, TableName


class Harm(NamedTuple):
    """What steps have done on one server. `what` is one of:

    hidden      rows have left the table on every replica, but a disk has them
    destroyed   rows that were active here have lost their last copy
    discarded   rows that were only outside the table have lost their last copy
    duplicated  the table has more copies of a row than were inserted
    reattached  rows of a partition that was detached on purpose are active
    revived     deleted rows are active again
    bypassed    acknowledged rows are missing from the target of a view
    cancelled   a valid mutation was killed
    """

    what: str
    server: str
    table: TableName | None = None
    keys: Sequence[int] = ()


class Inventory:
    """`active` has the rows that a server returns, or would load if the table is not loaded.

    `stored` has all rows on a server's disk: in any table, in any detached/, and in directories that were moved away.
    """

    def __init__(self, cluster: Deployment) -> None:
        self._cluster = cluster
        self.active: dict[tuple[str, TableName], Keys] = {}
        self.stored: dict[str, Keys] = {}
        self._loaded: set[tuple[str, TableName]] = set()
        self._paths: dict[tuple[str, TableName], str] = {}
        for server in cluster.replicas:
            self._read(server)

    def _read(self, server: str) -> None:
        cluster, image = self._cluster, self._cluster.world.images[server]
        is_serving = server in cluster.world.running and cluster.server(server).started.is_set()
        states = cluster.server(server).stored_tables() if is_serving else []
        loaded = {(state.database, state.name): state for state in states}
        for table in cluster.judged:
            if (state := loaded.get(table)) is None:
                self.active[server, table] = keys_on_disk(cluster, server, table)
                continue
            self._loaded.add((server, table))
            folders = (f"{table_folder(*table)}/{part.name}" for part in state.store.active_parts())
            self.active[server, table] = _keys_in_all(image, folders)
            if isinstance(state, TableState):
                self._paths[server, table] = state.znodes.table.root
        kept = Counter(key for files in cluster.moved_away[server] for key in _keys_of(files))
        self.stored[server] = _keys_in_all(image, _part_folders(image)) + kept

    def shards(self) -> Iterator[tuple[TableName, list[str], Rows]]:
        """Yield each table with the servers and the true rows of each of its shards."""
        for table in self._cluster.judged:
            for shard in self._cluster.topology.shards:
                yield table, list(shard.replicas), self._cluster.rows_of(table, shard.replicas[0])

    def in_table(self, table: TableName, servers: Collection[str]) -> Keys:
        """Return the rows that are active on any of these servers of one shard.

        Replicas have copies of each other's rows. Only the events that went to unshared tables `apart` add up.
        """
        found = union(self.active.get((server, table), Counter()) for server in servers)
        groups = defaultdict(list)
        for server in servers:
            groups[self._paths.get((server, table), server)].append(self.active.get((server, table), Counter()))
        for server in servers:
            for key in self._cluster.rows_of(table, server).apart:
                found[key] = sum(union(group)[key] for group in groups.values())
        return +found

    def on_disks(self) -> Keys:
        return sum(self.stored.values(), Counter())

    def only_outside(self) -> list[Harm]:
        """Return the needed rows that no replica has in the table, although a disk has them."""
        on_disks, found = self.on_disks(), []
        for table, servers, rows in self.shards():
            if keys := (rows.needed() & on_disks) - self.in_table(table, servers):
                found.append(Harm("hidden", servers[0], table, sorted(keys.elements())))
        return found

    def harms_since(self, before: Inventory, removed: Collection[str] = ()) -> list[Harm]:
        """`removed` has the stopped servers whose replicas were dropped, so that their rows are in no table."""
        was_stored, is_stored, harms = before.on_disks(), self.on_disks(), []
        for table, servers, rows in self.shards():
            unloaded = {name for name, each in before._loaded - self._loaded if each == table}
            members = [name for name in servers if name not in removed and name not in unloaded]
            earlier = before.in_table(table, servers)
            lost = rows.undeleted_among(was_stored) - is_stored
            gone = rows.undeleted_among(earlier) - self.in_table(table, members)
            most = union(before.active[name, table] for name in servers)
            for server in servers:
                had, has = before.active[server, table], self.active[server, table]
                found = {
                    "hidden": (gone - lost) & had,
                    "destroyed": lost & had,
                    "discarded": (lost & before.stored[server]) - had,
                    "duplicated": rows.surplus_in(has) - rows.surplus_in(most),
                    "reattached": Counter(rows.detached & has.keys() - earlier.keys()),
                    "revived": Counter(rows.deleted & has.keys() - earlier.keys()),
                }
                harms += (Harm(what, server, table, sorted(keys.elements())) for what, keys in found.items() if keys)
        return harms


def allow_repeated_sends(cluster: Deployment) -> None:
    """Excuse one more copy of each row that a table has and a view of it lacks, as the operator has agreed to."""
    now = Inventory(cluster)
    for table, servers, rows in now.shards():
        stored = now.in_table(table, servers).keys()
        lacking = set()
        for target in (target for target, source in cluster.targets.items() if source == table):
            images = (cluster.world.images[name] for name in servers)
            lacking |= stored - {key for image in images for key in keys_in_target(image, target, False)}
        rows.doubled.update(lacking)


def union(multisets: Iterable[Keys]) -> Keys:
    """Return the largest count of each key."""
    return reduce(or_, multisets, Counter())


def stored_parts(image: DiskImage, table: TableName) -> list[PartName]:
    """Return the parts that a server would load as active."""
    return _parts_in(image, table_folder(*table))


def keys_in(image: DiskImage, folder: str) -> Keys:
    """Return the keys of a part, or none if it is damaged."""
    return _keys_in_all(image, [folder])


def keys_on_disk(cluster: Deployment, server: str, table: TableName) -> Keys:
    image = cluster.world.images[server]
    return _keys_in_all(image, (f"{table_folder(*table)}/{part}" for part in stored_parts(image, table)))


def keys_in_target(image: DiskImage, target: TableName, with_detached: bool) -> set[int]:
    """The inner table of a view is named after a UUID, which changes when the view is created again."""
    tables = [table_folder(*target)]
    if target == STORING_VIEW:
        tables = [folder for folder in _table_folders(image) if "inner_id" in folder]
    folders = [f"{table}/{part}" for table in tables for part in _parts_in(image, table)]
    if with_detached:
        folders += (path for table in tables for path in paths_in(image, f"{table}/{DETACHED}"))
    parts = (read_rows(image, folder) for folder in folders)
    return {key for rows in parts if rows is not None for key in rows["k"].to_pylist()}


def detached_folders(image: DiskImage) -> list[str]:
    """Return the path of every directory in the detached/ of every table."""
    return [path for table in _table_folders(image) for path in paths_in(image, f"{table}/{DETACHED}")]


def paths_in(image: DiskImage, folder: str) -> list[str]:
    with suppress(OSError):
        return [f"{folder}/{name}" for name in image.names(folder)]
    return []


def _parts_in(image: DiskImage, folder: str) -> list[PartName]:
    """After Keeper was restored from a backup, two directories can share blocks without one covering the other."""
    parts = sorted(filter(None, map(PartName.try_parse, image.names(folder) if image.exists(folder) else ())))
    with suppress(LogicalError):
        return list(PartSet(parts))
    return [part for part in parts if not any(other != part and other.contains(part) for other in parts)]


def _table_folders(image: DiskImage) -> list[str]:
    """A name that starts with a dot is not a database. Such directories hold send queues and dropped tables."""
    databases = (path for path in paths_in(image, "data") if "/." not in path)
    return [path for database in databases for path in paths_in(image, database)]


def _part_folders(image: DiskImage) -> list[str]:
    """Leave out the outdated and temporary directories, which the server removes by itself."""
    active = [f"{table}/{part}" for table in _table_folders(image) for part in _parts_in(image, table)]
    return active + detached_folders(image)


def _keys_in_all(image: DiskImage, folders: Iterable[str]) -> Keys:
    keys: Keys = Counter()
    for folder in folders:
        with suppress(OSError):
            keys.update(_keys_of(tuple(image.read_folder(folder).items())))
    return keys


def read_rows(image: DiskImage, folder: str) -> pa.Table | None:
    """Return the rows of a part, or None if it is missing or damaged."""
    with suppress(OSError):
        return _rows_of(tuple(image.read_folder(folder).items()))
    return None


@lru_cache(maxsize=4096)
def _rows_of(contents: tuple[tuple[str, bytes], ...]) -> pa.Table | None:
    with suppress(ClickHouseError, OSError):
        files = PartFiles(contents)
        verified_part(files, ArrowCodec())
        return read_part(files, ArrowCodec())
    return None


@lru_cache(maxsize=4096)
def _keys_of(contents: tuple[tuple[str, bytes], ...]) -> tuple[int, ...]:
    """The table of a view has only the keys, so it holds no copy of a row. The orders have no such keys."""
    rows = _rows_of(contents)
    if rows is None or rows.num_columns == 1 or "k" not in rows.column_names:
        return ()
    return tuple(rows["k"].to_pylist())
