"""Feeds the row model of a non-replicated table from the renames on its disk.

No mutation follows a block that comes later, whatever block number that gets. Which parts survive drops and crashes
is checked by the invariants in `properties.plain`.
"""

from __future__ import annotations

import re

from clickhouse_sim.simulation.model.mutation_statements import PARTITIONS
from clickhouse_sim.simulation.model.standard_table import FOLDER
from clickhouse_sim.simulation.properties.mutations.row_model import RowModel, rows_in_files
from clickhouse_sim.simulation.world.disk_image import DiskImage
from replica.protocol.mutation_entry import MutationEntry
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet

_ENTRY = re.compile(rf"{FOLDER}/(mutation_([0-9]+)\.txt)")


class DiskFeed:
    """Methods raise PropertyBroken."""

    def __init__(self, model: RowModel, image: DiskImage) -> None:
        self._model = model
        self._image = image

    def active(self) -> list[PartName]:
        return list(PartSet(self._parts()))

    def _parts(self) -> list[PartName]:
        return list(filter(None, map(PartName.try_parse, self._image.names(FOLDER))))

    def moved(self, replica: str, image: DiskImage, source: str, target: str) -> None:
        model = self._model
        if match := _ENTRY.fullmatch(target):
            entry = MutationEntry.from_file(target, image.read(target), int(match[2]))
            self._retire(match[1])
            model.record(match[1], entry.commands, dict.fromkeys(PARTITIONS, int(match[2])))
        elif match := _ENTRY.fullmatch(source):
            model.remove(match[1])
        elif part := PartName.try_parse(target.removeprefix(f"{FOLDER}/")):
            rows, masked = rows_in_files(image.read_folder(target))
            if sources := PartSet(each for each in self._parts() if each != part and part.contains(each)):
                model.derive(part, sources)
                model.check_part(replica, part, rows)
            else:
                model.add_block(part, rows)
            model.check_mask(replica, part, len(rows) + masked, masked)

    def _retire(self, name: str) -> None:
        """After a restart, the number of a removed mutation can be used again."""
        if (old := self._model.recorded.pop(name, None)) is not None:
            self._model.recorded[f"{name} ({len(self._model.recorded)})"] = old

    def restarted(self) -> None:
        """A power loss may have undone the creation or removal of an entry, or the arrival of a block."""
        model = self._model
        model.blocks = list(dict.fromkeys(block for part in self._parts() for block in model.parts[part]))
        for name, mutation in list(model.recorded.items()):
            if self._image.exists(f"{FOLDER}/{name}"):
                mutation.removed = False
            elif not mutation.removed:
                del model.recorded[name]
                for block in model.blocks:
                    block.mutations = [each for each in block.mutations if each[1] is not mutation]
