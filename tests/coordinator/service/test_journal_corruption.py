"""A corrupted, incomplete or newer journal refuses the start and stays unchanged. The journal's size is bounded."""

from __future__ import annotations

import os
import random
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from coordinator.core.processor import State, Transaction
from coordinator.core.tree import DataSet, Tree
from coordinator.service.journal import Journal
from coordinator.service.journal_files import MARK_FILE, CommitMark, JournalDamaged, files_of
from coordinator.service.journal_recovery import recover
from coordinator.service.server import CoordinatorServer
from tests.coordinator.service.test_journal import TRANSACTIONS, log_file, wait_for, written
from tests.support.raw_client import RawClient, create, set_data

pytestmark = [pytest.mark.real_time, pytest.mark.slow]


def contents(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def refusal(folder: Path) -> str:
    before = contents(folder)
    with pytest.raises(JournalDamaged, match="Nothing was changed") as error:
        recover(folder)
    assert contents(folder) == before
    return str(error.value)


def flipped(data: bytes, bit: int) -> bytes:
    changed = bytearray(data)
    changed[bit // 8] ^= 1 << bit % 8
    return bytes(changed)


def corruptions(data: bytes) -> Iterator[bytes]:
    rng = random.Random(1)
    for at in rng.sample(range(len(data)), min(len(data), 150)):
        yield flipped(data, 8 * at + rng.randrange(8))
        yield data[:at]
        if any(data[at : at + 1024]):
            yield (data[:at] + bytes(1024) + data[at + 1024 :])[: len(data)]


def overwrite(path: Path, data: bytes) -> None:
    path.unlink()  # ext4 flushes a file that is truncated and rewritten
    path.write_bytes(data)


@pytest.fixture
async def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A snapshot and a log as a killed server leaves them, written without fdatasync as on macOS."""
    monkeypatch.delattr(os, "fdatasync", raising=False)
    server = CoordinatorServer("127.0.0.1:0", tmp_path / "live", snapshot_every=12)
    await server.start()
    client, rng = await RawClient.connect(server.address, timeout_ms=40_000), random.Random(2)
    for path in ("/a", *(f"/a/{n}" for n in range(20))):
        assert (await client.call(1, create(path, rng.randbytes(rng.randrange(200))))).error == 0
    await wait_for(lambda: len(files_of(tmp_path / "live", "log")) == 1)
    (tmp_path / "copy").mkdir()
    for name, data in contents(tmp_path / "live").items():
        (tmp_path / "copy" / name).write_bytes(data)
    await server.stop()
    return tmp_path / "copy"


@pytest.mark.parametrize("kind", ["log", "snapshot"])
def test_flips_truncation_zeroing_and_deletion_are_refused(folder: Path, kind: str) -> None:
    ((_, path),) = files_of(folder, kind)
    for data in (b"", *corruptions(path.read_bytes())):
        overwrite(path, data)
        assert path.name in refusal(folder)
    path.unlink()
    assert "is missing" in refusal(folder)


@pytest.mark.parametrize("mark", [b"", CommitMark(4, 4).encode()], ids=["no mark", "stale mark"])
async def test_every_bit_flip_is_refused_without_a_current_mark(tmp_path: Path, mark: bytes) -> None:
    await written(tmp_path, TRANSACTIONS[2:])
    overwrite(tmp_path / MARK_FILE, mark)
    path = log_file(tmp_path)
    data = path.read_bytes()
    for bit in range(8 * len(data)):
        overwrite(path, flipped(data, bit))
        assert path.name in refusal(tmp_path)


def test_a_corrupted_mark_loses_nothing(folder: Path) -> None:
    expected = recover(folder)
    for data in corruptions((folder / MARK_FILE).read_bytes()):
        overwrite(folder / MARK_FILE, data)
        assert recover(folder) == expected


async def test_a_missing_snapshot_is_refused_without_a_mark(folder: Path) -> None:
    (folder / MARK_FILE).unlink()
    files_of(folder, "snapshot")[0][1].unlink()
    with pytest.raises(JournalDamaged, match="znode '/a' is missing"):
        await CoordinatorServer("127.0.0.1:0", folder).start()


async def test_a_power_failure_may_lose_a_sector_inside_the_last_write(tmp_path: Path) -> None:
    await written(tmp_path, [*TRANSACTIONS, *(Transaction(n, 0, (DataSet("/a", b"x" * 900),)) for n in (10, 11))])
    data = log_file(tmp_path).read_bytes()
    overwrite(log_file(tmp_path), data[:512] + bytes(512) + data[1024:])
    assert "committed transactions are missing" in refusal(tmp_path)
    overwrite(tmp_path / MARK_FILE, CommitMark(9, 4).encode())
    assert recover(tmp_path).transactions == TRANSACTIONS


def test_the_documented_rollback_keeps_the_transactions_before_the_damage(folder: Path) -> None:
    expected, path = recover(folder).transactions, log_file(folder)
    overwrite(path, flipped(path.read_bytes(), 8 * path.stat().st_size - 1))
    os.truncate(path, int(re.findall(r"byte (\d+)", refusal(folder))[0]))
    (folder / MARK_FILE).unlink()
    assert recover(folder).transactions == expected[:-1]


@pytest.mark.parametrize("kind", ["log", "snapshot"])
def test_a_newer_version_is_refused(folder: Path, kind: str) -> None:
    overwrite(files_of(folder, kind)[0][1], f"coordinator {kind} 12\nanything".encode())
    assert re.search("format version 12.*Upgrade", refusal(folder))


@pytest.mark.parametrize(("starts", "writes"), [(1, 60), (12, 5)])
async def test_large_writes_trigger_snapshots(tmp_path: Path, starts: int, writes: int) -> None:
    for _ in range(starts):
        server = CoordinatorServer("127.0.0.1:0", tmp_path, snapshot_bytes=80_000)
        await server.start()
        client = await RawClient.connect(server.address, timeout_ms=40_000)
        for _ in range(writes):
            client.send(5, set_data("/", b"x" * 10_000))
        assert [(await client.receive()).error for _ in range(writes)] == [0] * writes
        await server.stop()
        assert sum(map(len, contents(tmp_path).values())) < 220_000


async def test_closing_finishes_the_snapshot_in_progress(tmp_path: Path) -> None:
    journal = Journal(tmp_path, lambda: None, lambda error: None)
    journal.start(0)
    journal.snapshot(State(7, (), Tree().nodes()))
    await journal.close()
    assert [[zxid for zxid, _ in files_of(tmp_path, kind)] for kind in ("snapshot", "log")] == [[7], [7]]


async def test_a_snapshot_between_two_expiries_of_one_tick_can_be_recovered(tmp_path: Path) -> None:
    server = CoordinatorServer("127.0.0.1:0", tmp_path, snapshot_every=3)
    await server.start()
    for _ in range(2):
        (await RawClient.connect(server.address, timeout_ms=40_000)).drop()
    for ended in server._processor.expire(2**60, 0):
        server._announce(ended)
    await wait_for(lambda: bool(files_of(tmp_path, "snapshot")))
    await server.stop()
    assert recover(tmp_path).state == server._processor.state()
