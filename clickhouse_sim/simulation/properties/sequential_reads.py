"""A sequential read includes all blocks acknowledged by sequential quorums, and no part with a pending quorum.

With `select_sequential_consistency`, a client on any replica must see its own writes and no rows that a failed quorum
could remove.
"""

from __future__ import annotations

from collections.abc import Set

from clickhouse_sim.simulation.model.client_history import ROWS_PER_BLOCK, InsertHistory, keys_of
from clickhouse_sim.simulation.model.standard_table import FOLDER, TABLE, keys_in
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.defects import MERGED_LAST_PART, Defects
from clickhouse_sim.simulation.world.disk_image import DiskImage
from clickhouse_sim.simulation.world.world import World
from replica.protocol.part_name import PartName
from replica.replication.quorum.status import QuorumStatus
from replica.server.service.server import Server

NAME = INVARIANTS.add("sequential reads are consistent")


class SequentialRead:
    """One read. Create it before the request, and `check` it when the response arrives."""

    def __init__(self, history: InsertHistory, defects: Defects) -> None:
        self._history = history
        self._defects = defects
        self._due = list(history.sequential)
        self._since = len(defects.last_parts) - 1

    def check(self, world: World[Server], replica: str, keys: Set[int]) -> None:
        self._check_complete(world.images[replica], replica, keys)
        status = world.service.processor.tree.nodes().get(TABLE.quorum_status)
        if status is None:
            return
        part = QuorumStatus.parse(status.data or b"").part
        for key in keys_in(world.images[replica], part):
            is_nowhere_else = len(self._history.tried[key // ROWS_PER_BLOCK]) == 1
            if key in keys and is_nowhere_else:
                raise PropertyBroken(NAME, f"a sequential read on {replica} included {part}, whose quorum is pending")

    def _check_complete(self, image: DiskImage, replica: str, keys: Set[int]) -> None:
        missing = {key for number in self._due for key in keys_of(number)} - keys
        if not missing:
            return
        on_disk = list(filter(None, map(PartName.try_parse, image.names(FOLDER))))
        for part in self._defects.merged_past_last_part(on_disk, self._since):
            missing.difference_update(keys_in(image, part))
        if missing:
            raise PropertyBroken(NAME, f"a sequential read on {replica} missed rows {sorted(missing)[:8]}")
        self._defects.met[MERGED_LAST_PART] += 1
