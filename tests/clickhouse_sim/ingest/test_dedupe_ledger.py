"""The durable ledger: one acceptance for ever, across gateways, processes, restarts and kill -9."""

from __future__ import annotations

import os
import signal
import sqlite3
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from clickhouse_sim.ingest.gateway import (
    DedupeConfigError,
    DedupeGateway,
    DedupeIdentityLedger,
    DedupeIdentityLedgerCapacityError,
    DedupeIdentityLedgerError,
    DedupeIdentityLedgerStats,
    SqliteIdentityLedger,
)
from clickhouse_sim.ingest.gateway import sqlite_ledger as module
from clickhouse_sim.simulation.ingest.dedupe_scenario import SimulatedLedger

ROOT = Path(__file__).parents[3]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "processed-identities.sqlite"


def durable(path: Path, capacity: int = 100, **options: Any) -> DedupeGateway:
    return DedupeGateway(durable_identity_ledger_path=path, max_durable_identities=capacity, **options)


# --- what it promises ---------------------------------------------------------------------------------------------


def test_gateways_that_share_a_file_never_both_accept(path: Path) -> None:
    first, second = durable(path), durable(path)
    assert [first.filter({"id": "a"}), second.filter({"id": "a"}), second.filter({"id": "b"})] == [True, False, True]
    assert not first.filter({"id": "b"})


def test_accepted_identities_stay_suppressed_after_a_restart(path: Path) -> None:
    before = durable(path)
    before.filter({"nodeId": "n", "sequence": 1})
    before.destroy()
    assert not durable(path).filter({"nodeId": "n", "sequence": 1})


def test_durable_identities_ignore_the_expiry_of_the_window(path: Path) -> None:
    now = [0.0]
    gateway = durable(path, now_provider=lambda: now[0], sliding_window_seconds=1, max_sliding_window_seconds=1)
    gateway.filter({"id": "a"})
    now[0] = 1e9
    gateway.cleanup()
    assert gateway.get_stats().current_cache_size == 0
    assert not gateway.filter({"id": "a"})


def test_at_capacity_known_duplicates_stay_suppressed_and_a_new_identity_raises_the_code(path: Path) -> None:
    gateway = durable(path, 2)
    for identity in "ab":
        gateway.filter({"id": identity})
    for asked in (gateway, durable(path, 2)):
        with pytest.raises(DedupeIdentityLedgerCapacityError) as refusal:
            asked.filter({"id": "c"})
        assert refusal.value.code == "ERR_DEDUPE_IDENTITY_LEDGER_CAPACITY"
        assert (refusal.value.stored_identities, refusal.value.max_identities) == (2, 2)
        assert [asked.filter({"id": identity}) for identity in "ab"] == [False, False]
        assert asked.filter({"payload": "without an identity"})


def test_nothing_is_evicted_and_a_refusal_is_not_counted(path: Path) -> None:
    gateway = durable(path, 2)
    for identity in "abcd":
        try:
            gateway.filter({"id": identity})
        except DedupeIdentityLedgerCapacityError:
            continue
    stats = gateway.get_stats()
    assert stats.durable_ledger == DedupeIdentityLedgerStats(2, 2, str(path))
    assert (stats.accepted_events, stats.dropped_duplicates, stats.current_cache_size) == (2, 0, 2)
    assert _stored(path) == [b"a", b"b"]


def test_destroy_closes_the_ledger_of_a_gateways_own_and_its_rows_stay(path: Path) -> None:
    gateway = durable(path)
    gateway.filter({"id": "a"})
    gateway.destroy()
    assert gateway.get_stats().durable_ledger is None
    assert sorted(each.name for each in path.parent.iterdir()) == [path.name]  # no -wal: the last one has let go
    assert _stored(path) == [b"a"]


def test_a_ledger_of_the_callers_may_serve_several_gateways_and_outlives_them(path: Path) -> None:
    ledger = SqliteIdentityLedger(path, 10)
    first, second = DedupeGateway(identity_ledger=ledger), DedupeGateway(identity_ledger=ledger)
    assert [first.filter({"id": "a"}), second.filter({"id": "a"})] == [True, False]
    first.destroy()
    assert second.filter({"id": "b"})
    assert ledger.get_stats().stored_identities == 2


@pytest.mark.parametrize("identity", ["ü", "\ud800", "a\0b", "a", "A", " a", "x" * 100_000, "'; DROP TABLE identity"])
def test_any_text_is_an_identity_of_its_own(path: Path, identity: str) -> None:
    ledger = SqliteIdentityLedger(path, 10)
    assert [ledger.claim(identity, 1), ledger.claim(identity, 2), ledger.claim("other", 3)] == [True, False, True]


def test_threads_may_take_turns(path: Path) -> None:
    gateway = durable(path)
    with ThreadPoolExecutor(1) as thread:
        assert thread.submit(gateway.filter, {"id": "a"}).result()
        assert not gateway.filter({"id": "a"})
        thread.submit(gateway.destroy).result()


