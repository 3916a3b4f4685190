"""A sequential read includes all blocks acknowledged by sequential quorums, and no part with a pending quorum.

With `select_sequential_consistency`, a client on any replica must see its own writes and no rows that a failed quorum
could remove. The exceptions are the three ways in which ClickHouse relies too much on `quorum/last_part`.
"""

from __future__ import annotations

from collections.abc import Set
from contextlib import suppress

from clickhouse_sim.simulation.model.client_history import ROWS_PER_BLOCK, InsertHistory, keys_of
from clickhouse_sim.simulation.model.standard_table import FOLDER, TABLE, keys_in
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.defects import EARLIER_PART, LATE_LAST_PART, MERGED_LAST_PART, Defects
from clickhouse_sim.simulation.world.world import World
from replica.api.errors import ClickHouseError
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.replication.quorum.status import QuorumStatus
from replica.server.service.server import DEFAULT_DATABASE, Server

NAME = INVARIANTS.add("sequential reads are consistent")


class SequentialRead:
    """One read. Create it before the request, and `check` it when the response arrives."""

    def __init__(self, world: World[Server], replica: str, history: InsertHistory, defects: Defects) -> None:
        self._world = world
        self._replica = replica
        self._history = history
        self._defects = defects
        self._due = dict(history.sequential)
        self._since = len(defects.last_parts) - 1
        self._had = PartSet()
        if replica in world.running:
            with suppress(ClickHouseError):  # the table is not loaded
                state = world.life(replica).server.replicated_table(DEFAULT_DATABASE, "t").state
                self._had = PartSet(state.store.active)

    def check(self, keys: Set[int]) -> None:
        met: set[str] = set()
        for number, parts in self._due.items():
            for key in set(keys_of(number)) - keys:
                defect = self._defect_that_hides(key, [part for part in parts if part.partition_id == str(key % 2)])
                if defect is None:
                    raise PropertyBroken(NAME, f"a sequential read on {self._replica} missed row {key}")
                met.add(defect)
        if pending := self._pending_part_among(keys):
            if max(self._defects.last_blocks(pending.partition_id, self._since), default=-1) < pending.max_block:
                raise PropertyBroken(
                    NAME, f"a sequential read on {self._replica} included {pending}, whose quorum is pending"
                )
            met.add(LATE_LAST_PART)
        self._defects.met.update(sorted(met))

    def _defect_that_hides(self, key: int, inserted_as: list[PartName]) -> str | None:
        for part in inserted_as:
            limits = self._defects.last_blocks(part.partition_id, self._since)
            if self._had.containing(part) is None and any(part.max_block < limit for limit in limits):
                return EARLIER_PART
            was_last = part.max_block in self._defects.last_blocks(part.partition_id)
            if was_last and any(limit < part.max_block for limit in limits):
                return LATE_LAST_PART
        image = self._world.images[self._replica]
        on_disk = list(filter(None, map(PartName.try_parse, image.names(FOLDER))))
        if any(key in keys_in(image, part) for part in self._defects.merged_past_last_part(on_disk, self._since)):
            return MERGED_LAST_PART
        return None

    def _pending_part_among(self, keys: Set[int]) -> PartName | None:
        status = self._world.service.processor.tree.nodes().get(TABLE.quorum_status)
        if status is None:
            return None
        part = QuorumStatus.parse(status.data or b"").part
        for key in keys_in(self._world.images[self._replica], part):
            is_nowhere_else = len(self._history.tried[key // ROWS_PER_BLOCK]) == 1
            if key in keys and is_nowhere_else:
                return part
        return None
