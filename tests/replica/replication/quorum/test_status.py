"""What the znodes of quorums hold, byte for byte as ClickHouse 18.16 wrote it, and what readers make of it."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replica.api.errors import BadArguments, CannotParseText, ReplicaIsNotInQuorum
from replica.protocol.part_name import PartName
from replica.replication.quorum.settled_parts import settled
from replica.replication.quorum.size import quorum_size
from replica.replication.quorum.status import LastParts, QuorumStatus

STATUS = (
    "version: 1\npart_name: 201803_3_3_0\nrequired_number_of_replicas: 2\nactual_number_of_replicas: 1\n"
    "replicas:\nr1\n"
)
LAST_PART = "version: 2\nparts count: 1\n201803\t201803_2_2_0\n"


def names(*parts: str) -> list[PartName]:
    return [PartName.parse(part) for part in parts]


def test_the_status_that_clickhouse_wrote() -> None:
    status = QuorumStatus.parse(STATUS.encode())
    assert status == QuorumStatus(PartName.parse("201803_3_3_0"), 2, frozenset(["r1"]))
    assert status.to_text() == STATUS
    assert not status.is_reached
    assert status.having("r3").is_reached


def test_the_last_parts_that_clickhouse_wrote() -> None:
    last = LastParts.parse(LAST_PART.encode())
    assert last.to_text() == LAST_PART
    later = last.after(PartName.parse("201802_0_0_0")).after(PartName.parse("201803_3_3_0"))
    assert later.to_text() == "version: 2\nparts count: 2\n201802\t201802_0_0_0\n201803\t201803_3_3_0\n"
    assert LastParts.parse(b"201803_2_2_0") == last
    assert LastParts.parse(b"") == LastParts()
    assert (
        later.without(PartName.drop_range("201803", 3)).to_text()
        == "version: 2\nparts count: 1\n201802\t201802_0_0_0\n"
    )


@given(st.frozensets(st.text(min_size=1), max_size=4), st.integers(0, 9))
def test_any_status_is_read_as_it_was_written(replicas: frozenset[str], required: int) -> None:
    status = QuorumStatus(PartName.parse("all_0_0_0"), required, replicas)
    assert QuorumStatus.parse(status.to_text().encode()) == status


@pytest.mark.parametrize(
    "text",
    ["", "version: 2\n", STATUS[:-3], STATUS + "r3\n", STATUS.replace("replicas: 1", "replicas: 2") + "r1\n", "\x00"],
)
def test_a_status_of_another_form_is_refused(text: str) -> None:
    with pytest.raises(CannotParseText):
        QuorumStatus.parse(text.encode())


@pytest.mark.parametrize(
    "text", ["version: 3\nparts count: 0\n", LAST_PART.replace("1", "7", 1), "all", "version: 2"]
)
def test_last_parts_of_another_form_are_refused(text: str) -> None:
    with pytest.raises(CannotParseText):
        LastParts.parse(text.encode())


def test_readers_stop_before_the_part_that_waits() -> None:
    """Moment 5 of the history 04-quorum: three rows of five."""
    active = names("201803_0_0_0", "201803_1_1_0", "201803_2_2_0", "201803_3_3_0", "201803_4_4_0")
    last = LastParts.parse(LAST_PART.encode())
    assert settled(active, PartName.parse("201803_3_3_0"), last) == active[:3]
    assert settled(active, PartName.parse("201803_3_3_0"), LastParts()) == active[:3]
    assert settled(active, None, LastParts()) == active


def test_readers_miss_a_last_part_that_was_merged_with_later_ones() -> None:
    active = names("201803_0_0_0", "201803_1_3_1", "201803_4_4_0", "201804_0_0_0")
    assert settled(active, None, LastParts.parse(LAST_PART.encode())) == [active[0], active[3]]


def test_a_replica_that_lacks_the_last_part_refuses_to_be_read() -> None:
    with pytest.raises(ReplicaIsNotInQuorum, match="201803_2_2_0"):
        settled(names("201803_0_0_0", "201803_3_3_0"), None, LastParts.parse(LAST_PART.encode()))


def test_a_part_that_was_overtaken_is_read_while_it_waits_and_hides_the_later_one_afterwards() -> None:
    early, late = active = names("p_4_4_0", "p_5_5_0")
    last = LastParts().after(late)
    assert settled(active, early, last) == active
    assert settled(active, None, last.after(early)) == [early]


def test_the_setting() -> None:
    assert [quorum_size(text) for text in ("0", "2", "auto")] == [0, 2, None]
    for text in ("", "-1", "two", "1.5", "²"):
        with pytest.raises(BadArguments, match="insert_quorum"):
            quorum_size(text)
