"""The rows that each part must hold: those of its blocks, each changed by exactly the mutations that follow it.

The model shares no code with the replicas' assignment and evaluation of mutations.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Set
from dataclasses import dataclass, field
from itertools import compress
from math import inf

from clickhouse_sim.simulation.model.mutation_statements import APPLY_MASK, MutationStatement, Row, model_rows
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from replica.protocol.log_entry import LogEntry
from replica.protocol.part_name import PartName
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.parts.part_files import read_part
from replica.storage.parts.row_mask import ROW_EXISTS
from replica.storage.runtime.environment import PartFiles

APPLIES_ONCE = INVARIANTS.add("a mutation applies once, to the rows before it")
AS_MODELLED = INVARIANTS.add("rows equal the reference model")
RECORDED_ONCE = INVARIANTS.add("an acknowledged mutation is recorded once")
DONE_IS_TRUE = INVARIANTS.add("a finished mutation has no parts left")
FINISHES = INVARIANTS.add("every mutation finishes")
MASKS = INVARIANTS.add("masked rows stay in a part until it is rewritten")

PART_MUTATED = "a part was mutated"
PART_MASKED = "a part had masked rows"
LATE_BLOCK = "a block was committed after a mutation that covers it"
KILLED = "a failing mutation was killed"
CLEANED_UP = "a finished mutation was cleaned up"
UNKNOWN_STATUS = "a mutation was recorded but not acknowledged"


@dataclass(slots=True, eq=False)
class Recorded:
    """A mutation that got an entry, with its block number by partition."""

    statement: MutationStatement
    numbers: dict[str, int]
    removed: bool = False


@dataclass(slots=True, eq=False)
class Block:
    """The rows that an insert, ATTACH or REPLACE added as `part`, and the mutations that must change them."""

    part: PartName
    rows: list[Row]
    mutations: list[tuple[int, Recorded]] = field(default_factory=list)

    def rows_at(self, version: float) -> list[Row]:
        rows = self.rows
        for number, mutation in self.mutations:
            if number <= version and self.part.partition_id in mutation.statement.partitions:
                rows = list(filter(None, map(mutation.statement.apply, rows)))
        return rows


class RowModel:
    """`parts` maps every part that has existed to its blocks. Methods raise PropertyBroken."""

    def __init__(self) -> None:
        self.parts: dict[PartName, list[Block]] = {}
        self.blocks: list[Block] = []
        self.recorded: dict[str, Recorded] = {}
        self.destroyed_keys: Set[int] = frozenset()
        self.is_destroyed: Callable[[PartName], bool] = lambda block: False
        self.lost_by_defect: Callable[[PartName], bool] = lambda block: False
        self.sometimes = dict.fromkeys((PART_MUTATED, PART_MASKED, KILLED, CLEANED_UP, UNKNOWN_STATUS), 0)
        self.acknowledged: Counter[str] = Counter()
        self._sources: dict[PartName, list[PartName]] = {}
        self._counts: dict[PartName, set[int]] = {}  # several if the part was lost or its name reused
        self._sent: Counter[str] = Counter()
        self._statements: dict[str, tuple[MutationStatement, list[Block]]] = {}

    def send(self, statement: MutationStatement) -> None:
        """A client is about to send the statement."""
        self._sent[statement.sql] += 1
        self._statements.setdefault(statement.sql, (statement, list(self.blocks)))

    def add_block(self, part: PartName, rows: list[Row]) -> Block:
        self.blocks.append(block := Block(part, rows))
        self.parts[part] = [block]
        self._sources.pop(part, None)
        return block

    def derive(self, part: PartName, sources: Iterable[PartName]) -> None:
        self._sources[part] = list(sources)
        self.parts[part] = [block for source in self._sources[part] for block in self.parts[source]]

    def assign(self, part: PartName, entry: LogEntry) -> None:
        """A merge or mutation was logged."""
        self.derive(part, entry.source_parts)

    def record(self, mutation_id: str, sql: str, numbers: dict[str, int]) -> None:
        """An entry was created. One that was not sent as a mutation belongs to an ALTER, and keeps the rows."""
        statement, earlier = self._statements.get(sql, (MutationStatement(sql, lambda row: row), []))
        self.recorded[mutation_id] = mutation = Recorded(statement, numbers)
        for block in self.blocks:
            if block.part.min_block < (number := numbers.get(block.part.partition_id, 0)):
                block.mutations.append((number, mutation))
            elif block in earlier and block.part.partition_id in statement.partitions:
                raise PropertyBroken(
                    APPLIES_ONCE, f"{mutation_id} misses {block.part}, which was committed before it"
                )

    def remove(self, mutation_id: str) -> None:
        mutation = self.recorded[mutation_id]
        mutation.removed = True
        self.sometimes[KILLED if mutation.statement.fails else CLEANED_UP] += 1

    def to_kill(self) -> list[str]:
        return [name for name, each in self.recorded.items() if each.statement.fails and not each.removed]

    def check_part(self, replica: str, part: PartName, rows: list[Row]) -> None:
        """A replica has written or fetched a part. A block of it must not be left behind the part's data version."""
        self.sometimes[PART_MUTATED] += bool(part.mutation)
        expected = [row for block in self.parts[part] for row in block.rows_at(part.data_version)]
        # A row that a later mutation had deleted was not in the destroyed part, but is lost with its block.
        deleted = {
            key
            for block in self.parts[part]
            if self.is_destroyed(block.part)
            for key in {row.k for row in block.rows} - {row.k for row in block.rows_at(inf)}
        }
        self._compare(APPLIES_ONCE, f"part {part} on {replica}", rows, expected, deleted | self._lost_keys([part]))

    def check_mask(self, replica: str, part: PartName, stored: int, masked: int) -> None:
        """A merge or APPLY DELETED MASK leaves no masked row, and a lightweight DELETE removes none."""
        self._counts.setdefault(part, set()).add(stored)
        self.sometimes[PART_MASKED] += bool(masked)
        if part not in self._sources or part not in self.parts:
            return
        source = self._sources[part][0]
        is_merged = part.level > source.level
        statements = [] if is_merged else self._statements_between(source, part)
        if masked and (is_merged or (statements and statements[-1].sql.startswith(APPLY_MASK))):
            raise PropertyBroken(MASKS, f"part {part} on {replica} still has {masked} masked rows")
        is_lost = not stored and any(
            self.is_destroyed(block.part) or self.lost_by_defect(block.part) for block in self.parts[part]
        )
        keeps_count = not is_merged and all(each.keeps_count for each in statements)
        if keeps_count and stored not in (counts := self._counts.get(source, {stored})) and not is_lost:
            raise PropertyBroken(MASKS, f"part {part} on {replica} has {stored} rows, but {source} had {max(counts)}")

    def _statements_between(self, source: PartName, part: PartName) -> list[MutationStatement]:
        return [
            mutation.statement
            for number, mutation in self.parts[source][0].mutations
            if source.data_version < number <= part.data_version
            and part.partition_id in mutation.statement.partitions
        ]

    def check_table(self, replica: str, parts: Collection[PartName], rows: list[Row]) -> None:
        """After quiescence: the replica shows the blocks of these parts, with all their mutations."""
        expected = [row for part in parts for block in self.parts[part] for row in block.rows_at(inf)]
        self._compare(AS_MODELLED, replica, rows, expected, self._lost_keys(parts))

    def _lost_keys(self, parts: Iterable[PartName]) -> set[int]:
        blocks = (block for part in parts for block in self.parts[part] if self.lost_by_defect(block.part))
        return {row.k for block in blocks for row in block.rows}

    def check_recorded(self) -> None:
        counts = Counter(each.statement.sql for each in self.recorded.values())
        self.sometimes[UNKNOWN_STATUS] = ((counts & self._sent) - self.acknowledged).total()
        for sql, sent in self._sent.items():
            if not self.acknowledged[sql] <= counts[sql] <= sent:
                raise PropertyBroken(
                    RECORDED_ONCE,
                    f"{sql}: {sent} sent, {self.acknowledged[sql]} acknowledged, {counts[sql]} recorded",
                )

    def _compare(
        self, invariant: str, where: str, rows: list[Row], expected: list[Row], also_lost: Set[int] = frozenset()
    ) -> None:
        lost = self.destroyed_keys | also_lost
        extra = list(Counter(rows) - Counter(expected))
        missing = [row for row in Counter(expected) - Counter(rows) if row.k not in lost]
        if extra or missing:
            raise PropertyBroken(
                invariant, f"{where} lacks the rows {missing[:3]} and has the extra rows {extra[:3]}"
            )


def rows_in_files(files: dict[str, bytes]) -> tuple[list[Row], int]:
    """Return the rows of a part that are not masked, and the number of the others."""
    stored = read_part(PartFiles(tuple(files.items())), ArrowCodec())
    rows = model_rows(stored)
    if ROW_EXISTS in stored.column_names:
        rows = list(compress(rows, stored[ROW_EXISTS].to_pylist()))
    return rows, len(stored) - len(rows)
