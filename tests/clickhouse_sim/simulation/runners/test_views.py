"""Histories with materialized views on the table, whose replicas crash between the table and its views."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from clickhouse_sim.simulation.harness import forced_start, views
from clickhouse_sim.simulation.model.plans import PLANS
from clickhouse_sim.simulation.properties.derived_once import NAME
from clickhouse_sim.simulation.reports.verdict import judge
from clickhouse_sim.simulation.runners.runner import simulate
from replica.replication.insert.dependents import Route
from replica.server.engines.writes import Writes
from tests.support.seeds import SEARCH

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3600)]

SHORT = replace(PLANS["changing-views"], blocks_per_client=8, view_changes=8)


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", range(1, 3))
def test_what_views_make_of_a_block_is_there_once_though_replicas_crash_between(seed: int) -> None:
    assert len(simulate(seed, PLANS["views"]).metrics["acknowledged"]) == 20


def test_views_that_come_and_go_make_what_they_have_seen_and_nothing_else() -> None:
    assert len(simulate(1, SHORT).metrics["acknowledged"]) == 16


def test_an_inner_table_behind_a_join_and_a_null_table_gets_each_block_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(views, "SHAPES", [shape for shape in views.SHAPES if shape.rowless])
    assert len(simulate(1, SHORT).metrics["acknowledged"]) == 16


def test_it_is_noticed_when_inserts_go_where_the_first_one_went(monkeypatch: pytest.MonkeyPatch) -> None:
    routes: dict[tuple[Writes, tuple[str, str]], Route] = {}
    route = Writes._route

    async def first_route(self, name, options):
        if (self, name) not in routes:
            routes[self, name] = await route(self, name, options)
        return routes[self, name]

    monkeypatch.setattr(Writes, "_route", first_route)
    assert any(judge(seed, SHORT).property == NAME for seed in SEARCH)


def test_the_operator_also_forces_view_targets_to_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """A target whose only part was uncommitted at a crash stays read-only without this help."""
    force = AsyncMock(wraps=forced_start.let_start_by_force)
    monkeypatch.setattr(forced_start, "let_start_by_force", force)
    simulate(1, replace(PLANS["views"], blocks_per_client=1, faults=0))
    assert len({call.args[1].znodes.table.root for call in force.call_args_list}) > 1
