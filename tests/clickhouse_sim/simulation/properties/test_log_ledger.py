"""The ledger of the log knows blocks of many tokens by their ids, and sees a part that holds anything else."""

from __future__ import annotations

from collections import Counter

import pytest

from clickhouse_sim.simulation.model.client_history import InsertHistory, Way, rows_of
from clickhouse_sim.simulation.model.standard_table import DEFINITION, TABLE
from clickhouse_sim.simulation.properties.block_ids import ids_of_blocks
from clickhouse_sim.simulation.properties.log_ledger import LogContradiction, LogLedger
from clickhouse_sim.simulation.workloads.inserts import token_of
from coordinator.core.processor import Transaction
from coordinator.core.tree import Change, NodeCreated
from replica.dedup.hashes import HashKind
from replica.definition.metadata.table_structure import TableStructure
from replica.protocol.log_entry import EntryType, LogEntry
from replica.protocol.part_name import PartName
from replica.schema import conform
from replica.storage.parts.checksums import PartHeader
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.parts.part_files import build_part

STRUCTURE = TableStructure.from_definition(DEFINITION)
EVEN = {5: (20, 22), 0: (0, 2), 2: (8, 10)}
"""Blocks in the order in which they came, each with its keys in partition 0."""
PART, RANGE, AGAIN = "0_0_0_0", "0_0_1_999999999", "0_2_2_0"


def made(path: str, data: bytes | str = b"") -> NodeCreated:
    return NodeCreated(path, data.encode() if isinstance(data, str) else data, (), 0)


class Log:
    """A ledger after blocks were tried asynchronously, and a log to write to."""

    def __init__(self) -> None:
        history = InsertHistory()
        for number in EVEN:
            history.note(number, Way.ASYNCHRONOUSLY, token_of(Way.ASYNCHRONOUSLY, number))
        self.ids = {
            (each.number, kind): name
            for each in ids_of_blocks(STRUCTURE, history)
            if each.partition_id == "0"
            for kind, name in each.ids
        }
        self.ledger = LogLedger(TABLE, STRUCTURE, history, [])
        self._entries = 0

    def commit(self, keys: list[int], *numbers: int, kinds: tuple[HashKind, ...] = (HashKind.UNIFIED,)) -> None:
        """A part of these rows comes in under the ids of these blocks."""
        names = [(kind, self.ids[number, kind]) for number in numbers for kind in kinds]
        ids = [made(f"{TABLE.deduplication_directory(kind)}/{name}", PART) for kind, name in names]
        own = made(TABLE.replica("r1").part(PART), header(keys).to_bytes())
        self._write(LogEntry(EntryType.GET_PART, 1, "r1", new_part=PartName.parse(PART)), *ids, own)

    def drop_and_attach(self, keys: list[int]) -> None:
        self._write(LogEntry(EntryType.DROP_RANGE, 1, "r1", new_part=PartName.parse(RANGE), is_detach=True))
        assert self.ledger.replay().rows() == Counter()
        again = PartName.parse(AGAIN)
        self._write(LogEntry(EntryType.ATTACH_PART, 1, "r1", new_part=again, part_checksum=header(keys).total))

    def _write(self, entry: LogEntry, *changes: Change) -> None:
        path = TABLE.log_entry(f"log-{self._entries:010d}")
        self.ledger.follow(Transaction(self._entries, 0, (made(path, entry.to_text()), *changes)))
        self._entries += 1


def header(keys: list[int]) -> PartHeader:
    return build_part(conform(rows_of(keys), STRUCTURE.schema), STRUCTURE.schema, ArrowCodec()).header


@pytest.mark.parametrize(
    "kinds", [(HashKind.UNIFIED,), (HashKind.ASYNC,), (HashKind.ASYNC, HashKind.UNIFIED)], ids=["new", "old", "both"]
)
def test_a_block_of_many_tokens_is_what_its_ids_say(kinds: tuple[HashKind, ...]) -> None:
    log = Log()
    log.commit([0, 2, 8, 10, 20, 22], 5, 0, 2, kinds=kinds)
    replay = log.ledger.replay()
    assert replay.rows() == replay.inserted == Counter([0, 2, 8, 10, 20, 22])


def test_it_is_known_again_when_it_is_attached() -> None:
    log = Log()
    log.commit([0, 2, 20, 22], 5, 0)
    log.drop_and_attach([0, 2, 20, 22])
    assert log.ledger.replay().rows() == Counter([0, 2, 20, 22])
    assert log.ledger.replay().inserted == Counter([0, 2, 20, 22]), "once, although it is there again"


@pytest.mark.parametrize(
    ("keys", "numbers"),
    [([0, 2], (5, 0)), ([0, 2, 20, 22], (0,)), ([0, 2, 20], (5, 0)), ([0, 0, 2, 2], (0,)), ([], (0,))],
    ids=["an id without its rows", "rows without their id", "half of them", "twice", "none"],
)
def test_a_part_that_holds_other_rows_than_its_ids_say_is_a_contradiction(
    keys: list[int], numbers: tuple[int, ...]
) -> None:
    log = Log()
    log.commit(keys, *numbers)
    with pytest.raises(LogContradiction, match="does not hold the rows"):
        log.ledger.replay()


def test_an_id_of_no_block_is_a_contradiction() -> None:
    log = Log()
    log.ids[7, HashKind.UNIFIED] = "0_1_2"
    log.commit([0, 2], 7)
    with pytest.raises(LogContradiction, match="deduplication_hashes/0_1_2 does not belong to any inserted block"):
        log.ledger.replay()


def test_what_is_tried_later_is_known_as_well() -> None:
    log = Log()
    log.commit([0, 2], 0)
    assert log.ledger.replay().rows() == Counter([0, 2])
    later = Log()
    later.ledger._history.tried.clear()
    later.commit([0, 2], 0)
    with pytest.raises(LogContradiction):
        later.ledger.replay()
    later.ledger._history.note(0, Way.ASYNCHRONOUSLY, token_of(Way.ASYNCHRONOUSLY, 0))
    assert later.ledger.replay().rows() == Counter([0, 2])
