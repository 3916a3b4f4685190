"""The broker's cache: when it vouches and when it does not, how it keeps hashes, and what it does under pressure."""

from __future__ import annotations

import random
import tracemalloc

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from clickhouse_sim.ingest.partition_log.cache import (
    ADMISSION_PERCENT,
    COOLDOWN_SECONDS,
    ENTRY_BYTES,
    RECENT_USE_SECONDS,
    SLACK_SECONDS,
    WARNING_SECONDS,
    Step,
    VerificationCache,
)
from clickhouse_sim.ingest.partition_log.hash_blocks import BLOCK_BYTES, BLOCK_HASHES, HashBlocks
from clickhouse_sim.ingest.partition_log.identity import hash_of
from clickhouse_sim.ingest.partition_log.push import Pushed, Vouch
from clickhouse_sim.ingest.partition_log.settings import BrokerSettings, settings_from
from clickhouse_sim.ingest.partition_log.soft_map import SOFT_CAP, SoftMap
from clickhouse_sim.ingest.partition_log.storage import Hydration, TxnsRow

SECOND = 1_000_000
P = 1


def hashes(*numbers: int) -> list[bytes]:
    return [hash_of(str(number)) for number in numbers]


def hydration(count: int = 0, window: int = 60, first: int = 0, at: int = 0) -> Hydration:
    rows = [TxnsRow(first, at, b"".join(hashes(*range(first, first + count))))] if count else []
    return Hydration(window, first + count - 1, rows)


def pushed(base: int, *numbers: int, window: int = 60, at: int = 0, partition: int = P) -> Pushed:
    return Pushed(partition, window, [], base, hashes(*numbers), at)


def born(count: int = 3, window: int = 60) -> VerificationCache:
    """A cache with one entry, which vouches for `count` offsets."""
    cache = VerificationCache(1 << 30)
    assert cache.prepare(P, window, count - 1, 0) is Step.HYDRATE
    cache.hydrate(P, hydration(count, window), 0)
    assert cache.prepare(P, window, count - 1, 0) is Step.VOUCH
    return cache


# --- what it may vouch for ----------------------------------------------------------------------------------------


def test_its_one_output_is_how_far_back_the_probe_need_not_look():
    assert born().vouch(P, hashes(7, 8)) == Vouch(2, 60)


def test_a_hit_never_decides_it_sends_the_segment_to_the_probe_of_the_whole_window():
    assert born().vouch(P, hashes(7, 2)) == Vouch(-1, 0)


def test_a_partition_that_it_does_not_know_is_probed_whole():
    assert born().vouch(99, hashes(7)) == Vouch(-1, 0)


def test_a_push_that_follows_moves_the_watermark():
    cache = born()
    cache.record(pushed(3, 10, 11), 0)
    assert cache.coverage(P) == (-1, 4)
    assert cache.vouch(P, hashes(12)).verified == 4
    assert cache.vouch(P, hashes(11)).verified == -1


def test_a_push_that_stored_nothing_moves_nothing():
    cache = born()
    cache.record(pushed(3), 0)
    assert cache.coverage(P) == (-1, 2)


def test_an_interleave_gap_disqualifies_the_entry_until_it_has_caught_up():
    cache = born()
    cache.record(pushed(5, 10), 0)
    assert cache.vouch(P, hashes(7)).verified == -1
    assert cache.prepare(P, 60, 5, 0) is Step.CATCH_UP
    cache.catch_up(P, Hydration(60, 5, [TxnsRow(3, 0, b"".join(hashes(20, 21, 10)))]), 0)
    assert cache.vouch(P, hashes(7)).verified == 5
    assert cache.vouch(P, hashes(21)).verified == -1


def test_an_allocator_that_is_ahead_is_a_gap_before_any_push():
    cache = born()
    assert cache.prepare(P, 60, 9, 0) is Step.CATCH_UP


def test_an_overlap_which_no_allocator_that_only_grows_gives_marks_the_entry_for_a_full_rebuild():
    cache = born()
    cache.record(pushed(2, 10), 0)
    assert cache.vouch(P, hashes(7)).verified == -1
    assert cache.prepare(P, 60, 2, 0) is Step.HYDRATE


def test_a_changed_window_forces_a_full_rehydration_sticky_until_one_succeeds():
    cache = born()
    assert cache.prepare(P, 30, 2, 0) is Step.HYDRATE  # and suppose that it fails
    assert cache.prepare(P, 60, 2, 0) is Step.HYDRATE  # though the old one is back
    assert cache.vouch(P, hashes(7)).verified == -1
    cache.hydrate(P, hydration(3), 0)
    assert cache.prepare(P, 60, 2, 0) is Step.VOUCH