@pytest.mark.parametrize("shared", ["gateway", "ledger"])
def test_threads_accept_each_identity_once(path: Path, shared: str) -> None:
    ledger = SqliteIdentityLedger(path, 1000)
    one = DedupeGateway(identity_ledger=ledger)
    gateways = [one if shared == "gateway" else DedupeGateway(identity_ledger=ledger) for _ in range(4)]
    with ThreadPoolExecutor(4) as threads:
        assert sum(threads.map(lambda each: sum(each.filter({"id": str(n)}) for n in range(300)), gateways)) == 300


def test_claims_made_together_are_committed_as_one(path: Path) -> None:
    ledger, other = SqliteIdentityLedger(path, 10), SqliteIdentityLedger(path, 10)
    with ledger.together():
        assert [ledger.claim(identity, 1) for identity in "aba"] == [True, True, False]
        assert other.get_stats().stored_identities == 0
    assert [other.claim(identity, 1) for identity in "abc"] == [False, False, True]


def test_claims_made_together_are_taken_back_together(path: Path) -> None:
    ledger = SqliteIdentityLedger(path, 10)

    def fail() -> None:
        with ledger.together():
            ledger.claim("a", 1)
            raise RuntimeError("no")

    with pytest.raises(RuntimeError, match="no"):
        fail()
    assert ledger.claim("a", 1)


@given(st.lists(st.sampled_from("abcdef"), max_size=20))
@settings(max_examples=25)
def test_the_simulated_ledger_answers_as_the_file_does(identities: list[str]) -> None:
    with TemporaryDirectory() as folder:
        file, simulated = SqliteIdentityLedger(Path(folder) / "ids", 3), SimulatedLedger(3)
        for identity in identities:
            assert _answer(file, identity) == _answer(simulated, identity)
        file.close()


def _answer(ledger: DedupeIdentityLedger, identity: str) -> bool | str:
    try:
        return ledger.claim(identity, 1)
    except DedupeIdentityLedgerCapacityError as full:
        return str(full)


# --- what it refuses ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("capacity", [0, -1, 1.5, "3", True, None, float("nan"), 2**63])
def test_the_capacity_must_be_a_positive_integer(path: Path, capacity: Any) -> None:
    with pytest.raises(DedupeConfigError, match="max_durable_identities"):
        SqliteIdentityLedger(path, capacity)
    assert not path.exists()


@pytest.mark.parametrize("text", ["", ":memory:", "a\0b"])
def test_the_path_must_name_a_file(text: str) -> None:
    with pytest.raises(DedupeConfigError, match="must name a file"):
        SqliteIdentityLedger(text, 5)


