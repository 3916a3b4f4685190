"""For how many seconds a table recognizes a retried insert.

Cleanup keeps the newest ids, up to a count and up to an age that it measures from the newest one
(ReplicatedMergeTreeCleanupThread.cpp, `clearOldBlocks`). So the limit in seconds holds only if fewer ids than the
count arrive in that time. Ids beyond the limits last only until the next cleanup, and are not counted.
"""

from __future__ import annotations

from typing import NamedTuple

from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.inspector.sources.capture import ID_DIRECTORIES
from clickhouse_sim.inspector.sources.system_tables import ASYNC_WINDOW_SETTINGS, WINDOW_SETTINGS
from replica.protocol.plurals import counted, listed

_LEAST_SAMPLE = 20  # fewer ids can be those of one insert, which has no rate
_UNIFIED = "deduplication_hashes"  # current releases write all ids here, also those of asynchronous inserts


class Cover(NamedTuple):
    """`basis` is a clause that says what limits it."""

    seconds: float
    basis: str


class Window(NamedTuple):
    """`cover` is the shortest one that could be computed. With a `doubt`, the true one may be shorter."""

    cover: Cover | None
    doubt: str


def retry_window(table: Table) -> Window:
    """Take the limits of every replica, because each cleans up by its own settings."""
    times, doubts = {}, []
    for directory in ID_DIRECTORIES:
        if reason := _unread(table, directory):
            doubts.append(f"the ids in {directory}/ were not read ({reason})")
        elif names := table.node(directory).children:
            ctimes = (table.node(f"{directory}/{name}").stat.ctime / 1000 for name in names)
            times[directory] = sorted(ctimes, reverse=True)
    if not times:
        times[_UNIFIED] = []
        if not doubts and any(replica.parts for replica in table.replicas):
            doubts.append("the table has parts but no ids, so its inserts may not be deduplicated")

    covers, without_settings = [], []
    for replica in table.replicas:
        for directory, created in times.items():
            settings = ASYNC_WINDOW_SETTINGS if directory == "async_blocks" else WINDOW_SETTINGS
            server = replica.server if replica.server and replica.server.definition else None
            count, seconds = (server.setting(name) if server else None for name in settings)
            if count is None or seconds is None:
                without_settings.append(replica.name)
            elif not _is_abandoned(created, times.get(_UNIFIED, []), seconds):
                covers.append(_cover(table, created, count, seconds, settings))
    if without_settings or not table.replicas:
        unread = listed(dict.fromkeys(without_settings)) or "the replicas"
        doubts.append(f"the table's settings on {unread} were not read")
    return Window(min(covers, default=None), "; ".join(doubts))


def _unread(table: Table, directory: str) -> str:
    node = table.node(directory)
    if node.gap and (node.data is None or node.stat.num_children):
        return node.gap
    if not all(table.node(f"{directory}/{name}").stat.ctime for name in node.children):
        return "their times are missing"
    return ""


def _is_abandoned(created: list[float], unified: list[float], seconds: int) -> bool:
    """After an upgrade, the last ids of the old directories stay for ever, because no newer one follows them."""
    return bool(unified) and created[0] < unified[0] - seconds


def _cover(table: Table, created: list[float], count: int, seconds: int, settings: tuple[str, str]) -> Cover:
    """`created` has the times of one directory's ids, the newest first."""
    by_count, by_age = f"{settings[0]} is {count:,}", f"{settings[1]} is {seconds:,}"
    if count == 0:
        return Cover(0, f"{by_count}, which turns deduplication off")
    kept = [time for time in created[:count] if time >= created[0] - seconds]
    if len(kept) == count:
        # The time since the last insert is not added, because the next inserts can be as fast as these.
        span = kept[0] - kept[-1]
        if table.snapshot.is_from_sql:  # system.zookeeper has whole seconds
            span = max(0, span - 1)
        age = max(0, table.age(kept[-1]))
        return Cover(span, f"{by_count}, and that many ids arrived in that time, the first of them {age:,.0f} s ago")
    # The rate is that of the newer half, so that a few old ids do not hide a load that has just begun.
    recent = len(kept) // 2
    if recent and len(kept) >= min(_LEAST_SAMPLE, count / 4):
        elapsed = max(1, max(table.snapshot.time, kept[0]) - kept[recent])
        if (until_full := count * elapsed / recent) < seconds:
            return Cover(until_full, f"{by_count}, and {counted(recent, 'id')} arrived in the last {elapsed:,.0f} s")
    return Cover(seconds, f"{by_age}, and the window holds {len(kept):,} of {count:,} ids")