def test_a_changed_window_is_also_learnt_from_a_push_and_while_catching_up():
    cache = born()
    cache.record(pushed(3, 9, window=30), 0)
    assert cache.prepare(P, 60, 3, 0) is Step.HYDRATE
    cache = born()
    cache.record(pushed(9, 9), 0)
    cache.catch_up(P, hydration(5, window=30), 0)
    assert cache.vouch(P, hashes(7)).verified == -1
    assert cache.prepare(P, 60, 4, 0) is Step.HYDRATE


def test_without_deduplication_there_is_nothing_to_vouch_for():
    cache = born()
    assert cache.prepare(P, 0, 2, 0) is Step.PROBE_ALL
    assert cache.stats(0).entries == 0
    cache.hydrate(P, hydration(3, window=0), 0)
    assert cache.stats(0).entries == 0


def test_expiry_raises_hydrated_from_only_past_data_that_is_provably_before_the_window():
    cache = born(BLOCK_HASHES + 10)
    at = 61 * SECOND
    cache.record(pushed(BLOCK_HASHES + 10, -1, at=at - SECOND), 0)  # exactly a window later: all of it is inside
    assert cache.coverage(P) == (-1, BLOCK_HASHES + 10)
    cache.record(pushed(BLOCK_HASHES + 11, -2, at=at), 0)
    assert cache.coverage(P) == (BLOCK_HASHES - 1, BLOCK_HASHES + 11)


def test_a_hydrated_entry_begins_where_the_oldest_row_of_the_window_does():
    cache = VerificationCache(1 << 30)
    cache.hydrate(P, hydration(5, first=100), 0)
    assert cache.coverage(P) == (99, 104)
    cache.hydrate(P, Hydration(60, 41, []), 0)
    assert cache.coverage(P) == (41, 41)


def test_the_figures_are_those_of_the_document():
    assert (SLACK_SECONDS, COOLDOWN_SECONDS, RECENT_USE_SECONDS, WARNING_SECONDS) == (5, 30, 5, 60)
    assert (ADMISSION_PERCENT, BLOCK_HASHES, SOFT_CAP) == (90, 4096, 100_000)


# --- how hashes are kept ------------------------------------------------------------------------------------------


def test_the_hot_buffer_is_sealed_the_instant_it_is_full():
    blocks = HashBlocks()
    blocks.append(0, 0, b"".join(hashes(*range(BLOCK_HASHES - 1))))
    assert (len(blocks._sealed), blocks.size) == (0, BLOCK_BYTES)
    blocks.append(BLOCK_HASHES - 1, 0, hashes(-1)[0])
    assert (len(blocks._sealed), blocks.size, len(blocks)) == (1, BLOCK_BYTES, BLOCK_HASHES)
    assert BLOCK_BYTES == 64 * 1024


def test_sealed_blocks_are_sorted():
    blocks = HashBlocks()
    blocks.append(0, 0, b"".join(hashes(*range(BLOCK_HASHES))))
    assert (np.diff(blocks._sealed[0].firsts.astype(object)) >= 0).all()


def test_a_hash_in_two_blocks_stays_known_until_the_last_of_them_goes():
    blocks = HashBlocks()
    for number in range(3):
        numbers = [-1, *range(number * BLOCK_HASHES, (number + 1) * BLOCK_HASHES - 1)]
        blocks.append(number * BLOCK_HASHES, number * SECOND, b"".join(hashes(*numbers)))
    assert blocks.expire(2 * SECOND) == 2 * BLOCK_HASHES - 1
    assert blocks.has_any(hashes(-1))
    assert blocks.expire(3 * SECOND) == 3 * BLOCK_HASHES - 1
    assert not blocks.has_any(hashes(-1))


def test_a_front_block_goes_only_when_all_of_it_is_stale():
    blocks = HashBlocks()
    blocks.append(0, 0, b"".join(hashes(*range(BLOCK_HASHES - 1))))
    blocks.append(BLOCK_HASHES - 1, 9, hashes(-1)[0])
    assert blocks.expire(9) is None
    assert blocks.has_any(hashes(0))
    assert blocks.expire(10) == BLOCK_HASHES - 1


def test_hashes_that_agree_in_one_half_are_told_apart():
    one, other, third = b"a" * 8 + b"x" * 8, b"a" * 8 + b"y" * 8, b"b" * 8 + b"x" * 8
    filling = b"".join(hashes(*range(BLOCK_HASHES - 3)))
    blocks = HashBlocks()
    blocks.append(0, 0, one + other + third + filling)
    assert len(blocks._sealed) == 1
    for known in (one, other, third):
        assert blocks.has_any([known])
    for unknown in (b"a" * 8 + b"z" * 8, b"b" * 8 + b"y" * 8, b"x" * 8 + b"a" * 8, b"\0" * 16):
        assert not blocks.has_any([unknown])


