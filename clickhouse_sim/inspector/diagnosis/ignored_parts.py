"""Rows that a server moved to detached/ because its znodes did not have their parts, and the steps to attach them.

After ZooKeeper is restored from a backup, block numbers are given out again. An active part with the numbers of a
detached one then has other rows:

    detached/   ignored_all_0_9_2                      blocks 0 to 9, inserted before the rollback
    active      all_0_0_0, all_1_1_0                   in the backup: attaching all_0_9_2 duplicates them
    active      all_2_2_0, registered after the move   a new insert: it does not replace block 2

A merge hides that difference: all_0_2_1 can have the rows of either block 2. So the steps detach an active part
only on the condition that the operator has compared its rows.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import cached_property
from math import inf
from typing import NamedTuple

from clickhouse_sim.inspector.diagnosis.findings import Finding, Severity, finding
from clickhouse_sim.inspector.diagnosis.missing_parts import blocks_in, may_be_dropped
from clickhouse_sim.inspector.diagnosis.server_reasons import unix_time
from clickhouse_sim.inspector.diagnosis.steps import Action, Step
from clickhouse_sim.inspector.diagnosis.wording import listed
from clickhouse_sim.inspector.model.entries import decode_detached, outermost
from clickhouse_sim.inspector.model.table import Replica, Table
from clickhouse_sim.inspector.sources.discovery import sql_name
from clickhouse_sim.inspector.sources.snapshot import Row
from replica.protocol.part_name import PartName
from replica.protocol.quoting import string_literal

UNREGISTERED = ("ignored", "unexpected")
"""The prefixes of parts that were detached for lack of a znode, at startup or later."""

_CLOCK_SKEW_SECONDS = 60


class Ignored(NamedTuple):
    """A directory in detached/ with the prefix ignored_ or unexpected_. It was moved there before `moved`."""

    replica: Replica
    directory: str
    part: PartName
    moved: float

    def alter(self, command: str, name: str, settings: str = "") -> Step:
        table = sql_name(self.replica.table_name or ("", ""))
        return Step(
            Action.SQL, self.replica.name, value=f"ALTER TABLE {table} {command} {string_literal(name)}{settings}"
        )

    def attaching(self) -> list[Step]:
        name = self.directory.partition("_")[2].partition("_try")[0]
        table, server = sql_name(self.replica.table_name or ("", "")), self.replica.name
        rename = f"rename detached/{self.directory} to detached/{name} in the directory of {table} on {server}."
        return [Step(Action.REPAIR, server, "detached-prefix", rename), self.alter("ATTACH PART", name)]


class _Plan(NamedTuple):
    """How to add a part's rows without a duplicate. The steps detach the active parts in `replaced`."""

    steps: list[Step]
    replaced: list[PartName]


def ignored_on(table: Table, replica: Replica, rows: Iterable[Row]) -> Iterator[Ignored]:
    """Select them from rows of system.detached_parts. Without a date, they are older than the replica's session."""
    for row in rows:
        reason, part = decode_detached(row["name"])
        if part and reason in UNREGISTERED:
            date = unix_time(row["modification_time"])
            started = table.activated(replica) if reason == "ignored" else inf
            yield Ignored(replica, row["name"], part, min(started, date + _CLOCK_SKEW_SECONDS if date else inf))


