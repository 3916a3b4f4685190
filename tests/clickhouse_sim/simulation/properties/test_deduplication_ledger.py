"""The ledger tells an id that left the window from one that was taken out of it."""

from __future__ import annotations

import pytest

from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.deduplication_ledger import DeduplicationLedger
from clickhouse_sim.simulation.properties.ids_stay_in_the_window import check_forgotten
from coordinator.core.processor import Transaction
from coordinator.core.tree import NodeCreated, NodeDeleted
from replica.definition.metadata.settings import MergeTreeSettings
from replica.protocol.znodes import TableZnodes

TABLE = TableZnodes("/t")


def part_of(name: str) -> str:
    return f"p_{ord(name)}_{ord(name)}_0"


class Ids:
    """A ledger of a window of two ids and an hour; a second passes with each transaction."""

    def __init__(self) -> None:
        self.ledger = DeduplicationLedger(TABLE, MergeTreeSettings(replicated_deduplication_window=2))
        self._done = 0

    def make(self, *names: str) -> None:
        for name in names:
            self._do(NodeCreated(TABLE.deduplication_hash(name), part_of(name).encode(), (), 0))

    def remove(self, *names: str) -> None:
        for name in names:
            self._do(NodeDeleted(TABLE.deduplication_hash(name)))

    def wait(self, seconds: int) -> None:
        self._done += seconds

    def fail(self, name: str) -> None:
        """Its part fails its quorum: the id goes in the transaction that gives the part up."""
        failed = f"{TABLE.quorum_failed_parts}/{part_of(name)}"
        self._do(NodeDeleted(TABLE.deduplication_hash(name)), NodeCreated(failed, b"", (), 0))

    def _do(self, *changes: NodeCreated | NodeDeleted) -> None:
        self._done += 1
        self.ledger.follow(Transaction(self._done, 1000 * self._done, changes))


@pytest.fixture
def ids() -> Ids:
    return Ids()


def test_an_id_outside_of_the_window_may_go(ids: Ids) -> None:
    ids.make("a", "b", "c", "d")
    assert ids.ledger.outside() == ["a", "b"]
    ids.remove("a", "b")
    check_forgotten(ids.ledger)
    assert ids.ledger.outside() == []
    assert ids.ledger.forgotten == {"a": 1, "b": 1}


def test_an_id_inside_of_the_window_may_not_go(ids: Ids) -> None:
    ids.make("a", "b", "c")
    ids.remove("b")
    assert ids.ledger.too_early == [("b", part_of("b"))]
    with pytest.raises(PropertyBroken, match="b"):
        check_forgotten(ids.ledger)


def test_only_what_the_window_did_not_hold_has_left_it(ids: Ids) -> None:
    ids.make("a", "b", "c", "d")
    ids.remove("a", "c")
    ids.fail("d")
    assert ids.ledger.left_window == 1


def test_an_id_that_is_there_points_to_its_part(ids: Ids) -> None:
    ids.make("b", "a")
    ids.remove("b")
    assert ids.ledger.parts() == {"a": part_of("a")}


def test_an_id_that_is_made_again_was_forgotten(ids: Ids) -> None:
    ids.make("a", "b", "c")
    ids.remove("a")
    ids.make("a")
    check_forgotten(ids.ledger)
    assert ids.ledger.forgotten == {"a": 1}
    assert ids.ledger.made_again == 1
    ids.make("d")
    ids.remove("a", "b")
    assert ids.ledger.made_again == 1


@pytest.mark.parametrize(("seconds", "early"), [(20, []), (40, [("a", part_of("a"))])])
def test_only_a_late_request_may_take_an_id_that_was_made_anew_for_the_old_one(
    ids: Ids, seconds: int, early: list[tuple[str, str]]
) -> None:
    ids.make("a", "b", "c")
    ids.remove("a")
    ids.make("a")
    ids.wait(seconds)
    ids.remove("a")
    assert ids.ledger.too_early == early


def test_ids_of_a_table_that_is_lost_are_not_forgotten(ids: Ids) -> None:
    ids.make("a", "b")
    ids.ledger.pause()
    ids.remove("a", "b")
    ids.ledger.reset()
    ids.make("a")
    check_forgotten(ids.ledger)
    assert not ids.ledger.forgotten


def test_an_id_whose_part_failed_its_quorum_was_not_forgotten(ids: Ids) -> None:
    ids.make("a")
    ids.fail("a")
    assert (ids.ledger.forgotten, ids.ledger.too_early) == ({}, [])
