"""Implementation of `chsim znodes` and its subcommands."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import click

from clickhouse_sim.cli.actions.origin import Origin
from clickhouse_sim.cli.output.failures import INTERRUPTED
from clickhouse_sim.cli.output.listing import Branch, Listing
from clickhouse_sim.cli.output.messages import narrate
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.cli.output.values import clickhouse_text
from clickhouse_sim.inspector import znodes
from clickhouse_sim.inspector.sources.readers import Reader
from clickhouse_sim.inspector.sources.snapshot import is_path, parent_of
from coordinator.api import NoNode, SessionLost, Stat, Watch, WatchOutcome
from replica.protocol.plurals import listed

_STAT_COLUMNS = (
    "version",
    "cversion",
    "num_children",
    "ephemeral_owner",
    "ctime",
    "mtime",
    "czxid",
    "mzxid",
    "pzxid",
)


def subtree_listing(path: str, depth: int, stat: bool, folder: Path | Origin) -> Listing:
    """List the znodes up to `depth` levels below a path."""
    top = _clean(path)
    found = Origin.of(folder).source().read(lambda session: znodes.subtree(session, top, depth))
    unread = listed(f"{node.path} ({node.problem})" for node in found if node.problem)
    parents = {parent_of(node.path) for node in found if node.path != top}
    return Listing(
        ("path", "data", *(_STAT_COLUMNS if stat else ["num_children"])),
        [_row(node, stat) for node in found],
        key=("path",),
        notes=[f"Cannot read {unread}."] if unread else [],
        tree=[_branch(node, top, stat, is_expanded=node.path in parents) for node in found],
        unwatched=() if stat else ["num_children"],
    )


def show_value(path: str, folder: Path | Origin, renderer: Renderer) -> None:
    """Print the value of one znode."""
    data, _ = Origin.of(folder).source().read(lambda session: znodes.shown(session, _clean(path)))
    renderer.record({"path": _clean(path), "data": _text(data)}, _text(data).removesuffix("\n"))


def show_stat(path: str, folder: Path | Origin, renderer: Renderer) -> None:
    """Print the stat of one znode."""
    _, stat = Origin.of(folder).source().read(lambda session: session.get(_clean(path)))
    values = {
        "path": _clean(path),
        **dict(zip(_STAT_COLUMNS, _stat_values(stat), strict=True)),
        "aversion": stat.aversion,
        "data_length": stat.data_length,
    }
    width = max(map(len, values))
    lines = (f"{name:<{width}}  {clickhouse_text(value)}" for name, value in values.items())
    renderer.record(values, "\n".join(lines))


def watch_znode(path: str, count: int | None, folder: Path | Origin, renderer: Renderer) -> None:
    """Print each change of a znode and of the list of its children, until Ctrl-C or `count` of them."""
    top = _clean(path)
    if Origin.of(folder).snapshot:
        raise click.UsageError("A snapshot does not change. Use `chsim znodes ls`, or watch a running cluster.")
    if Origin.of(folder).clickhouse and not Origin.of(folder).zookeeper:
        raise click.UsageError("system.zookeeper has no watches. Use `chsim znodes ls --watch`, or --zookeeper.")

    async def follow(session: Reader) -> None:
        printed = 0
        with renderer.records() as print_record:
            async for event in _events(session, top):
                now = datetime.now().replace(microsecond=0)
                print_record(
                    {"time": now, "path": top, "event": event.name, "detail": event.detail}, event.sentence(now)
                )
                printed += 1
                if printed == count:
                    return

    try:
        Origin.of(folder).source().read(follow)
    except KeyboardInterrupt:
        raise click.exceptions.Exit(INTERRUPTED) from None


# --- changes -------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _Event:
    name: str
    detail: str

    def sentence(self, now: datetime) -> str:
        return f"{now:%H:%M:%S}  {self.name:<13}  {self.detail}".rstrip()


@dataclass(frozen=True, slots=True)
class _WatchedZnode:
    """One read of a znode, and the watches that it set. `node` is None if the znode did not exist."""

    node: tuple[bytes, Stat] | None
    children: tuple[str, ...]
    watches: tuple[Watch, ...]


async def _events(session: Reader, path: str) -> AsyncIterator[_Event]:
    """Yield the differences each time a watch fires. Of two rapid changes, only the later may be seen."""
    seen = await _read_and_watch(session, path)
    narrate(f"Watching {path}{'' if seen.node else ', which does not exist yet'}. Press Ctrl-C to stop.")
    while True:
        await _first_to_fire(seen.watches)
        now = await _read_and_watch(session, path)
        for event in _differences(seen, now):
            yield event
        seen = now


async def _read_and_watch(session: Reader, path: str) -> _WatchedZnode:
    while True:
        data, children = Watch(), Watch()
        try:
            node = await znodes.shown(session, path, data)
            names = await session.children(path, children)
            return _WatchedZnode(node, tuple(names), (data, children))
        except NoNode:
            appears = Watch()
            if await session.exists(path, appears) is None:
                return _WatchedZnode(None, (), (appears,))


async def _first_to_fire(watches: tuple[Watch, ...]) -> None:
    waits = [asyncio.ensure_future(watch.wait()) for watch in watches]
    try:
        done, _ = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for wait in waits:
            wait.cancel()
    if WatchOutcome.LOST in [wait.result() for wait in done]:
        raise SessionLost("the watch ended because the session with the coordinator was lost: run the command again")


def _differences(before: _WatchedZnode, now: _WatchedZnode) -> list[_Event]:
    if before.node is None or now.node is None:
        events = [] if before.node is None else [_Event("deleted", "")]
        if now.node is not None:
            events.append(_Event("created", _first_line(now.node[0])))
        return events
    if before.node[1].czxid != now.node[1].czxid:
        return [_Event("deleted", ""), _Event("created", _first_line(now.node[0]))]
    events = []
    if before.node[1].mzxid != now.node[1].mzxid:
        events.append(_Event("changed", f"version {now.node[1].version}: {_first_line(now.node[0])}"))
    events += [_Event("child added", name) for name in now.children if name not in before.children]
    events += [_Event("child removed", name) for name in before.children if name not in now.children]
    return events


# --- how znodes are shown ------------------------------------------------------------------------------------


def _row(node: znodes.Znode, stat: bool) -> tuple[Any, ...]:
    values = (_text(node.data), *(_stat_values(node.stat) if stat else [node.stat.num_children]))
    return node.path, *(None if node.problem else value for value in values)


def _clean(path: str) -> str:
    if not is_path(path):
        raise click.UsageError(f"{path!r} is not a znode path: it must start with a slash, as in /{path}.")
    return path.rstrip("/") or "/"


def _branch(node: znodes.Znode, top: str, stat: bool, *, is_expanded: bool) -> Branch:
    depth = 0 if node.path == top else node.path.removeprefix(top).strip("/").count("/") + 1
    name = node.path if depth == 0 else node.path.rpartition("/")[2]
    if node.problem:
        return Branch(depth, name, f"[{node.problem}]")
    if stat:
        return Branch(depth, name, f"{_summary(node.stat)}  {_text(node.data)}")
    if (children := node.stat.num_children) and not is_expanded:
        name += f"  ({children:,} {'child' if children == 1 else 'children'})"
    return Branch(depth, name, _text(node.data))


def _summary(stat: Stat) -> str:
    mtime = datetime.fromtimestamp(stat.mtime / 1000, UTC)
    owner = f" ephemeral of {stat.ephemeral_owner:#x}" if stat.ephemeral_owner else ""
    return f"[v{stat.version} cv{stat.cversion} children {stat.num_children} {mtime:%Y-%m-%d %H:%M:%S}{owner}]"


def _stat_values(stat: Stat) -> tuple[Any, ...]:
    values = {column: getattr(stat, column) for column in _STAT_COLUMNS}
    for column in ("ctime", "mtime"):
        values[column] = datetime.fromtimestamp(values[column] / 1000, UTC).replace(tzinfo=None)
    return tuple(values.values())


def _text(data: bytes) -> str:
    return data.decode("utf-8", "backslashreplace")


def _first_line(data: bytes) -> str:
    return _text(data).split("\n", 1)[0]
