"""A source that was used but not faulted is a gap, unless the user chose that."""

from types import SimpleNamespace

import pytest

from clickhouse_sim.faults.catalog import FAULTS
from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.schedule import Injection, Turn
from clickhouse_sim.verify.history.traffic import Obstacle, Traffic
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.report import Report
from clickhouse_sim.verify.search.plan.sweeps import Decision
from clickhouse_sim.verify.search.remarks import service_gaps, services_of
from clickhouse_sim.verify.search.tasks import Result

API = "127.0.0.1:8080"
CELL = Injection(FAULTS["source-lost-request"], turn=Turn(API, 0, 1))
USED, FAULTED = {API: ""}, Result(faulted_services={API})
UNFIRED = Result([Decision((CELL,), Verdict.EXACTLY_ONCE)])


def gaps(traffic, result, cells=(CELL,), regular=(API,), **options):
    plan = SimpleNamespace(turns=SimpleNamespace(services=regular), open_table=lambda: cells)
    clean = SimpleNamespace(history=SimpleNamespace(traffic=traffic))
    report = Report("", "", 0, services=list(services_of(plan, [clean], [result], "")))
    assert [service.address for service in report.services] == [API]
    return [
        (gap.kind, gap.explanation.partition("because ")[2][:-1])
        for gap in service_gaps(Options((), **options), report)
    ]


@pytest.mark.parametrize(
    ("traffic", "result", "plan", "reason", "stays_if_narrowed"),
    [
        (Traffic(USED, encrypted={API}), FAULTED, {}, Obstacle.ENCRYPTED, True),
        (Traffic(USED, unparsed={API}), FAULTED, {}, Obstacle.UNPARSED, True),
        (Traffic({API: Obstacle.CONTAINERS}), Result(), {}, Obstacle.CONTAINERS, True),
        (Traffic(USED), Result(services={API: Obstacle.NO_RELAY}), {}, Obstacle.NO_RELAY, True),
        (Traffic(), Result(services=USED), {}, Obstacle.AFTER_FAULT, False),
        (Traffic(USED), Result(), {"regular": ()}, Obstacle.IRREGULAR, False),
        (Traffic(USED), Result(), {"cells": ()}, Obstacle.NO_REQUEST, False),
        (Traffic(USED), UNFIRED, {}, Obstacle.NOT_FIRED, False),
    ],
)
def test_a_gap(traffic, result, plan, reason, stays_if_narrowed):
    assert gaps(traffic, result, **plan) == [("unfaulted-source", reason)]
    assert bool(gaps(traffic, result, **plan, faults=("lost-request",))) is stays_if_narrowed


@pytest.mark.parametrize(
    ("traffic", "result"),
    [
        (Traffic(USED), FAULTED),
        (Traffic(USED, encrypted={API}, not_http={API}), FAULTED),
        (Traffic({API: Obstacle.EXCLUDED}), Result()),
        (Traffic(refused={API}), Result()),
        (Traffic(USED), Result()),  # its cells are still open, or in another part of --split
    ],
)
def test_no_gap(traffic, result):
    assert gaps(traffic, result) == []
