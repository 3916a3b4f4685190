"""Full-length simulations of a replicated table: invariants hold, and each plan reaches what it is for."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from itertools import accumulate

import pytest

from clickhouse_sim.simulation.faults.kinds import KINDS
from clickhouse_sim.simulation.harness.report import Report
from clickhouse_sim.simulation.model.plans import (
    CHANGING_MEMBERS,
    FORGETFUL,
    PLANS,
    Plan,
)
from clickhouse_sim.simulation.properties.sometimes import LEFT, WENT_TOGETHER
from clickhouse_sim.simulation.runners.runner import simulate
from tests.support.seeds import SEARCH, assert_reached

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]


@cache
def report_of(plan: str, seed: int) -> Report:
    return simulate(seed, PLANS[plan])


def reports(plan: str) -> Iterator[Report]:
    return (report_of(plan, seed) for seed in SEARCH)


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", range(1, 9))
def test_every_acknowledged_block_is_on_every_replica_exactly_once(seed: int) -> None:
    report = report_of("standard", seed)
    assert len(report.metrics["acknowledged"]) == 30
    assert (report.metrics["lost_parts"], report.metrics["missing_rows"]) == (0, 0)


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", range(1, 4))
@pytest.mark.parametrize(("plan", "blocks"), [("forgetful", 80), ("dropping", 60), ("destructive", 30)])
def test_every_block_is_acknowledged(plan: str, blocks: int, seed: int) -> None:
    report = report_of(plan, seed)
    assert len(report.metrics["acknowledged"]) == blocks
    assert report.metrics["lost_parts"] or not report.metrics["missing_rows"]


@pytest.mark.exhaustive
def test_every_kind_of_fault_occurs_and_some_runs_have_few_kinds() -> None:
    plan = Plan(blocks_per_client=2, optimizes=1, interventions=1, faults=20, pause_seconds=3)
    kinds = {kind.name for kind in KINDS}

    def faults(seed: int) -> list[str]:
        report = simulate(seed, plan)
        assert set(report.faults) <= set(report.rates) & kinds
        return [*report.faults, "few kinds" if len(report.rates) < len(kinds) / 2 else "many kinds"]

    assert_reached(kinds | {"few kinds"}, map(faults, SEARCH))


@pytest.mark.exhaustive
def test_the_log_is_trimmed_and_ids_are_evicted() -> None:
    assert any(
        each.metrics["trimmed_entries"] > 100
        and each.metrics["forgotten_ids"] > max(100, 10 * each.metrics["stored_again"])
        for each in reports("forgetful")
    )


@pytest.mark.exhaustive
def test_parts_are_rewritten_in_several_steps_of_an_upgrade() -> None:
    """Batched blocks meet their own retries with different combinations of id versions."""
    steps: set[frozenset[str]] = set()
    for report in reports("forgetful"):
        if report.metrics["rewritten_parts"]:
            steps.add(frozenset(report.metrics["deduplication_versions"].values()))
        if len(steps) == 3:
            break
    assert len(steps) == 3


@pytest.mark.exhaustive
def test_partition_commands_remove_ids_while_inserts_are_batched() -> None:
    assert any(
        each.metrics["partition_entries"] > 5 and each.metrics["forgotten_ids"] > 10 and each.sometimes[WENT_TOGETHER]
        for each in reports("dropping")
    )


@pytest.mark.exhaustive
def test_replicas_that_are_down_for_long_are_lost_and_clone() -> None:
    assert any(lost >= 2 for lost in accumulate(each.metrics["lost_replicas"] for each in reports("left-behind")))


@pytest.mark.exhaustive
def test_disks_are_lost_files_are_corrupted_and_last_copies_are_destroyed() -> None:
    assert_reached({"lost disk", "disk corruption"}, (each.faults for each in reports("destructive")))
    assert any(each.metrics["lost_parts"] for each in reports("destructive"))


@pytest.mark.exhaustive
def test_data_is_destroyed_while_the_log_is_trimmed() -> None:
    plan = replace(FORGETFUL, destruction=True, faults=12, always=(*FORGETFUL.always, "disk corruption"))
    assert any("disk corruption" in simulate(seed, plan).faults for seed in SEARCH)


@pytest.mark.exhaustive
def test_a_replica_leaves_with_the_only_copy_of_a_part() -> None:
    for report in reports("changing-members"):
        assert report.sometimes[LEFT] >= CHANGING_MEMBERS.member_changes  # a failed CREATE also leaves
        if report.metrics["lost_parts"]:
            return
    pytest.fail("no part was lost")


def test_nothing_is_evicted_with_the_default_windows() -> None:
    report = next(each for each in reports("standard") if each.simulated_seconds < 3600)
    assert (report.metrics["lost_replicas"], report.metrics["forgotten_ids"], report.metrics["stored_again"]) == (
        0,
        0,
        0,
    )


def test_idle_replicas_do_not_poll() -> None:
    plan = Plan(clients=1, blocks_per_client=3, pause_seconds=10, faults=0)
    pairs = ((simulate(seed, plan), simulate(seed, replace(plan, pause_seconds=3000))) for seed in SEARCH)
    short, long = next(pair for pair in pairs if pair[1].simulated_seconds > 20 * pair[0].simulated_seconds)
    heartbeats_per_second = 4 * 3 / 10  # four sessions, each a request, a reply and two timers in ten seconds
    assert long.callbacks - short.callbacks < 8 * heartbeats_per_second * long.simulated_seconds
