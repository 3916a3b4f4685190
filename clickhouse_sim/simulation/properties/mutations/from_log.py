"""Feeds the row model of a replicated table from its znodes, and checks the parts that replicas write."""

from __future__ import annotations

from clickhouse_sim.simulation.model.mutation_statements import Row
from clickhouse_sim.simulation.model.places import TableTransaction, entry_of
from clickhouse_sim.simulation.model.standard_table import FOLDER
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.mutations.row_model import DONE_IS_TRUE, LATE_BLOCK, RowModel, rows_in_files
from clickhouse_sim.simulation.world.disk_image import DiskImage
from coordinator.core.tree import DataSet, NodeCreated, NodeDeleted
from replica.protocol.log_entry import MERGE_TYPES, LogEntry
from replica.protocol.mutation_entry import MutationEntry
from replica.protocol.part_name import PartName
from replica.protocol.part_set import PartSet
from replica.storage.parts.file_names import EMPTY_PREFIX, MUTATION_PREFIX


class LogFeed:
    """Methods raise PropertyBroken."""

    def __init__(self, model: RowModel) -> None:
        self._model = model
        self._logged = PartSet()
        self._uncommitted: dict[PartName, list[Row]] = {}
        self._last_finished = ""
        model.sometimes[LATE_BLOCK] = 0

    def active(self) -> list[PartName]:
        """Return the parts that exist once the whole log is executed."""
        return list(self._logged)

    def moved(self, replica: str, image: DiskImage, source: str, target: str) -> None:
        part = PartName.try_parse(target.removeprefix(f"{FOLDER}/"))
        if part is None or EMPTY_PREFIX in source:  # whether a lost part may be empty shows at the end
            return
        # A fault may corrupt a mutation's source, and so the links to its files, after the replica has verified it.
        read = image.read_uncorrupted if MUTATION_PREFIX in source else image.read_folder
        rows, masked = rows_in_files(read(target))
        if part in self._model.parts:
            self._model.check_part(replica, part, rows)
        else:
            self._uncommitted[part] = rows
        self._model.check_mask(replica, part, len(rows) + masked, masked)

    def follow(self, transaction: TableTransaction) -> None:
        for change in transaction.changes:
            match change:
                case ["log", _], NodeCreated(data=data) if entry := entry_of(data):
                    self._apply(entry)
                    self._check_finished()
                case ["quorum", "failed_parts", name], NodeCreated():
                    self._logged.remove(PartName.parse(name))
                case ["mutations", name], NodeCreated(data=data):
                    mutation = MutationEntry.from_znode(name, data or b"")
                    self._model.record(name, mutation.commands, dict(mutation.block_numbers))
                case ["mutations", name], NodeDeleted():
                    self._model.remove(name)
                case ["replicas", _, "mutation_pointer"], DataSet(data=data):
                    self._last_finished = max(self._last_finished, (data or b"").decode())
                    self._check_finished()
                case ["block_numbers", partition_id], NodeDeleted():
                    self._forget(partition_id)

    def _apply(self, entry: LogEntry) -> None:
        if entry.drop_range is not None:
            self._logged.remove_with_covered(entry.drop_range)
        for part in entry.virtual_parts:
            if part.is_fake_drop_range:
                continue
            self._logged.add(part)
            if entry.type in MERGE_TYPES:
                self._model.assign(part, entry)
                continue
            block = self._model.add_block(part, self._uncommitted.pop(part))
            for mutation in self._model.recorded.values():
                if part.min_block < (number := mutation.numbers.get(part.partition_id, 0)):
                    block.mutations.append((number, mutation))
            self._model.sometimes[LATE_BLOCK] += bool(block.mutations)

    def _check_finished(self) -> None:
        for name, mutation in self._model.recorded.items():
            if name <= self._last_finished and not mutation.statement.fails:
                for part in self._logged:
                    if part.data_version < mutation.numbers.get(part.partition_id, 0):
                        raise PropertyBroken(DONE_IS_TRUE, f"a replica has finished {name}, but {part} needs it")

    def _forget(self, partition_id: str) -> None:
        model = self._model
        model.blocks = [each for each in model.blocks if each.part.partition_id != partition_id]
        model.parts = {part: blocks for part, blocks in model.parts.items() if part.partition_id != partition_id}
        for mutation in model.recorded.values():
            mutation.numbers.pop(partition_id, None)
