"""The local deduplication log under bit flips, truncation and power loss."""

from __future__ import annotations

import random

import pytest

from clickhouse_sim.simulation.world.disk import SimulatedDisk
from clickhouse_sim.simulation.world.disk_image import DiskImage
from clickhouse_sim.simulation.world.gate import Gate
from clickhouse_sim.simulation.world.loop import run
from clickhouse_sim.simulation.world.tape import Tape
from clickhouse_sim.simulation.world.trace import Trace
from replica.api.errors import CorruptedData
from replica.dedup.local_log import LocalLog, file_name
from replica.protocol.part_name import PartName
from replica.storage.parts.local_log_files import TORN_FOLDER, LocalLogFiles

LOGS, TORN = "t/deduplication_logs", f"t/{TORN_FOLDER}"
FIRST = f"{LOGS}/{file_name(1)}"


def records(seed: int) -> bytes:
    rng = random.Random(seed)
    partitions = rng.sample(["all", "202601", "-7", "1-20260101", f"{rng.getrandbits(128):032x}"], 3)
    return "".join(
        f"1\t{partition}_{number}_{number}_0\t{partition}_{rng.getrandbits(64)}_{rng.getrandbits(64)}\n"
        for number, partition in enumerate(partitions, start=9)
    ).encode()


def ids(content: bytes) -> list[str]:
    return [line.split("\t")[2] for line in content.decode().splitlines()]


def image_with(*files: bytes) -> DiskImage:
    image = DiskImage()
    image.make_folder(LOGS)
    image.fsync_folder("")
    image.fsync_folder("t")
    for number, content in enumerate(files, start=1):
        image.write(f"{LOGS}/{file_name(number)}", content)
    return image


def start(image: DiskImage, *, fsync: bool = True, save: bool = True, add: str = "") -> LocalLog:
    """Load and save the log as a starting table does."""
    tape = Tape(0)

    async def main() -> LocalLog:
        files = LocalLogFiles(SimulatedDisk("r1", image, Gate(), tape, Trace(float, tape.digest)), "t")
        log = await files.load(10, fsync=fsync)
        if add:
            log.add(PartName.inserted("all", 99), [add])
        if save:
            await files.save(log, fsync=fsync)
        return log

    return run(main(), tape)


@pytest.mark.parametrize("seed", range(2))
def test_every_bit_flip_is_refused_or_only_changes_one_digit(seed: int) -> None:
    content = records(seed)
    for bit in range(8 * len(content)):
        position, damaged = bit // 8, bytearray(content)
        damaged[position] ^= 1 << bit % 8
        line = content.count(b"\n", 0, position)
        image = image_with(bytes(damaged))
        try:
            known, refusal = start(image).known(ids(content)), ""
        except CorruptedData as problem:
            known, refusal = {}, problem.message
        if refusal:
            assert f"{FIRST} is corrupted: line {line + 1} " in refusal
        else:
            assert bytes([content[position], damaged[position]]).isdigit()
            assert set(ids(content)) - set(known) <= {ids(content)[line]}
        assert image.read_folder(LOGS) == {file_name(1): damaged}
        assert not image.exists(TORN)


@pytest.mark.parametrize("padding", [b"", bytes(40)], ids=["cut", "zero-filled"])
@pytest.mark.parametrize("seed", range(2))
def test_every_truncation_keeps_complete_records_and_a_copy_of_the_rest(
    seed: int, padding: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    content = records(seed)
    for length in range(len(content) + 1):
        complete = content[: content.rfind(b"\n", 0, length) + 1]
        tail = content[len(complete) : length] + padding
        image = image_with(complete + tail)
        caplog.clear()
        with caplog.at_level("WARNING"):
            assert list(start(image, add="all_1_2").known(ids(content))) == ids(complete)
        assert ("incomplete last record" in caplog.text) == bool(tail)
        image.lose_power(Tape.replaying(()))
        assert image.read_folder(LOGS) == {file_name(1): complete + b"1\tall_99_99_0\tall_1_2\n"}
        assert list(image.read_folder(TORN).values()) == [tail] if tail else not image.exists(TORN)


def test_an_older_file_may_be_torn_only_without_fsync() -> None:
    older, newer = records(1), records(2)
    image = image_with(older[:-5], newer)
    image.write(f"{FIRST}.tmp", b"")
    before = image.read_folder(LOGS)
    with pytest.raises(CorruptedData, match="a newer log file exists"):
        start(image)
    assert image.read_folder(LOGS) == before
    assert list(start(image, fsync=False).known(ids(older + newer))) == ids(older)[:2] + ids(newer)


def test_deleting_the_damaged_line_recovers_the_other_ids() -> None:
    first, second, third = records(1).splitlines(keepends=True)
    image = image_with(first + bytes(8) + second[8:] + third)
    with pytest.raises(CorruptedData, match=r"line 2 .* delete the damaged line"):
        start(image)
    image.write(FIRST, first + third)
    assert list(start(image).known(ids(records(1)))) == ids(first + third)


def test_a_torn_log_loads_on_a_full_disk_and_is_not_cut_without_a_copy() -> None:
    image = image_with(records(1)[:-5])
    image.full = True
    assert len(start(image, save=False).known(ids(records(1)))) == 2
    with pytest.raises(OSError, match="No space"):
        start(image)
    assert image.read(FIRST) == records(1)[:-5]


def test_unsynced_records_found_at_startup_survive_a_power_loss() -> None:
    """A server is killed before its fsync. The next one reports a duplicate, then the machine loses power."""
    image = image_with(records(1))
    acknowledged = start(image).known(ids(records(1)))
    image.lose_power(Tape.replaying(()))
    assert len(acknowledged) == 3
    assert start(image).known(acknowledged) == acknowledged
