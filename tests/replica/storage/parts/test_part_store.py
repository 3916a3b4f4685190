"""Parts on the disk and which of them count."""

from __future__ import annotations

import asyncio

import pyarrow as pa
import pytest

from replica.api.errors import DuplicateDataPart, LogicalError, NoSuchDataPart, observing_logical_errors
from replica.protocol.part_name import PartName
from replica.schema import TableSchema
from replica.storage.parts.part_codec import ArrowCodec
from replica.storage.parts.part_files import PartImage, build_part
from replica.storage.parts.part_store import PartState, PartStore, StoredPart
from tests.support.cluster import definition
from tests.support.image_path import ImagePath

SCHEMA = TableSchema.from_definitions(definition().columns)


def image(*keys: int) -> PartImage:
    rows = pa.table({"k": keys, "v": [str(key).encode() for key in keys]}, schema=SCHEMA.arrow_schema)
    return build_part(rows, SCHEMA, ArrowCodec())


def name(text: str) -> PartName:
    return PartName.parse(text)


async def loaded(machine: ImagePath) -> PartStore:
    store = PartStore(machine.disk(), ArrowCodec(), "t", fsync=False)
    await store.load(7.0)
    return store


async def published(store: PartStore, text: str, *, active: bool = True) -> StoredPart:
    part = await store.publish(await store.write_temporary("tmp_insert_", image(1)), name(text), 1.0)
    if active:
        store.activate(part, 0)
    return part


def states(store: PartStore) -> dict[str, PartState]:
    return {str(part.name): part.state for part in store.parts()}


async def test_a_part_that_becomes_active_outdates_those_it_covers(machine: ImagePath) -> None:
    store = await loaded(machine)
    for text in ("0_0_0_0", "0_1_1_0", "0_5_5_0"):
        await published(store, text)
    covering = await published(store, "0_0_1_1", active=False)
    assert [str(part.name) for part in store.active_parts()] == ["0_0_0_0", "0_1_1_0", "0_5_5_0"]
    store.activate(covering, 7.0)
    assert [str(part.name) for part in store.outdated_before(7.0)] == ["0_0_0_0", "0_1_1_0"]
    assert store.outdated_before(6.9) == []
    assert [str(part.name) for part in store.active_parts()] == ["0_0_1_1", "0_5_5_0"]
    assert states(store)["0_0_0_0"] is states(store)["0_1_1_0"] is PartState.OUTDATED


async def test_a_part_below_an_active_one_is_outdated_at_once(machine: ImagePath) -> None:
    store = await loaded(machine)
    await published(store, "0_0_1_1")
    late = await published(store, "0_1_1_0")
    assert late.state is PartState.OUTDATED
    found = store.active_containing(late.name)
    assert found is not None
    assert str(found.name) == "0_0_1_1"


async def test_after_a_start_coverers_are_active_and_the_covered_outdated(machine: ImagePath) -> None:
    store = await loaded(machine)
    for text in ("0_0_0_0", "0_0_3_1", "0_0_5_2", "0_0_5_2_8", "0_6_6_0"):
        await published(store, text, active=False)
    again = await loaded(machine)
    assert states(again) == {
        "0_0_0_0": PartState.OUTDATED,
        "0_0_3_1": PartState.OUTDATED,
        "0_0_5_2": PartState.OUTDATED,
        "0_0_5_2_8": PartState.ACTIVE,
        "0_6_6_0": PartState.ACTIVE,
    }


async def test_a_start_removes_what_is_temporary_and_sets_aside_what_is_broken(machine: ImagePath) -> None:
    store = await loaded(machine)
    await published(store, "0_0_0_0")
    await published(store, "0_1_1_0")
    for temporary in ("tmp_insert_3", "tmp-fetch_0", "tmp_withdrawn_1"):
        (machine / "t" / temporary).mkdir()
    data = machine / "t" / "0_1_1_0" / "data.arrow"
    data.write_bytes(data.read_bytes()[:-1] + b"?")
    again = await loaded(machine)
    assert states(again) == {"0_0_0_0": PartState.ACTIVE}
    assert sorted(path.name for path in (machine / "t").iterdir()) == ["0_0_0_0", "detached"]
    assert [path.name for path in (machine / "t" / "detached").iterdir()] == ["broken-on-start_0_1_1_0"]


async def test_detached_parts_of_one_name_stay_side_by_side(machine: ImagePath) -> None:
    store = await loaded(machine)
    for _ in range(3):
        part = await published(store, "0_0_0_0")
        await store.detach(part, "ignored")
        assert (store.parts(), store.active_parts(), store.get(part.name)) == ([], [], None)
    detached = sorted(path.name for path in (machine / "t" / "detached").iterdir())
    assert detached == ["ignored_0_0_0_0", "ignored_0_0_0_0_try1", "ignored_0_0_0_0_try2"]