class IgnoredParts:
    """Those of all replicas of a table. `filled` has by partition the parts with rows that the table has or gets."""

    def __init__(self, table: Table, ignored: list[Ignored], filled: dict[str, list[PartName]]) -> None:
        self._table, self._ignored, self._filled = table, ignored, filled
        self._copies: dict[PartName, list[Ignored]] = defaultdict(list)
        for each in ignored:
            self._copies[each.part].append(each)

    def findings(self) -> Iterator[Finding]:
        """Report the parts whose rows the table lacks, and then those for which that cannot be ruled out."""
        lost = outermost(filter(self._is_lost, self._by_size))
        if len(lost):
            yield self._loss(list(lost))
        rest = [part for part in self._by_size if not lost.containing(part)]
        if unused := [part for part in rest if not self._has_ends(part)]:
            reason = "and no active part has those blocks. They may belong to inserts that failed, or to data that "
            yield self._finding(Severity.INFO, unused, f"{reason}was dropped later.")
        if doubtful := [part for part in rest if self._has_ends(part) and self._may_be_lost(part)]:
            reason = (
                "before the active parts with those blocks were written. That is harmless for outdated parts after a "
                "crash. If ZooKeeper was restored from a backup, the active parts have other rows."
            )
            attach = [step for part in doubtful for step in self._copies[part][0].attaching()]
            drop = self._dropping(doubtful)
            yield self._finding(Severity.UNKNOWN, doubtful, reason, reattach_if_missing=attach, drop=drop)

    @cached_property
    def _by_size(self) -> list[PartName]:
        return sorted(self._copies, key=lambda part: (-part.level, -part.mutation, part))

    @cached_property
    def _inserted(self) -> dict[PartName, float]:
        return self._table.insert_times()

    def _is_lost(self, part: PartName) -> bool:
        """Whether the part was committed, the table lacks some of its rows, and no DROP can explain that."""
        if self._table.never_allocated(part) or self._reused(part) or self._crossing(part):
            return True
        # An insert that is interrupted before its commit leaves a part of level 0 on one replica.
        is_committed = part.level or part.mutation or len(self._holders([part])) > 1
        is_dropped = may_be_dropped(self._table, self._copies[part][0].replica, part)
        return bool(is_committed) and not (self._has_ends(part) or is_dropped)

    def _may_be_lost(self, part: PartName) -> bool:
        """Whether several replicas have moved one insert, and no registration shows a copy from before."""
        table = self._table
        holders = {*self._holders([part]), *self._ready_to_attach(part)}
        if part.level or part.mutation or len(holders) < 2:
            return False
        if all(map(table.is_chsim, table.replicas)):  # it does not detach outdated parts
            return True
        paths = (path for each in table.replicas for other, path in each.registered.items() if other.contains(part))
        moved = max(copy.moved for copy in self._copies[part])
        return all(table.snapshot.nodes[path].stat.ctime / 1000 > moved for path in paths)

    def _ready_to_attach(self, part: PartName) -> Iterator[str]:
        """Yield the replicas whose copy has lost its prefix, as between the two steps that attach it."""
        for replica in self._table.replicas:
            if replica.server and any(row["name"] == str(part) for row in replica.server.detached or ()):
                yield replica.name

    def _first_moved(self, part: PartName) -> float:
        return min(copy.moved for copy in self._copies[part])

    def _reused(self, part: PartName) -> list[PartName]:
        """Return the inserts that got one of the part's numbers after it was moved."""
        moved = self._first_moved(part)
        return [other for other, time in self._inserted.items() if time > moved and not part.is_disjoint(other)]

    def _crossing(self, part: PartName) -> list[PartName]:
        """Return the active parts that share numbers with it, although neither can be a merge of the other."""
        own = replace(part, mutation=0)
        others = (replace(other, mutation=0) for other in self._overlapping(part))
        return [other for other in others if not (own.contains(other) or other.contains(own))]

    def _overlapping(self, part: PartName) -> list[PartName]:
        return sorted(other for other in self._filled[part.partition_id] if not part.is_disjoint(other))

    def _has_ends(self, part: PartName) -> bool:
        return has_blocks(part, self._filled[part.partition_id])

    def _kept_blocks(self, part: PartName) -> int:
        """Count the part's blocks that are in the table, and not by a later insert with the same number."""
        # Numbers only grow, so those after a reused one are reused too.
        end = min([part.max_block + 1, *(other.min_block for other in self._reused(part))])
        shared = (
            min(end, other.max_block + 1) - max(part.min_block, other.min_block)
            for other in outermost(self._overlapping(part))
        )
        return sum(max(0, count) for count in shared)

    def _plan(self, part: PartName) -> _Plan | None:
        """Attach the part, or its sources that the table lacks, or else put it in place of the parts it overlaps."""
        copy, kept = self._copies[part][0], self._kept_blocks(part)
        inside = (other for other in self._by_size if part.contains(other) and other.data_version >= part.mutation)
        pieces = outermost(other for other in inside if not self._kept_blocks(other))
        overlapping = list(outermost(self._overlapping(part)))
        is_mutated = all(other.data_version >= part.mutation for other in overlapping)
        if not kept or (is_mutated and blocks_in(pieces) + kept == part.blocks_count):
            steps = [step for piece in pieces for step in self._copies[piece][0].attaching()]
            return _Plan(steps, []) if steps else None
        if self._reused(part) or not all(map(part.contains, overlapping)):
            return None
        detach = [copy.alter("DETACH PART", str(other)) for other in overlapping]
        return _Plan([*detach, *copy.attaching()], overlapping)

    def _is_unchanged_since_move(self, part: PartName) -> bool:
        """Whether its partition shows no later insert or ATTACH, which could have the part's rows under other names.

        A merge can hide such an insert, so each part must be registered since before the move. Without a date, the
        move seems as late as the last restart, so the table must also lack the blocks of every moved part.
        """
        partition, moved = part.partition_id, self._first_moved(part)
        if any(self._table.first_registered(other) > moved for other in self._filled[partition]):
            return False
        return not any(self._has_ends(other) for other in self._copies if other.partition_id == partition)

    def _dropping(self, parts: list[PartName]) -> list[Step]:
        covered = (each for each in self._ignored if any(part.contains(each.part) for part in parts))
        return [
            each.alter("DROP DETACHED PART", each.directory, " SETTINGS allow_drop_detached = 1") for each in covered
        ]

    def _loss(self, parts: list[PartName]) -> Finding:
        reason = "and the table lacks rows of them, unless those were attached or inserted again."
        if reused := sorted({other for part in parts for other in self._reused(part) or self._crossing(part)}):
            reason += f" Their block numbers were used again, for other rows in {listed(reused)}."
        for part in [part for part in parts if self._kept_blocks(part)][:3]:
            reason += (
                f" {part} overlaps the active {listed(outermost(self._overlapping(part)))}, so attaching it as it is "
                "duplicates rows."
            )
        values = self._attaching(parts, is_reused=bool(reused))
        return self._finding(Severity.WARNING, parts, reason, drop=self._dropping(parts), **values)

    def _attaching(self, parts: list[PartName], *, is_reused: bool) -> dict[str, object]:
        """Return the remedy's values. The key of the steps selects the condition under which they are printed."""
        plans = list(filter(None, map(self._plan, parts)))
        steps = [step for plan in plans for step in plan.steps]
        if replaced := [other for plan in plans for other in plan.replaced]:
            return {"replace_if_compared": steps, "replaced": listed(replaced)}
        is_missing = not is_reused and all(map(self._table.never_allocated, parts))
        if is_missing and len(plans) == len(parts) and all(map(self._is_unchanged_since_move, parts)):
            return {"reattach": steps}
        return {"reattach_if_missing": steps or None}

    def _holders(self, parts: list[PartName]) -> list[str]:
        return sorted({copy.replica.name for part in parts for copy in self._copies[part]})

    def _finding(self, severity: Severity, parts: list[PartName], reason: str, **values: object) -> Finding:
        holders = self._holders(parts)
        names = listed(self._copies[part][0].directory for part in sorted(parts))
        evidence = f"{listed(holders)} moved {names} to detached/, {reason}"
        return finding(severity, "rows-detached", self._table, holders[0], evidence, **values)


def has_blocks(part: PartName, others: list[PartName]) -> bool:
    """Whether both ends of the part are in `others`. Blocks in between may be unused numbers."""
    ends = part.min_block, part.max_block
    return all(any(other.min_block <= number <= other.max_block for other in others) for number in ends)
