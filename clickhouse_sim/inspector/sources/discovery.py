"""Find replicated tables and ClickHouse's other structures in a znode tree that other applications may share."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Collection, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import TypeVar

from clickhouse_sim.inspector.sources.readers import Reader, concurrently
from clickhouse_sim.inspector.sources.shapes import is_table, may_be_dropped_table, structure_of
from clickhouse_sim.inspector.sources.snapshot import (
    ServerReport,
    Structure,
    child_of,
    is_path,
    is_root,
    name_of,
    parent_of,
)
from coordinator.api import NoNode, RequestRefused
from replica.api.errors import ClickHouseError
from replica.cluster.ddl_queue.entry import TASK
from replica.protocol.quoting import backquote_if_needed, unescape
from replica.protocol.znodes import Host

MAX_CHILDREN = 500_000
"""Listing a larger directory can stall a coordinator."""

TableName = tuple[str, str]
T = TypeVar("T")

_DATABASE = frozenset(("log", "metadata", "replicas", "max_log_ptr", "counter"))
_KEEPER_MAP = frozenset(("tables", "dropped", "drop_lock_version"))
_NOT_SEARCHED = re.compile(r"^/(zoo)?keeper$")
_HOUSEKEEPING = ("sessions", "zero_copy", "task_queue")


@dataclass(slots=True)
class Found:
    """`unsearched` has the paths that could not be searched, each with the reason."""

    tables: list[str] = field(default_factory=list)
    structures: dict[str, Structure] = field(default_factory=dict)
    unsearched: dict[str, str] = field(default_factory=dict)


async def search(reader: Reader, root: str = "/", further_roots: Collection[str] = ()) -> Found:
    """Return everything at or below the roots, in the order of the paths."""
    found = Found()
    unrecognized: list[str] = []

    async def visit(path: str) -> list[str]:
        try:
            stat = await reader.exists(path)
            if stat is not None and stat.num_children > MAX_CHILDREN:
                found.unsearched[path] = too_many(stat.num_children)
                return []
            names = await reader.children(path)
        except NoNode:
            return []
        except RequestRefused as refusal:
            found.unsearched[path] = refusal.meaning
            return []
        if is_table(names) or (may_be_dropped_table(names) and await _has_only(reader, path, "dropped", {"lock"})):
            found.tables.append(path)
            return []
        structure = structure_of(path, names)
        if set(names) == {"data", "metadata"} and await _has_only(reader, path, "metadata", _KEEPER_MAP):
            structure = Structure.KEEPER_MAP
        if structure:
            found.structures[path] = structure
        elif names:
            unrecognized.append(path)
        return _worth_searching(path, names, structure)

    level = sorted(visited := {root, *further_roots})
    while level:
        level = [path for paths in await concurrently(visit, level) for path in paths if path not in visited]
    known = {*visited, *_ancestors([*found.tables, *found.structures, *found.unsearched])}
    for path in unrecognized:
        if path not in known and parent_of(path) in known and name_of(path) not in _HOUSEKEEPING:
            found.structures[path] = Structure.OTHER
    return Found(sorted(found.tables), dict(sorted(found.structures.items())), dict(sorted(found.unsearched.items())))


async def zero_copy_above(reader: Reader, *roots: str) -> dict[str, Structure]:
    """Return the lock directories that a search from the roots misses, if they have the default name."""
    directories = sorted(child_of(ancestor, "zero_copy") for ancestor in _ancestors(roots))
    paths = [path for found in await concurrently(partial(readable_children, reader), directories) for path in found]
    return {path: Structure.ZERO_COPY for path in paths if structure_of(path, ()) is Structure.ZERO_COPY}


async def readable_children(reader: Reader, path: str) -> list[str]:
    """Return their paths, or none if the znode is absent or protected."""
    with suppress(RequestRefused):
        return [child_of(path, name) for name in await reader.children(path)]
    return []


async def others_at_top_level(reader: Reader, searched: Collection[str]) -> dict[str, Structure]:
    """Return the children of the root that are not among the `searched` paths, and may belong to other programs."""
    paths = await readable_children(reader, "/")
    return {path: Structure.OTHER for path in paths if path not in searched and not _NOT_SEARCHED.search(path)}


def too_many(children: int) -> str:
    return f"{children:,} children are too many to list safely"


async def _has_only(reader: Reader, path: str, child: str, names: frozenset[str] | set[str]) -> bool:
    """Distinguish a structure from a directory of tables that happen to have the names of its znodes."""
    with suppress(RequestRefused):
        return names.issuperset(await reader.children(child_of(path, child)))
    return False


def _worth_searching(path: str, names: list[str], structure: Structure | None) -> list[str]:
    if structure not in (None, Structure.DATABASE, Structure.DDL_QUEUE):
        return []
    own = _DATABASE if structure is Structure.DATABASE else ()
    paths = (child_of(path, name) for name in names if name not in own and not TASK.fullmatch(name))
    return [each for each in paths if not _NOT_SEARCHED.search(each)]


def _ancestors(paths: Iterable[str]) -> set[str]:
    found: set[str] = set()
    for path in paths:
        while not is_root(path) and (path := parent_of(path)) not in found:
            found.add(path)
    return found


async def select_tables(
    reader: Reader,
    paths: list[str],
    wanted: str,
    unnamed: dict[str, str] | None = None,
    database: str | None = None,
    targets: Collection[TableName] = (),
) -> list[str]:
    """Select by path prefix, or by the name on any replica, or failing that by the last path component.

    `unnamed` gets the other tables whose names could not be read, each with the reason. They may be further shards.
    All tables of `database` are selected too, and the `targets`.
    """
    if not wanted or is_path(wanted):
        return [path for path in paths if is_below(path, wanted)]
    refusals: dict[str, str] = {}
    names = dict(zip(paths, await concurrently(lambda path: _names(reader, path, refusals), paths), strict=True))
    selected = [
        path
        for path, found in names.items()
        if is_named(found, wanted) or database in dict(found) or not set(found).isdisjoint(targets)
    ]
    if not selected:
        last_name = wanted.rpartition(".")[2]
        selected = [path for path, found in names.items() if name_of(path) == (wanted if found else last_name)]
    if unnamed is not None:
        unnamed |= {path: refusals[path] for path in sorted(refusals) if not names[path] and path not in selected}
    return selected


async def select_databases(
    reader: Reader, paths: list[str], wanted: str, servers: Iterable[ServerReport]
) -> list[str]:
    """Select by the name on any server or on the first replica, or failing that by the last path component."""
    wanted = wanted.strip('`"')
    selected = databases_named(wanted, paths, servers)
    for path in paths:
        try:
            name = (await reader.get(child_of(path, "first_replica_database_name")))[0].decode(errors="replace")
        except RequestRefused:
            name = name_of(path)
        if name == wanted:
            selected.add(path)
    return sorted(selected)


def databases_named(wanted: str, paths: Collection[str], servers: Iterable[ServerReport]) -> set[str]:
    rows = (row for server in servers for row in server.rows.get("database_replicas", ()))
    return {row["zookeeper_path"] for row in rows if row["database"] == wanted.strip('`"')}.intersection(paths)


def paths_named(wanted: str, servers: Iterable[ServerReport]) -> set[str]:
    """Return the paths that the servers have for a name. After EXCHANGE or RENAME, the znodes keep the old name."""
    rows = (row for server in servers for row in server.rows.get("replicas", ()))
    return {row["zookeeper_path"].rstrip("/") for row in rows if is_named([(row["database"], row["table"])], wanted)}


def is_below(path: str, prefix: str) -> bool:
    """The prefixes "" and "/" select everything, also in auxiliary Keepers."""
    return not prefix.strip("/") or f"{path}/".startswith(f"{prefix.rstrip('/')}/")


def is_named(names: Iterable[TableName], wanted: str) -> bool:
    unquoted = re.sub(r'[`"]', "", wanted)
    return any({wanted, unquoted} & {name[1], ".".join(name), sql_name(name)} for name in names)


def sql_name(name: TableName) -> str:
    return ".".join(map(backquote_if_needed, name))


def name_in_host(text: str) -> TableName | None:
    """Return the database and table in a `host` znode, which is empty until the replica first starts."""
    try:
        host = Host.parse(text)
        return unescape(host.database), unescape(host.table)
    except ClickHouseError:
        return None


async def _names(reader: Reader, path: str, refusals: dict[str, str]) -> list[TableName]:
    async def readable(request: Awaitable[T]) -> T | None:
        try:
            return await request
        except NoNode:
            return None
        except RequestRefused as refusal:
            refusals[path] = refusal.meaning
            return None

    replicas = await readable(reader.children(f"{path}/replicas")) or ()
    hosts = [await readable(reader.get(f"{path}/replicas/{replica}/host")) for replica in replicas]
    return [name for host in hosts if host and (name := name_in_host(host[0].decode(errors="replace")))]
