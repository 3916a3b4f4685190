"""Whole histories of the real replica code in the simulated world."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from clickhouse_sim.simulation.faults.kinds import KINDS
from clickhouse_sim.simulation.model.plans import (
    CHANGING_MEMBERS,
    DESTRUCTIVE,
    DROPPING,
    FORGETFUL,
    LEFT_BEHIND,
    Plan,
)
from clickhouse_sim.simulation.properties.sometimes import LEFT, WENT_TOGETHER
from clickhouse_sim.simulation.runners.replicated import simulate

# Seeds that found fetches cancelled in their rollback. What is drawn has changed since, so they are histories like
# any other now; tests/replica/operations/test_fetch.py holds the bug itself.
REMEMBERED = (14, 172, 239)


@pytest.mark.parametrize("seed", [*range(1, 6), *REMEMBERED])
def test_every_acknowledged_block_is_on_every_replica_exactly_once(seed: int) -> None:
    report = simulate(seed)
    assert len(report.acknowledged) == 30


def test_the_faults_of_a_few_seeds_are_of_every_kind() -> None:
    plan = Plan(blocks_per_client=2, optimizes=1, interventions=1, faults=20, pause_seconds=3)
    seen: set[str] = set()
    some_are_calm = False
    for seed in range(1, 60):
        report = simulate(seed, plan)
        assert set(report.faults) <= set(report.rates)
        some_are_calm |= len(report.rates) < len(KINDS) / 2
        seen.update(report.faults)
        if some_are_calm and seen == {kind.name for kind in KINDS}:
            return
    pytest.fail(
        f"not seen: {sorted({kind.name for kind in KINDS} - seen)}; a history with few kinds: {some_are_calm}"
    )


@pytest.mark.parametrize("seed", range(1, 4))
def test_what_is_forgotten_is_not_missed(seed: int) -> None:
    """Small windows and a short log: every block is still there, and once only unless its id was forgotten."""
    report = simulate(seed, FORGETFUL)
    assert len(report.acknowledged) == 80
    assert report.trimmed_entries > 100
    assert report.forgotten_ids > 100
    assert report.stored_again < report.forgotten_ids / 10  # a retry that comes later than the window holds


def test_parts_are_rewritten_in_every_step_of_an_upgrade() -> None:
    """Blocks of several tokens meet their own retries, whichever ids are written and checked."""
    rewritten: Counter[str] = Counter()
    for seed in range(1, 7):
        report = simulate(seed, FORGETFUL)
        rewritten[" ".join(sorted(set(report.deduplication_versions.values())))] += report.rewritten_parts
    assert len(rewritten) >= 3
    assert all(rewritten.values())


@pytest.mark.parametrize("seed", range(1, 4))
def test_partitions_come_and_go_as_the_log_says(seed: int) -> None:
    report = simulate(seed, DROPPING)
    assert len(report.acknowledged) == 60
    assert report.partition_entries > 5
    assert report.forgotten_ids > 10
    assert report.sometimes[WENT_TOGETHER]


def test_replicas_that_are_down_for_long_are_lost_and_clone() -> None:
    lost = 0
    for seed in range(21, 50):
        lost += simulate(seed, LEFT_BEHIND).lost_replicas
        if lost >= 2:
            return
    pytest.fail(f"{lost} replicas were lost")


@pytest.mark.parametrize("seed", range(1, 4))
def test_only_rows_whose_every_copy_was_destroyed_are_missing(seed: int) -> None:
    report = simulate(seed, DESTRUCTIVE)
    assert len(report.acknowledged) == 30
    assert report.lost_parts or not report.missing_rows


def test_some_parts_are_lost_for_ever_and_disks_are_lost_and_files_rot() -> None:
    seen: set[str] = set()
    lost_parts = 0
    for seed in range(7, 40):
        report = simulate(seed, DESTRUCTIVE)
        seen.update(report.faults)
        lost_parts += report.lost_parts
        if {"lost disk", "rot"} <= seen and lost_parts:
            return
    pytest.fail(f"{lost_parts} parts were lost; there were {sorted(seen)}")


# Windows are small, replicas get lost, and a file that says what a part's checksums are rots in every copy.
@pytest.mark.parametrize("seed", [3])
def test_what_is_destroyed_while_replicas_clone(seed: int) -> None:
    assert len(simulate(seed, replace(FORGETFUL, destruction=True, faults=12)).acknowledged) == 80


def test_replicas_leave_and_join_and_only_what_they_alone_had_is_missing() -> None:
    for seed in range(1, 30):
        report = simulate(seed, CHANGING_MEMBERS)
        assert report.sometimes[LEFT] == CHANGING_MEMBERS.member_changes
        if report.lost_parts:
            return
    pytest.fail("nobody left with the only copy of a part")


def test_nothing_is_forgotten_with_the_default_windows() -> None:
    report = simulate(1)
    assert (report.lost_replicas, report.forgotten_ids, report.stored_again) == (0, 0, 0)
    assert (report.lost_parts, report.missing_rows) == (0, 0)


def test_hours_pass_in_few_callbacks() -> None:
    """The work grows with what happens, not with how long nothing does: idle replicas wait, they do not poll."""
    short = simulate(7, Plan(clients=1, blocks_per_client=3, pause_seconds=10, faults=0))
    long = simulate(7, Plan(clients=1, blocks_per_client=3, pause_seconds=3000, faults=0))
    assert long.simulated_seconds > 20 * short.simulated_seconds
    heartbeats_per_second = 4 * 3 / 10  # four sessions, each a request, a reply and two timers in ten seconds
    assert long.callbacks - short.callbacks < 8 * heartbeats_per_second * long.simulated_seconds
