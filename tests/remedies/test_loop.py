"""Pinned seeds of the closed loop, and earlier faults of the diagnosis that it must catch."""

import pytest

from clickhouse_sim.inspector.diagnosis import mutation_errors, mutations, part_checks
from clickhouse_sim.inspector.diagnosis.restore_order import TableRestore
from clickhouse_sim.inspector.sources.source import LiveSource
from tests.remedies.loop import Outcome, play
from tests.support.incidents.registry import IN_THE_LOOP, begins_as

pytestmark = pytest.mark.slow

SEEDS = (21, 37, 41, 42, 79, 108, 130, 169, 188, 190, 200, 1011, 1157, 3204)


@pytest.mark.timeout(300)
def test_the_seeds_are_cured_by_the_remedies_that_have_no_scripted_incident():
    executed = set()
    for result in map(play, SEEDS):
        assert result.outcome in (Outcome.CURED, Outcome.NEEDS_FACT), f"seed {result.seed}: {result.reason}"
        executed |= result.executed

    def is_executed(kind, when):
        return any(kind == done and (begins_as(when, text) if when else not text) for done, text in executed)

    assert [remedy for remedy in sorted(IN_THE_LOOP) if not is_executed(*remedy)] == []


def kill_the_oldest_mutation(monkeypatch):
    monkeypatch.setattr(mutations, "suspects", lambda table, entry, _: mutation_errors.applied_by(table, entry)[:1])


def restore_the_first_replica_and_ignore_detached(monkeypatch):
    monkeypatch.setattr(TableRestore, "in_order", property(lambda restore: restore.states))
    monkeypatch.setattr(TableRestore, "_needed_parts", lambda restore, state: {})
    monkeypatch.setattr("clickhouse_sim.inspector.diagnosis.leftovers.Restoration.is_leftover", lambda *_: False)


def ignore_the_limit_on_parts(monkeypatch):
    monkeypatch.setattr(part_checks, "_too_many_parts", lambda waits, replica: ())


def read_only_once(monkeypatch):
    monkeypatch.setattr(LiveSource, "confirm", lambda source, snapshot: None)


@pytest.mark.parametrize(
    ("put_back", "seeds", "reason"),
    [
        (kill_the_oldest_mutation, (190, 129, 93, 182), "cancels a valid mutation"),
        (restore_the_first_replica_and_ignore_detached, (75, 22), "'missing'"),
        (ignore_the_limit_on_parts, (142, 137), "Too many parts"),
        (read_only_once, range(1, 9), "false alarm"),
    ],
)
def test_an_earlier_fault_is_caught(monkeypatch, put_back, seeds, reason):
    put_back(monkeypatch)
    results = map(play, seeds)
    assert any(result.outcome is Outcome.WRONG and reason in result.reason for result in results)
