"""What one of several inserts is told of the part that they went into together."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

import pytest

from replica.api.commands import InsertStatus, PartOutcome
from replica.dedup.info import DeduplicationInfo
from replica.dedup.tokens import SourceToken
from replica.definition.metadata.table_structure import TableStructure
from replica.replication.insert.batch_outcomes import _share, shares_of
from replica.schema import conform
from tests.support.cluster import definition, rows


def share(status: InsertStatus, *, known: bool, repeated: bool = False) -> InsertStatus:
    part = PartOutcome("p", status, 9, part_name="p_1_1_0", known_ids={"p_id": "p_0_0_0"} if known else {})
    return _share(part, 3, ["p_id"], repeated=repeated).status


@pytest.mark.parametrize("status", [InsertStatus.UNKNOWN, InsertStatus.NOT_STORED])
@pytest.mark.parametrize(("known", "repeated"), [(True, False), (False, True), (False, False)])
def test_nothing_is_promised_where_the_part_is_not_known_to_be_there(
    status: InsertStatus, known: bool, repeated: bool
) -> None:
    assert share(status, known=known, repeated=repeated) is (InsertStatus.UNKNOWN if known else status)


def test_what_was_there_or_came_twice_is_a_duplicate() -> None:
    assert share(InsertStatus.STORED, known=False) is InsertStatus.STORED
    assert share(InsertStatus.STORED, known=True) is InsertStatus.DUPLICATE
    assert share(InsertStatus.STORED, known=False, repeated=True) is InsertStatus.DUPLICATE
    assert share(InsertStatus.DUPLICATE, known=True) is InsertStatus.DUPLICATE


# --- a block over two partitions ---------------------------------------------------------------------------------

STRUCTURE = TableStructure.from_definition(definition())
KEYS = ([2, 3, 4], [6], [7, 8], [6])
"""The rows of four inserts; the last has those of the second."""
INFO = DeduplicationInfo(
    conform(rows(*chain.from_iterable(KEYS)), STRUCTURE.schema),
    STRUCTURE.schema,
    [SourceToken(len(keys), "") for keys in KEYS],
    is_async=True,
)


def block_id(offset: int, partition_id: str) -> str:
    (only,) = INFO.hashes(offset, partition_id, (0, 0))
    return only.block_id


def told(*, deduplicated: bool = True, known: Sequence[int] = ()) -> list[list[PartOutcome]]:
    """What the inserts are told of their parts; those of `known` had their rows in partition 0 already."""
    ids = {block_id(offset, "0"): "0_5_5_0" for offset in known}
    even = PartOutcome(
        "0",
        InsertStatus.STORED,
        5,
        part_name="0_9_9_0",
        block_id="of all",
        error="none",
        known_ids=ids,
        removed_rows=3,
        duplicate_of="0_5_5_0",
        duplicate_since=7.0,
    )
    odd = PartOutcome("1", InsertStatus.STORED, 2, part_name="1_4_4_0")
    return [
        list(each) for each in shares_of(INFO, STRUCTURE, (even, odd), deduplicated=deduplicated, stored=INFO.block)
    ]


def test_each_insert_is_told_of_the_parts_where_it_has_rows_and_of_how_many() -> None:
    assert [[(part.partition_id, part.part_name, part.rows) for part in each] for each in told()[:3]] == [
        [("0", "0_9_9_0", 2), ("1", "1_4_4_0", 1)],
        [("0", "0_9_9_0", 1)],
        [("0", "0_9_9_0", 1), ("1", "1_4_4_0", 1)],
    ]


def test_what_is_stored_carries_its_own_id_and_nothing_of_its_neighbours() -> None:
    part = told(known=[1])[0][0]
    assert (part.status, part.block_id) == (InsertStatus.STORED, block_id(0, "0"))
    assert (part.known_ids, part.duplicate_of, part.duplicate_since, part.removed_rows) == ({}, "", 0.0, 0)


def test_what_was_there_names_the_part_that_has_it() -> None:
    ((part, other),) = told(known=[0])[:1]
    assert (part.status, part.part_name, part.duplicate_of) == (InsertStatus.DUPLICATE, "0_5_5_0", "0_5_5_0")
    assert (part.known_ids, part.removed_rows, part.duplicate_since) == ({block_id(0, "0"): "0_5_5_0"}, 2, 7.0)
    assert part.error == ""
    assert other.status is InsertStatus.STORED, "it had no id in partition 1"


def test_of_equal_inserts_the_first_is_stored() -> None:
    _, (first,), _, (second,) = told()
    assert (first.status, second.status) == (InsertStatus.STORED, InsertStatus.DUPLICATE)
    assert (second.part_name, second.duplicate_of, second.removed_rows) == ("0_9_9_0", "0_9_9_0", 1)


def test_without_deduplication_they_are_all_stored_and_have_no_ids() -> None:
    parts = [part for each in told(deduplicated=False) for part in each]
    assert {(part.status, part.block_id) for part in parts} == {(InsertStatus.STORED, "")}
