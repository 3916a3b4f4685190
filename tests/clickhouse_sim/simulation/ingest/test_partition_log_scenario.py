"""The partition log in the simulation: what holds under every seed, and that broken ones would be caught."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import pytest

from clickhouse_sim.ingest.partition_log import PushItem, PushStatus, Receipt, consume, push
from clickhouse_sim.ingest.partition_log.cache import VerificationCache
from clickhouse_sim.ingest.partition_log.fusion import Fused
from clickhouse_sim.ingest.partition_log.hash_blocks import HashBlocks
from clickhouse_sim.ingest.partition_log.storage import Hydration
from clickhouse_sim.simulation.ingest import partition_log_properties as properties
from clickhouse_sim.simulation.ingest.partition_log_properties import JudgedLog, WatchedStorage, WatchedTransaction
from clickhouse_sim.simulation.ingest.partition_log_scenario import (
    CROWDED,
    STANDARD,
    WITHOUT_CACHE,
    PartitionLogPlan,
)
from clickhouse_sim.simulation.properties.no_unhandled_exception import NAME as PROGRAMMING_ERROR
from clickhouse_sim.simulation.reports.verdict import judge
from clickhouse_sim.simulation.runners.runner import simulate

SEEDS = range(25)
PLANS = {"standard": STANDARD, "without cache": WITHOUT_CACHE, "crowded": CROWDED}


@pytest.mark.sample(9)
@pytest.mark.parametrize("plan", PLANS.values(), ids=PLANS)
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.slow
def test_every_invariant_holds_under_faults(plan: PartitionLogPlan, seed: int) -> None:
    simulate(seed, plan)


@pytest.mark.exhaustive
@pytest.mark.timeout(3600)
def test_the_interesting_things_do_happen() -> None:
    reports = [simulate(seed, STANDARD) for seed in SEEDS]
    assert {kind for report in reports for kind in report.faults} == {
        "database connection loss",
        "queue options change",
        "crash",
        "message loss",
        "retention run",
        "broker clock skew",
        "database clock skew",
    }
    for state in reports[0].sometimes:
        assert any(report.sometimes[state] for report in reports), state


@pytest.mark.exhaustive
@pytest.mark.timeout(3600)
def test_the_cache_changes_nothing_but_how_much_is_probed() -> None:
    for seed in SEEDS[:8]:
        runs = [simulate(seed, plan) for plan in PLANS.values()]
        assert len({run.trace_hash for run in runs}) == 1
        assert runs[0].metrics["narrowed"] > runs[1].metrics["narrowed"] == 0


def test_equal_seeds_give_equal_runs() -> None:
    assert simulate(7, STANDARD) == simulate(7, STANDARD)
    assert simulate(7, STANDARD).trace_hash != simulate(8, STANDARD).trace_hash


# --- broken ones --------------------------------------------------------------------------------------------------


RESTLESS = replace(STANDARD, faults=40)


def assert_detected(invariant: str, plan: PartitionLogPlan = RESTLESS) -> None:
    found = set()
    for seed in range(1, 2001):  # some of these bugs need dozens of seeds
        verdict = judge(seed, plan)
        assert verdict.property != PROGRAMMING_ERROR, verdict.message
        if verdict.property == invariant:
            return
        found.add(verdict.property or verdict.ending)
    pytest.fail(f"expected {invariant!r}, found only {found}")


class DecidesInTheCache(JudgedLog):
    """A hit is taken for a verdict."""

    def flush(self, items: Sequence[PushItem]) -> list[Receipt]:
        expected = self.reference.verdicts(items, self.database_now())
        receipts = super(JudgedLog, self).flush(items)
        known = self.__dict__.setdefault("known", {})
        for place, (item, receipt) in enumerate(zip(items, receipts, strict=True)):
            first = known.setdefault((item.partition, item.transaction_id), receipt)
            receipts[place] = replace(receipt, status=PushStatus.DUPLICATE) if first is not receipt else receipt
        self.reference.judge(items, expected, receipts)
        return receipts


class RollsBackHalfATransaction(JudgedLog):
    def transaction(self, items: Any, acks: Any = ()) -> list[Receipt]:
        expected = self.reference.verdicts(items, self.database_now())
        if expected[0][0] is PushStatus.QUEUED and any(each[0] is PushStatus.DUPLICATE for each in expected):
            super().transaction(items[:1])
        return super().transaction(items, acks)


class AcknowledgesBeforeItsTransaction(JudgedLog):
    """Which may be refused."""

    def transaction(self, items: Any, acks: Any = ()) -> list[Receipt]:
        super(JudgedLog, self).ack(acks)
        return super().transaction(items, acks)


class ProbesBeforeTheLock(WatchedTransaction):
    """What others committed in between is not seen: here, what the last row holds."""

    def first_offsets(self, partition_id: int, hashes: Any, after: int, since: int) -> dict[bytes, int]:
        found = super().first_offsets(partition_id, hashes, after, since)
        ((last,),) = self._rows("SELECT max(base_offset) FROM log_txns WHERE partition_id = ?", (partition_id,))
        return {hash: offset for hash, offset in found.items() if last is None or offset < last}


class PicksTheLatest(WatchedTransaction):
    def first_offsets(self, partition_id: int, hashes: Any, after: int, since: int) -> dict[bytes, int]:
        found = super().first_offsets(partition_id, hashes, after, since)
        return {hash: offsets[-1] for hash, offsets in self.offsets_of(partition_id, [*found]).items()}


class ForgetsTheWindow(WatchedTransaction):
    def first_offsets(self, partition_id: int, hashes: Any, after: int, since: int) -> dict[bytes, int]:
        return super().first_offsets(partition_id, hashes, after, 0)


class WritesNoSidecarRow(WatchedTransaction):
    def append(self, partition_id: int, base: int, created_at: int, hashes: bytes, body: bytes) -> None:
        super().append(partition_id, base, created_at, hashes, body)
        self._rows("UPDATE log_txns SET hashes = ? WHERE base_offset = ?", (bytes(len(hashes)), base))


class SkipsAnOffset(WatchedTransaction):
    """The allocator is bumped for a duplicate, too."""

    def first_offsets(self, partition_id: int, hashes: Any, after: int, since: int) -> dict[bytes, int]:
        found = super().first_offsets(partition_id, hashes, after, since)
        if len(found) == len(hashes):
            self._rows("UPDATE log_partitions SET last_offset = last_offset + 1 WHERE id = ?", (partition_id,))
        return found


class PurgesTheSidecarTooEarly(WatchedTransaction):
    def first_txns_since(self, partition_id: int, since: int) -> int | None:
        return super().first_txns_since(partition_id, since + 10_000_000)


class DeletesTooEarly(WatchedTransaction):
    def first_segment_since(self, partition_id: int, since: int) -> int | None:
        return super().first_segment_since(partition_id, since + 5_000_000)


class AnswersWhatItDidNotWrite(WatchedTransaction):
    def append(self, partition_id: int, base: int, created_at: int, hashes: bytes, body: bytes) -> None:
        if base % 7 != 6:
            super().append(partition_id, base, created_at, hashes, body)


def storage_of(broken: type[WatchedTransaction]) -> PartitionLogPlan:
    return replace(STANDARD, storage=type("Broken", (WatchedStorage,), {"transactions": broken}))


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("plan", "property"),
    [
        (replace(STANDARD, log=DecidesInTheCache), properties.EXACT),
        (replace(STANDARD, log=RollsBackHalfATransaction), properties.ALL_OR_NOTHING),
        (replace(STANDARD, log=AcknowledgesBeforeItsTransaction), properties.AGAIN),
        (storage_of(AnswersWhatItDidNotWrite), properties.ORIGINAL),
        (storage_of(ProbesBeforeTheLock), properties.EXACT),
        (storage_of(PicksTheLatest), properties.EXACT),
        (storage_of(ForgetsTheWindow), properties.EXACT),
        (storage_of(WritesNoSidecarRow), properties.EXACT),
        (storage_of(SkipsAnOffset), properties.DENSE),
        (storage_of(PurgesTheSidecarTooEarly), properties.RETAINED),
        (storage_of(DeletesTooEarly), properties.RETAINED),
    ],
    ids=lambda case: (case.log.__name__ + case.storage.transactions.__name__) if hasattr(case, "log") else "",
)
@pytest.mark.slow
@pytest.mark.timeout(3600)
def test_broken_logs_and_databases_are_caught(plan: PartitionLogPlan, property: str) -> None:
    assert_detected(property, plan)


# --- broken parts, each in place of the real one ------------------------------------------------------------------

Break = Callable[[pytest.MonkeyPatch], None]


def follows_across_a_gap(monkeypatch: pytest.MonkeyPatch) -> None:
    record = VerificationCache.record

    def broken(self: VerificationCache, pushed: Any, now: float) -> None:
        if entry := self._entries.get(pushed.partition_id):
            entry.verified_upto = min(pushed.base_offset - 1, max(entry.verified_upto, pushed.base_offset - 1))
        record(self, pushed, now)

    monkeypatch.setattr(VerificationCache, "record", broken)


def knows_no_hash(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HashBlocks, "has_any", lambda self, hashes: False)


def hydrates_half_a_window(monkeypatch: pytest.MonkeyPatch) -> None:
    hydrate = VerificationCache.hydrate

    def broken(self: VerificationCache, partition_id: int, hydration: Hydration, now: float) -> None:
        half = list(hydration.rows)[len(hydration.rows) // 2 :]
        hydrate(self, partition_id, replace(hydration, rows=half), now)

    monkeypatch.setattr(VerificationCache, "hydrate", broken)


def expires_too_early(monkeypatch: pytest.MonkeyPatch) -> None:
    expire = HashBlocks.expire
    monkeypatch.setattr(HashBlocks, "expire", lambda self, before: expire(self, before + 15_000_000))
    monkeypatch.setattr("clickhouse_sim.ingest.partition_log.hash_blocks.BLOCK_BYTES", 16)


def trusts_a_vouch_for_another_window(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(push, "_verified", lambda vouch, window_seconds: vouch.verified)


def lets_time_go_back(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(push, "now_of", lambda transaction, partition: transaction.now())


def lets_followers_lead(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(self: Fused, of_leaders: Sequence[Receipt]) -> list[Receipt]:
        return [of_leaders[place] for place in self.leader_of]

    monkeypatch.setattr(Fused, "shared", broken)


def fuses_nothing_in_a_flush(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(push, "fuse", lambda hashes: push.fuse_nothing(len(list(hashes))))


def invents_an_original(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(push, "ZERO_UUID", "00000000-0000-0000-0000-00000000002a")


def acknowledges_all_before(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consume, "_with", lambda consumer, acked: replace(consumer, acked_upto=acked[-1]))


def forgets_acknowledgements(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consume, "_with", lambda consumer, acked: replace(consumer, leased_until=0))


def forgets_leases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(consume, "MICROSECONDS", 0)


@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("breaks", "property"),
    [
        (follows_across_a_gap, properties.EXACT),
        (knows_no_hash, properties.EXACT),
        (hydrates_half_a_window, properties.EXACT),
        (expires_too_early, properties.EXACT),
        (trusts_a_vouch_for_another_window, properties.EXACT),
        (lets_time_go_back, properties.EXACT),
        (lets_followers_lead, properties.EXACT),
        (fuses_nothing_in_a_flush, properties.EXACT),
        (invents_an_original, properties.ORIGINAL),
        (acknowledges_all_before, properties.AGAIN),
        (forgets_acknowledgements, properties.ACKED),
        (forgets_leases, properties.LEASED),
    ],
    ids=lambda case: getattr(case, "__name__", ""),
)
@pytest.mark.slow
@pytest.mark.timeout(3600)
def test_broken_parts_are_caught(monkeypatch: pytest.MonkeyPatch, breaks: Break, property: str) -> None:
    breaks(monkeypatch)
    assert_detected(property)