def test_a_path_is_never_read_as_an_address(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    SqliteIdentityLedger("file:x?mode=memory", 5).close()
    assert [each.name for each in tmp_path.iterdir()] == ["file:x?mode=memory"]


def test_a_missing_folder_is_named(tmp_path: Path) -> None:
    with pytest.raises(
        DedupeIdentityLedgerError,
        match=r"identity ledger .*nowhere/x: it cannot be opened; check that its directory exists",
    ):
        SqliteIdentityLedger(tmp_path / "nowhere" / "x", 5)


def test_a_file_made_for_another_capacity_is_refused(path: Path) -> None:
    SqliteIdentityLedger(path, 5).close()
    with pytest.raises(DedupeIdentityLedgerError, match="created for 5 identities, not 6"):
        SqliteIdentityLedger(path, 6)
    SqliteIdentityLedger(path, 5).close()


def test_what_is_no_ledger_is_refused_and_left_as_it_is(path: Path) -> None:
    path.write_text("no database" * 100)
    with pytest.raises(DedupeIdentityLedgerError, match="it is not an SQLite database"):
        SqliteIdentityLedger(path, 5)
    assert path.read_text() == "no database" * 100


def test_another_programs_database_is_refused(path: Path) -> None:
    other = sqlite3.connect(path)
    other.execute("CREATE TABLE precious (x)")
    other.close()
    with pytest.raises(DedupeIdentityLedgerError, match="another program's database"):
        SqliteIdentityLedger(path, 5)
    other = sqlite3.connect(path)
    assert other.execute("SELECT name FROM sqlite_master").fetchall() == [("precious",)]
    assert other.execute("PRAGMA journal_mode").fetchone() == ("delete",)


def test_a_claim_is_synced_before_it_is_answered(path: Path) -> None:
    ledger = SqliteIdentityLedger(path, 5)
    assert ledger._open().execute("PRAGMA synchronous").fetchone() == (2,)  # FULL
    assert ledger._open().execute("PRAGMA journal_mode").fetchone() == ("wal",)
    ledger.close()


def test_a_closed_ledger_says_so_and_may_be_closed_again(path: Path) -> None:
    ledger = SqliteIdentityLedger(path, 5)
    ledger.close()
    ledger.close()
    with pytest.raises(DedupeIdentityLedgerError, match="is closed"):
        ledger.claim("a", 1)


def test_a_file_that_another_process_holds_is_named_after_a_while(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "_WAIT_SECONDS", 0.05)
    ledger, other = SqliteIdentityLedger(path, 5), SqliteIdentityLedger(path, 5)
    with other.together(), pytest.raises(DedupeIdentityLedgerError, match="another process has locked it"):
        ledger.claim("a", 1)
    assert ledger.claim("a", 1)


def test_the_file_itself_holds_every_writer_to_the_capacity(path: Path) -> None:
    ledger = SqliteIdentityLedger(path, 1)
    ledger.claim("a", 1)
    with pytest.raises(sqlite3.IntegrityError, match="capacity"):
        sqlite3.connect(path).execute("INSERT INTO identity VALUES ('b', 1)")


# --- real processes -----------------------------------------------------------------------------------------------

_CLAIMER = """
import sys
from clickhouse_sim.ingest.gateway import DedupeGateway, DedupeIdentityLedgerCapacityError
path, capacity, count, step = sys.argv[1], *map(int, sys.argv[2:])
print("ready", flush=True)
sys.stdin.readline()
gateway = DedupeGateway(durable_identity_ledger_path=path, max_durable_identities=capacity)
for turn in range(count):
    number = turn * step % count
    try:
        if gateway.filter({"id": f"event {number}"}):
            print(number, flush=True)
    except DedupeIdentityLedgerCapacityError:
        print("full", flush=True)
"""


class Claimer:
    """A process with a gateway that tries every event once, in an order of its own, and prints what it accepts."""

    def __init__(self, path: Path, capacity: int, count: int, step: int) -> None:
        arguments = [sys.executable, "-c", _CLAIMER, str(path), *map(str, (capacity, count, step))]
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(
            arguments, cwd=ROOT, stdin=pipe, stdout=pipe, text=True, env={**os.environ, "PYTHONPATH": str(ROOT)}
        )
        assert self.process.stdout is not None
        assert self.process.stdout.readline() == "ready\n"

    def begin(self) -> None:
        assert self.process.stdin is not None
        self.process.stdin.write("\n")
        self.process.stdin.flush()

    def accepted(self) -> list[str]:
        """What it printed to its end."""
        said = self.process.communicate(timeout=60)[0].split()
        assert self.process.returncode == 0
        return said

    def kill_after(self, lines: int) -> list[str]:
        """Let it accept so many, then kill -9. All that it had printed by then."""
        assert self.process.stdout is not None
        said = [self.process.stdout.readline().strip() for _ in range(lines)]
        self.process.send_signal(signal.SIGKILL)
        with self.process:  # communicate() would skip the lines that readline() has buffered
            return said + self.process.stdout.read().split()


def test_several_processes_on_one_file_accept_each_identity_once(path: Path) -> None:
    claimers = [Claimer(path, 1000, 200, step) for step in (1, 3, 7)]
    for claimer in claimers:
        claimer.begin()  # all at once, the making of the file included
    accepted = Counter(number for claimer in claimers for number in claimer.accepted())
    assert accepted == {str(number): 1 for number in range(200)}


def test_several_processes_never_overfill_one_file(path: Path) -> None:
    claimers = [Claimer(path, 50, 100, step) for step in (1, 3)]
    for claimer in claimers:
        claimer.begin()
    accepted = Counter(number for claimer in claimers for number in claimer.accepted() if number != "full")
    assert len(accepted) == accepted.total() == len(_stored(path)) == 50


def test_what_was_accepted_before_kill_9_is_a_duplicate_after_it(path: Path) -> None:
    claimer = Claimer(path, 100_000, 100_000, 1)  # its output overfills the pipe, so it cannot finish first
    claimer.begin()
    before = claimer.kill_after(50)
    gateway = durable(path, 100_000)
    assert not any(gateway.filter({"id": f"event {number}"}) for number in before)
    stored = gateway.get_stats().durable_ledger
    assert stored is not None
    # One more may have been claimed and not printed: between the two lies the crash that only an outbox survives.
    assert len(before) <= stored.stored_identities <= len(before) + 1
    assert gateway.filter({"id": "event 99999"})


def _stored(path: Path) -> list[bytes]:
    connection = sqlite3.connect(path)
    rows = connection.execute("SELECT key FROM identity ORDER BY key").fetchall()
    connection.close()
    return [key for (key,) in rows]


@pytest.mark.parametrize("failure", ["error in the block", "rollback by SQLite", "nested block"])
def test_a_rollback_also_rolls_back_the_gateways(path: Path, failure: str) -> None:
    ledger = SqliteIdentityLedger(path, 10)
    first, second = DedupeGateway(identity_ledger=ledger), DedupeGateway(identity_ledger=ledger)
    with ledger.together():
        first.filter({"id": "kept"})

    def fail() -> None:
        with ledger.together():
            assert [first.filter({"id": "a"}), second.filter({"id": "b"})] == [True, True]
            if failure == "error in the block":
                raise KeyboardInterrupt
            if failure == "nested block":
                ledger.together().__enter__()
            ledger._open().execute("ROLLBACK")  # as after a full disk
            first.filter({"id": "c"})

    with pytest.raises((KeyboardInterrupt, DedupeIdentityLedgerError)):
        fail()
    assert (first.get_stats().accepted_events, first.get_stats().current_cache_size) == (1, 1)
    assert [first.filter({"id": id}) for id in ("kept", "a", "c")] == [False, True, True]
    assert second.filter({"id": "b"})