async def test_what_is_dropped_counts_no_more_but_nobody_takes_a_part_from_a_commit_that_is_not_decided(
    machine: ImagePath,
) -> None:
    store = await loaded(machine)
    for text in ("0_0_0_0", "0_9_9_0", "1_0_0_0"):
        await published(store, text)
    await published(store, "0_1_1_0", active=False)
    store.drop(PartName.drop_range("0", 5))
    assert states(store) == {
        "0_0_0_0": PartState.OUTDATED,
        "0_1_1_0": PartState.PRE_ACTIVE,
        "0_9_9_0": PartState.ACTIVE,
        "1_0_0_0": PartState.ACTIVE,
    }
    assert store.outdated_before(1e9) == []
    assert [str(part.name) for part in await store.delete_dropped(PartName.drop_range("0", 5))] == ["0_0_0_0"]
    assert [str(part.name) for part in store.parts()] == ["0_1_1_0", "0_9_9_0", "1_0_0_0"]
    again = await loaded(machine)
    assert [str(part.name) for part in again.parts()] == ["0_1_1_0", "0_9_9_0", "1_0_0_0"]


async def test_two_that_delete_what_was_dropped_do_not_disturb_each_other(machine: ImagePath) -> None:
    store = await loaded(machine)
    for text in ("0_0_0_0", "0_1_1_0"):
        await published(store, text)
    store.drop(PartName.drop_range("0", 5))
    wide, narrow = PartName.drop_range("0", 5), PartName.drop_range("0", 0)
    first, second = await asyncio.gather(store.delete_dropped(wide), store.delete_dropped(narrow))
    assert sorted(str(part.name) for part in [*first, *second]) == ["0_0_0_0", "0_1_1_0"]
    assert store.parts() == []


async def test_a_copy_in_detached_is_made_once(machine: ImagePath) -> None:
    store = await loaded(machine)
    part = await published(store, "0_0_0_0")
    for _ in range(2):
        await store.copy_to_detached(part)
    assert [each.folder for each in await store.detached.names()] == ["0_0_0_0"]
    assert (await store.detached.files("0_0_0_0")) == await store.files(part.name)


async def test_a_copy_remembers_the_checksums_that_were_verified(machine: ImagePath) -> None:
    store = await loaded(machine)
    part = await published(store, "0_0_0_0")
    await machine.disk().write("t/0_0_0_0/checksums.txt", part.checksums.replace(b"column ", b"column 1"))
    copy = await store.publish(await store.copy(store, part), name("0_1_1_0"), 1.0)
    assert copy.checksums == part.checksums


async def test_what_only_a_detached_part_covered_counts_again(machine: ImagePath) -> None:
    store = await loaded(machine)
    for text in ("0_0_0_0", "0_1_1_0", "0_0_1_1", "0_2_2_0", "0_0_2_2"):
        await published(store, text)
    for detached, active in (("0_0_2_2", ["0_0_1_1", "0_2_2_0"]), ("0_0_1_1", ["0_0_0_0", "0_1_1_0", "0_2_2_0"])):
        part = store.get(name(detached))
        assert part is not None
        await store.detach(part, "broken")
        assert [str(each.name) for each in store.active_parts()] == active
        assert [text for text, state in states(store).items() if state is PartState.ACTIVE] == active


async def test_of_a_part_without_a_folder_nothing_is_kept(machine: ImagePath) -> None:
    store = await loaded(machine)
    part = await published(store, "0_0_0_0")
    (machine / "t" / "0_0_0_0").rename(machine / "elsewhere")
    await store.detach(part, "broken")
    assert store.parts() == []


async def test_a_detachment_is_carried_through_by_a_cancellation(machine: ImagePath) -> None:
    store = await loaded(machine)
    part = await published(store, "0_0_0_0")
    detaching = asyncio.create_task(store.detach(part, "broken"))
    await asyncio.sleep(1e-6)  # less than any disk operation takes
    detaching.cancel()
    with pytest.raises(asyncio.CancelledError):
        await detaching
    assert [path.name for path in (machine / "t" / "detached").iterdir()] == ["broken_0_0_0_0"]


async def test_a_name_is_given_once_and_is_free_again_after_a_withdrawal(machine: ImagePath) -> None:
    store = await loaded(machine)
    part = await published(store, "0_0_0_0", active=False)
    with pytest.raises(DuplicateDataPart):
        await published(store, "0_0_0_0")
    temporary = await store.withdraw(part, image(1))
    assert store.parts() == []
    await store.publish(temporary, name("0_1_1_0"), 1.0)
    await published(store, "0_0_0_0")
    assert sorted(states(store)) == ["0_0_0_0", "0_1_1_0"]


async def test_a_part_that_intersects_an_active_one_gets_no_name(machine: ImagePath) -> None:
    store = await loaded(machine)
    await published(store, "0_0_8_2_5")
    with observing_logical_errors(None), pytest.raises(LogicalError, match="intersects"):
        await published(store, "0_0_4_1_9", active=False)
    assert list(states(await loaded(machine))) == ["0_0_8_2_5"]


async def test_files_are_served_of_parts_in_every_state_and_of_nothing_else(machine: ImagePath) -> None:
    store = await loaded(machine)
    await published(store, "0_0_0_0")
    await published(store, "0_0_1_1")
    await published(store, "0_7_7_0", active=False)
    for text in ("0_0_0_0", "0_0_1_1", "0_7_7_0"):
        assert await store.files(name(text)) == image(1).files
    (machine / "t" / "0_8_8_0").mkdir()
    (machine / "t" / "0_7_7_0").rename(machine / "t" / "tmp_withdrawn_9")
    for text in ("0_8_8_0", "0_9_9_0", "0_7_7_0"):
        with pytest.raises(NoSuchDataPart, match=text):
            await store.files(name(text))