def test_a_match_across_two_hashes_of_the_hot_buffer_is_none():
    blocks = HashBlocks()
    blocks.append(0, 0, b"a" * 8 + b"b" * 8 + b"c" * 8 + b"d" * 8)
    assert not blocks.has_any([b"b" * 8 + b"c" * 8])
    blocks.append(2, 0, b"b" * 8 + b"c" * 8)
    assert blocks.has_any([b"b" * 8 + b"c" * 8])


@given(st.lists(st.tuples(st.integers(1, 9000), st.integers(0, 5)), max_size=6), st.integers(0, 20))
def test_what_is_resident_is_a_superset_of_the_window(rows: list[tuple[int, int]], before: int):
    blocks, base, at, kept = HashBlocks(), 0, 0, []
    for count, later in rows:
        at += later
        blocks.append(base, at, b"".join(number.to_bytes(16) for number in range(base, base + count)))
        kept += [base, base + count - 1] if at >= before else []
        base += count
    dropped = blocks.expire(before)
    assert all(blocks.has_any([number.to_bytes(16)]) for number in kept)
    assert not blocks.has_any([base.to_bytes(16)])
    assert dropped is None or all(number > dropped for number in kept)


def test_memory_per_hash_is_at_most_20_bytes():
    rows = [random.Random(seed).randbytes(BLOCK_BYTES // 4) for seed in range(8)]
    for row in rows:  # code and tables that come with the first use
        HashBlocks().append(0, 0, row)
    tracemalloc.start()
    blocks = HashBlocks()
    for number in range(240):
        blocks.append(number * BLOCK_HASHES // 4, 0, rows[number % 8])
    held, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert held / len(blocks) <= 20
    assert blocks.size == len(blocks) * 16


# --- under pressure -----------------------------------------------------------------------------------------------

FIVE_BLOCKS = 5 * (BLOCK_BYTES + ENTRY_BYTES)


def crowded(partitions: int = 4) -> VerificationCache:
    """Room for five blocks; partitions 1 and so on have one each, used at their number of seconds."""
    cache = VerificationCache(FIVE_BLOCKS)
    for partition in range(1, partitions + 1):
        assert cache.prepare(partition, 60, BLOCK_HASHES - 1, partition) is Step.HYDRATE
        cache.hydrate(partition, hydration(BLOCK_HASHES), partition)
    return cache


def evicted(cache: VerificationCache, now: float) -> None:
    """Partition 1 goes to make room for 5 and 6."""
    for partition in (5, 6):
        cache.prepare(partition, 60, BLOCK_HASHES - 1, now)
        cache.hydrate(partition, hydration(BLOCK_HASHES), now)
    assert cache.coverage(1) is None
    assert cache.coverage(2) is not None


def test_the_least_recently_used_is_evicted():
    cache = crowded()
    cache.prepare(1, 60, BLOCK_HASHES - 1, 5)  # used again: now 2 is the oldest
    for partition in (5, 6):
        cache.hydrate(partition, hydration(BLOCK_HASHES), 50)
    assert [cache.coverage(partition) is None for partition in range(1, 7)] == [False, True, *[False] * 4]
    assert cache.stats(50).bytes <= FIVE_BLOCKS


def test_who_was_used_within_five_seconds_is_never_evicted_the_newcomer_is_suppressed_instead():
    cache = crowded(5)
    cache.hydrate(6, hydration(BLOCK_HASHES), 1 + RECENT_USE_SECONDS - 0.1)
    assert [cache.coverage(partition) is None for partition in range(1, 7)] == [*[False] * 5, True]
    assert cache.stats(6).suppressed == 1
    cache.hydrate(7, hydration(BLOCK_HASHES), 1 + RECENT_USE_SECONDS)
    assert cache.coverage(7) is not None
    assert cache.coverage(1) is None


def test_who_would_not_fit_even_without_them_evicts_nobody():
    cache = crowded()
    cache.hydrate(9, hydration(6 * BLOCK_HASHES), 50)
    assert [cache.coverage(partition) is None for partition in (1, 2, 3, 4, 9)] == [*[False] * 4, True]


def test_a_rebuild_is_admitted_only_if_the_others_and_it_stay_under_90_percent_of_the_cap():
    cache = crowded()
    evicted(cache, 50)  # five are resident: more than 90 %
    assert cache.prepare(1, 60, BLOCK_HASHES - 1, 51) is Step.PROBE_ALL
    assert cache.stats(51).suppressed == 1
    assert cache.coverage(2) is not None


def test_its_own_resident_bytes_do_not_count_against_a_rebuild():
    cache = VerificationCache((BLOCK_BYTES + ENTRY_BYTES) * 10 // 9 + 2)
    cache.hydrate(P, hydration(BLOCK_HASHES), 0)
    assert cache.prepare(P, 30, BLOCK_HASHES - 1, 0) is Step.HYDRATE


def test_a_suppressed_partition_serves_a_cool_down_of_30_seconds_before_it_is_tested_again():
    cache = crowded()
    evicted(cache, 50)
    assert cache.prepare(1, 60, BLOCK_HASHES - 1, 51) is Step.PROBE_ALL
    for partition in range(2, 7):
        cache.prepare(partition, 0, 0, 52)  # all others leave: there is room
    assert cache.prepare(1, 60, BLOCK_HASHES - 1, 51 + COOLDOWN_SECONDS - 0.1) is Step.PROBE_ALL
    assert cache.prepare(1, 60, BLOCK_HASHES - 1, 51 + COOLDOWN_SECONDS) is Step.HYDRATE


def test_first_contact_is_never_suppressed():
    cache = crowded(5)
    assert cache.stats(5).bytes == FIVE_BLOCKS
    assert cache.prepare(9, 60, -1, 5) is Step.HYDRATE
    cache.hydrate(9, hydration(), 5)
    assert cache.coverage(9) == (-1, -1)
    assert cache.stats(5).suppressed == 0


def test_who_vouches_or_has_a_gap_is_never_gated():
    cache = crowded(5)
    assert cache.prepare(1, 60, BLOCK_HASHES - 1, 9) is Step.VOUCH
    assert cache.prepare(1, 60, BLOCK_HASHES, 9) is Step.CATCH_UP


def test_a_shorter_window_is_estimated_smaller():
    cache = crowded()
    evicted(cache, 50)
    cache.prepare(6, 0, 0, 51)  # four are left, of which the fifth would be too many
    assert cache.prepare(1, 6, BLOCK_HASHES - 1, 51) is Step.HYDRATE
    assert cache.prepare(1, 60, BLOCK_HASHES - 1, 51) is Step.PROBE_ALL


def test_what_did_not_fit_is_tried_again_when_its_load_may_have_dropped():
    cache = VerificationCache(FIVE_BLOCKS)
    cache.hydrate(P, hydration(9 * BLOCK_HASHES), 0)
    assert cache.coverage(P) is None
    steps = [cache.prepare(P, 60, 9 * BLOCK_HASHES, now) for now in (29, 30, 59, 60)]
    assert steps == [Step.PROBE_ALL] * 3 + [Step.HYDRATE]


def test_an_entry_that_grows_past_the_cap_is_suppressed_itself_when_all_others_are_in_use():
    cache = crowded(5)
    cache.record(pushed(BLOCK_HASHES, 1, 2, 3, partition=5), 5)
    assert cache.coverage(5) is None
    assert cache.stats(5).bytes <= FIVE_BLOCKS


def test_one_warning_a_minute_and_a_gauge():
    cache = crowded(5)
    warnings = []
    for now, partition in ((5, 6), (5.5, 7), (5 + WARNING_SECONDS, 8)):
        for resident in range(1, 6):
            cache.prepare(resident, 60, BLOCK_HASHES - 1, now)
        cache.hydrate(partition, hydration(BLOCK_HASHES), now)
        warnings.append(cache.take_warning())
    assert [warning is not None for warning in warnings] == [True, False, True]
    assert "QUEEN_DEDUP_CACHE_MB" in str(warnings[0])
    assert cache.take_warning() is None
    assert cache.stats(6).suppressed == 3
    assert cache.stats(5.5 + COOLDOWN_SECONDS).suppressed == 1


def test_side_maps_keep_to_their_soft_cap():
    side: SoftMap[int, int] = SoftMap(3)
    for number in (1, 2, 3, 1, 4):
        side[number] = number
    assert [side.find(number) for number in (1, 2, 3, 4)] == [1, None, 3, 4]
    assert len(side) == 3


# --- settings -----------------------------------------------------------------------------------------------------


def test_settings_are_environment_variables_with_defaults():
    assert settings_from({}) == BrokerSettings(cache=True, cache_bytes=512 << 20)
    assert settings_from({"QUEEN_DEDUP_CACHE": "0", "QUEEN_DEDUP_CACHE_MB": "7"}) == BrokerSettings(False, 7 << 20)


@pytest.mark.parametrize(
    "setting", [("QUEEN_DEDUP_CACHE", "yes"), ("QUEEN_DEDUP_CACHE_MB", "0"), ("QUEEN_DEDUP_CACHE_MB", "1e3")]
)
def test_a_setting_that_is_none_is_refused_by_name(setting):
    with pytest.raises(ValueError, match=f"{setting[0]} must be .*{setting[1]}"):
        settings_from(dict([setting]))
