"""Find replicated tables in a znode tree that other applications may share."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from contextlib import suppress

from clickhouse_sim.inspector.sources.readers import Reader, concurrently
from clickhouse_sim.inspector.sources.snapshot import child_of, name_of
from coordinator.api import NoNode, RequestRefused
from replica.api.errors import ClickHouseError
from replica.protocol.quoting import backquote_if_needed, unescape
from replica.protocol.znodes import Host

MAX_CHILDREN = 500_000
"""Listing a larger directory can stall a coordinator."""

TableName = tuple[str, str]

_TABLE = frozenset(("log", "metadata", "replicas"))
_DATABASE = _TABLE | {"max_log_ptr", "counter"}
_OBJECT_QUEUE = frozenset(("processing", "failed", "metadata"))
_WITHOUT_TABLES = re.compile(r"^/(zoo)?keeper$|/query-[0-9]{10}$|/zero_copy/zero_copy_\w+$")


def is_table(children: Collection[str]) -> bool:
    """A Replicated database also has log, metadata and replicas. A damaged table may lack some of them."""
    if "block_numbers" in children and not _TABLE.isdisjoint(children):
        return True
    return _TABLE.issubset(children) and "max_log_ptr" not in children


async def find_tables(reader: Reader, root: str = "/") -> tuple[list[str], dict[str, str]]:
    """Return the table paths at or below `root`, and the paths that could not be searched, with the reasons."""
    tables: list[str] = []
    unsearched: dict[str, str] = {}

    async def visit(path: str) -> list[str]:
        try:
            stat = await reader.exists(path)
            if stat is not None and stat.num_children > MAX_CHILDREN:
                unsearched[path] = too_many(stat.num_children)
                return []
            names = await reader.children(path)
        except NoNode:
            return []
        except RequestRefused as refusal:
            unsearched[path] = refusal.meaning
            return []
        if is_table(names):
            tables.append(path)
            return []
        return _worth_searching(path, names)

    level = [root]
    while level:
        level = [path for paths in await concurrently(visit, level) for path in paths]
    return sorted(tables), dict(sorted(unsearched.items()))


def too_many(children: int) -> str:
    return f"{children:,} children are too many to list safely"


def _worth_searching(path: str, names: list[str]) -> list[str]:
    if _OBJECT_QUEUE.issubset(names):
        return []
    own = _DATABASE if "max_log_ptr" in names else frozenset()
    return [child for name in names if name not in own and not _WITHOUT_TABLES.search(child := child_of(path, name))]


async def select_tables(reader: Reader, paths: list[str], wanted: str) -> list[str]:
    """Select by path prefix, or by the name on any replica, or failing that by the last path component."""
    if not wanted or wanted.startswith("/"):
        return [path for path in paths if is_below(path, wanted)]
    names = await concurrently(lambda path: _names(reader, path), paths)
    named = [path for path, found in zip(paths, names, strict=True) if is_named(found, wanted)]
    return named or [
        path
        for path, found in zip(paths, names, strict=True)
        if name_of(path) == (wanted if found else wanted.rpartition(".")[2])
    ]


def is_below(path: str, prefix: str) -> bool:
    return f"{path}/".startswith(f"{prefix.rstrip('/')}/")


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


async def _names(reader: Reader, path: str) -> list[TableName]:
    hosts = []
    with suppress(RequestRefused):
        for replica in await reader.children(f"{path}/replicas"):
            with suppress(RequestRefused):
                hosts.append((await reader.get(f"{path}/replicas/{replica}/host"))[0])
    return [name for host in hosts if (name := name_in_host(host.decode(errors="replace")))]
