"""Whole histories of a table that is not replicated, and what would be noticed in them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest

from clickhouse_sim.simulation.model.plans import PLAIN
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.properties.plain import parts_model
from clickhouse_sim.simulation.properties.plain.every_step import TableInvariants
from clickhouse_sim.simulation.properties.plain.nothing_left_on_disk import left_over
from clickhouse_sim.simulation.properties.plain.parts_are_disjoint import check_shown
from clickhouse_sim.simulation.runners.runner import simulate
from clickhouse_sim.simulation.world.disk_image import DiskImage
from replica.api.commands import (
    AttachPartition,
    BlockOutcome,
    DropDetached,
    DropPartition,
    InsertStatus,
    PartitionCommand,
    PartOutcome,
)
from replica.protocol.part_name import PartName

SMALL = replace(PLAIN, blocks_per_client=8, statements=15, faults=12, restarts=2)


@pytest.mark.parametrize("seed", [1, 2])
def test_what_is_acknowledged_is_there_once_unless_dropped(seed: int) -> None:
    report = simulate(seed, SMALL)
    assert len(report.metrics["acknowledged"]) == 16
    assert report.metrics["statements"] > 0


# --- what would be noticed -------------------------------------------------------------------------------------

T, LOG = "t", "t/deduplication_logs/deduplication_log_1.txt"
WINDOW = 2


class Table:
    """A table by hand: its parts are folders with one file, `keys`; the id of a block is `id-` and its keys."""

    def __init__(self) -> None:
        self.image = DiskImage()
        self.seconds = 0.0
        self.followed = TableInvariants(
            self.image, T, lambda: self.seconds, lambda name: tuple(map(int, name[3:].split(","))), lambda: WINDOW
        )
        self.image.make_folder("t/deduplication_logs")
        self.image.make_folder("t/detached")
        self.image.write(LOG, b"")
        self.followed.life_begins()

    def put(self, folder: str, *keys: int) -> None:
        self.image.make_folder(f"{T}/{folder}")
        self.image.write(f"{T}/{folder}/keys", ",".join(map(str, keys)).encode())

    def move(self, source: str, target: str) -> None:
        self.image.rename(f"{T}/{source}", f"{T}/{target}")
        self.followed.moved(f"{T}/{source}", f"{T}/{target}")

    def remove(self, folder: str) -> None:
        self.image.remove(f"{T}/{folder}")
        self.followed.moved(f"{T}/{folder}", "")

    def insert(self, part: str, *keys: int, written: bool = True) -> None:
        self.put("tmp_insert_0", *keys)
        self.move("tmp_insert_0", part)
        if written:
            self.write("1", part, *keys)

    def merge(self, part: str, *keys: int) -> None:
        self.put("tmp_merge_0", *keys)
        self.move("tmp_merge_0", part)

    def write(self, change: str, part: str, *keys: int) -> None:
        self.image.append(LOG, f"{change}\t{part}\t{name_of(*keys)}\n".encode())
        self.followed.appended(LOG)

    def tell(self, status: InsertStatus, part: str, *keys: int) -> None:
        known = {name_of(*keys): part} if status is InsertStatus.DUPLICATE else {}
        outcome = PartOutcome("0", status, len(keys), part_name=part, block_id=name_of(*keys), known_ids=known)
        self.followed.answered(BlockOutcome(0, len(keys), (outcome,)))

    def ask(self, command: PartitionCommand) -> Callable[[], None]:
        self.seconds += 1
        statement = self.followed.statements.begin(command, self.seconds)
        return lambda: self.followed.statement_ended(statement, done=True)

    @property
    def broken(self) -> str:
        return "" if self.followed.broken is None else self.followed.broken.property


def name_of(*keys: int) -> str:
    return f"id-{','.join(map(str, keys))}"


DROP = DropPartition("default", "t", partition="0")
STORED, DUPLICATE = InsertStatus.STORED, InsertStatus.DUPLICATE


@pytest.fixture
def t(monkeypatch: pytest.MonkeyPatch) -> Table:
    def keys_at(self: Any, folder: str) -> tuple[int, ...]:
        text = self._image.read(f"{T}/{folder}/keys").decode()
        return tuple(sorted(map(int, text.split(","))))

    monkeypatch.setattr(parts_model.PartsModel, "keys_at", keys_at)
    return Table()


def test_nothing_is_wrong_with_a_life_as_it_should_be(t: Table) -> None:
    t.insert("0_1_1_0", 1)
    t.insert("0_2_2_0", 2, 3)
    t.tell(STORED, "0_1_1_0", 1)
    t.tell(DUPLICATE, "0_2_2_0", 2, 3)
    t.merge("0_1_2_1", 1, 2, 3)
    t.move("0_1_1_0", "tmp_delete_0_1_1_0")
    t.followed.life_begins()
    detached = t.ask(replace(DROP, detach=True))
    t.put("tmp_clone_0", 1, 2, 3)
    t.move("tmp_clone_0", "detached/0_1_2_1")
    t.move("0_2_2_0", "tmp_delete_0_2_2_0")
    t.move("0_1_2_1", "tmp_delete_0_1_2_1")
    t.write("2", "0_1_1_0", 1)
    detached()
    t.ask(AttachPartition("default", "t"))
    t.move("detached/0_1_2_1", "detached/attaching_0_1_2_1")
    t.move("detached/attaching_0_1_2_1", "0_3_3_0")
    t.insert("0_4_4_0", 1)
    t.followed.kept.check([(1,), (2, 3)], [1, 1, 2, 3])
    assert t.broken == ""


def test_a_lost_record_may_be_written_again_under_a_reused_part_name(t: Table) -> None:
    t.insert("0_1_1_0", 1)
    t.image.write(LOG, b"")  # power loss before the record was synced or acknowledged
    t.followed.life_begins()
    dropped = t.ask(DROP)
    t.remove("0_1_1_0")
    dropped()
    t.followed.life_begins()
    t.insert("0_1_1_0", 1)
    t.tell(STORED, "0_1_1_0", 1)
    assert t.broken == ""
    t.image.write(LOG, b"")
    t.followed.life_begins()
    assert t.broken == "the deduplication log keeps its window"


def drop_without_asking(t: Table) -> None:
    t.move("0_1_1_0", "tmp_delete_0_1_1_0")


def come_back_after_a_drop(t: Table) -> None:
    done = t.ask(DROP)
    t.move("0_1_1_0", "tmp_delete_0_1_1_0")
    done()
    t.image.rename("t/tmp_delete_0_1_1_0", "t/0_1_1_0")
    t.followed.life_begins()


def stay_after_a_drop(t: Table) -> None:
    t.ask(DROP)()


def lose_what_was_acknowledged(t: Table) -> None:
    t.tell(STORED, "0_1_1_0", 1)
    t.image.remove("t/0_1_1_0")
    t.followed.life_begins()


def acknowledge_what_is_lost(t: Table) -> None:
    t.image.remove("t/0_1_1_0")
    t.followed.life_begins()
    t.tell(STORED, "0_1_1_0", 1)


def store_what_is_known(t: Table) -> None:
    t.insert("0_2_2_0", 1)


def write_before_the_part(t: Table) -> None:
    t.write("1", "0_2_2_0", 2)


def write_for_other_rows(t: Table) -> None:
    t.write("1", "0_1_1_0", 2)


def forget_before_the_part_has_gone(t: Table) -> None:
    t.write("2", "0_1_1_0", 1)


def rotate_too_early(t: Table) -> None:
    t.image.write("t/deduplication_logs/deduplication_log_2.txt", b"")
    t.image.remove(LOG)
    t.followed.moved(LOG, "")


def write_other_lines(t: Table) -> None:
    t.image.write(LOG, b"1\t0_1_1_0\tid-7\n")
    t.followed.appended(LOG)


def lose_a_line_that_was_told(t: Table) -> None:
    t.tell(STORED, "0_1_1_0", 1)
    t.image.write(LOG, b"1\t0_1_1_0\tid")
    t.followed.life_begins()


def name_an_original_that_never_was(t: Table) -> None:
    t.tell(DUPLICATE, "0_9_9_0", 1)


def refuse_what_left_the_window(t: Table) -> None:
    t.insert("0_2_2_0", 2)
    t.insert("0_3_3_0", 3)
    t.seconds += 61
    t.tell(DUPLICATE, "0_1_1_0", 1)


def merge_without_some_rows(t: Table) -> None:
    t.insert("0_2_2_0", 2)
    t.merge("0_1_2_1", 1)


def overlap(t: Table) -> None:
    t.insert("0_2_2_0", 2)
    t.merge("0_1_2_1", 1, 2)
    t.merge("0_2_3_1", 2)


def take_a_number_again(t: Table) -> None:
    t.ask(DROP)
    t.move("0_1_1_0", "tmp_delete_0_1_1_0")
    t.insert("0_1_1_0", 2, written=False)


def detach_without_a_copy(t: Table) -> None:
    t.ask(replace(DROP, detach=True))
    t.move("0_1_1_0", "tmp_delete_0_1_1_0")


def remove_what_is_detached(t: Table) -> None:
    t.ask(replace(DROP, detach=True))
    t.move("0_1_1_0", "detached/0_1_1_0")
    t.remove("detached/0_1_1_0")


@pytest.mark.parametrize(
    ("do", "property"),
    [
        (drop_without_asking, "acknowledged rows are durable"),
        (come_back_after_a_drop, "acknowledged rows are durable"),
        (stay_after_a_drop, "acknowledged rows are durable"),
        (lose_what_was_acknowledged, "acknowledged rows are durable"),
        (acknowledge_what_is_lost, "acknowledged rows are durable"),
        (store_what_is_known, "a logged block is deduplicated"),
        (write_before_the_part, "deduplication log records match parts"),
        (write_for_other_rows, "deduplication log records match parts"),
        (forget_before_the_part_has_gone, "deduplication log records match parts"),
        (rotate_too_early, "the deduplication log keeps its window"),
        (write_other_lines, "the deduplication log keeps its window"),
        (lose_a_line_that_was_told, "the deduplication log keeps its window"),
        (name_an_original_that_never_was, "a local duplicate has an original"),
        (refuse_what_left_the_window, "a local duplicate has an original"),
        (merge_without_some_rows, "local parts are nested or disjoint"),
        (overlap, "local parts are nested or disjoint"),
        (take_a_number_again, "local block numbers are never reused"),
        (detach_without_a_copy, "detached parts are kept"),
        (remove_what_is_detached, "detached parts are kept"),
    ],
)
def test_each_broken_promise_is_noticed(t: Table, do: Callable[[Table], None], property: str) -> None:
    t.insert("0_1_1_0", 1)
    assert t.broken == ""
    do(t)
    assert t.broken == property


def test_what_is_detached_may_be_removed_by_who_asks(t: Table) -> None:
    t.insert("0_1_1_0", 1)
    t.ask(replace(DROP, detach=True))
    t.move("0_1_1_0", "detached/0_1_1_0")
    t.ask(DropDetached("default", "t", partition="0", allow_drop_detached=True))
    t.move("detached/0_1_1_0", "detached/deleting_0_1_1_0")
    t.remove("detached/deleting_0_1_1_0")
    assert t.broken == ""


def test_what_is_shown_must_be_what_came(t: Table) -> None:
    t.insert("0_1_1_0", 1)
    for groups, shown in (([(1,)], [1, 1]), ([(1,)], []), ([(1,), (2,)], [1])):
        with pytest.raises(PropertyBroken):
            t.followed.kept.check(groups, shown)
    with pytest.raises(PropertyBroken):
        check_shown([PartName.parse("0_1_1_0"), PartName.parse("0_1_2_1")])
    with pytest.raises(PropertyBroken):
        t.followed.window.check_memory({})


def test_what_is_left_over_is_named(t: Table) -> None:
    t.insert("0_1_1_0", 1)
    assert left_over(t.image, T, t.followed.parts) == []
    t.put("tmp_insert_7", 2)
    t.put("detached/attaching_0_5_5_0", 5)
    t.put("detached/0_6_6_0", 6)
    t.image.write(f"{LOG}.tmp", b"")
    t.merge("0_1_1_1", 1)
    assert left_over(t.image, T, t.followed.parts) == [
        "0_1_1_0",
        "tmp_insert_7",
        "detached/attaching_0_5_5_0",
        "deduplication_logs/deduplication_log_1.txt.tmp",
    ]
