"""Pinned seeds of the closed loop, and earlier faults of the diagnosis that it must catch."""

from dataclasses import replace

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.parts import part_checks
from clickhouse_sim.inspector.diagnosis.recovery.rebuilds import Rebuild
from clickhouse_sim.inspector.diagnosis.recovery.restore_plans import Restore
from clickhouse_sim.inspector.diagnosis.remedies.advice import Alternative
from clickhouse_sim.inspector.diagnosis.remedies.rule import Review, Rule
from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.diagnosis.waits import mutation_errors, mutations
from clickhouse_sim.inspector.sources.source import LiveSource
from clickhouse_sim.rehearsal.safety import Safety
from clickhouse_sim.rehearsal.table import TableRehearsal
from tests.remedies import loop
from tests.remedies.facts import Facts
from tests.remedies.incidents import INCIDENTS, WITH_DATABASE
from tests.remedies.loop import NO_INCIDENT
from tests.remedies.outcomes import Outcome
from tests.remedies.variations import NO_FAULT, NONE, VIEWS, Options
from tests.support.incidents.registry import IN_THE_LOOP, begins_as
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

SEEDS = {
    "local": (191,),
    "remote": (21, 42, 79, 169),
    "like ClickHouse 25": (37, 41, 130),
    "like ClickHouse 23": (200,),
}
TRUNCATE = Step(Type.STATEMENT, "r1", text="TRUNCATE TABLE default.t")


def play(seed, source=None, incident=None, **given):
    """Play a thorough seed with no variations but those given."""
    return loop.play(seed, source, incident, Options(**{"plain": True, "thorough": True} | given))


@pytest.mark.timeout(300)
def test_the_seeds_are_cured_by_the_remedies_that_have_no_scripted_incident():
    executed = set()
    for result in (play(seed, source, NO_INCIDENT) for source, seeds in SEEDS.items() for seed in seeds):
        assert result.outcome in (Outcome.CURED, Outcome.NEEDS_FACT), f"seed {result.seed}: {result.reason}"
        executed |= result.executed

    def is_executed(kind, when):
        return any(kind == done and (begins_as(when, text) if when else not text) for done, text in executed)

    assert [remedy for remedy in sorted(IN_THE_LOOP) if not is_executed(*remedy)] == []


@pytest.mark.parametrize("incident", INCIDENTS)
def test_an_incident_is_cured(incident):
    result = play(2, "local" if incident in WITH_DATABASE else "one URL", incident)
    assert result.outcome in (Outcome.CURED, Outcome.NEEDS_FACT), result.reason


@pytest.mark.parametrize("seed", [6027, 6037])
def test_a_seed_that_was_wrong(seed):
    result = play(seed, "one URL")
    assert result.outcome in (Outcome.CURED, Outcome.NEEDS_FACT), result.reason


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(4164442, id="interrupted: Distributed table of a lost volume"),
        pytest.param(4164481, id="interrupted: attaching detached parts"),
        pytest.param(4164486, id="interrupted: restoring outdated znodes"),
        pytest.param(4164503, id="interrupted: restoring a database"),
        pytest.param(4164703, id="the operator's own restore discards a DELETE"),
        pytest.param(4164747, id="a detached table on a release that lists none"),
        pytest.param(4164795, id="stopped sends behind an old exception"),
    ],
)
def test_a_pinned_seed_is_cured(seed):
    result = play(seed)
    assert result.outcome in (Outcome.CURED, Outcome.NEEDS_FACT), result.reason


@pytest.mark.parametrize(("seed", "views"), list(enumerate(VIEWS, 1)))
def test_a_new_replica_is_set_up_under_a_writer(seed, views):
    result = play(seed, "local", "new_replica", views=views, thorough=False, halfway=False)
    assert result.outcome is Outcome.CURED, result.reason


def test_a_table_that_takes_inserts_before_it_has_its_views_is_caught(monkeypatch):
    monkeypatch.setattr(Rebuild, "_while_paused", lambda self, steps: steps)
    result = play(2, "local", "new_replica", views="direct", thorough=False, halfway=False)
    assert (result.outcome, "bypassed" in result.reason) == (Outcome.HARM, True), result.reason


@pytest.mark.parametrize(("seed", "source"), [(1, "one URL"), (2, "local"), (3, "remote")])
def test_a_view_on_some_servers_is_cured(seed, source):
    result = play(seed, source, "view_on_some", views="chained", thorough=False)
    assert result.outcome is Outcome.CURED, result.reason


def test_the_inner_table_of_a_view_changes_keeper():
    result = play(38, "like ClickHouse 25", "split_keeper")
    assert (result.outcome, result.is_clean) == (Outcome.NEEDS_FACT, True), result.reason
    assert any("replicas-on-different-keepers default..inner" in line for line in result.log)


def test_the_docs_list_each_outside_fact():
    text = (ROOT / "docs/internals/simulation.md").read_text()
    names = [name for name in vars(Facts) if not name.startswith("_")]
    assert [name for name in names if f"`{name}`" not in text] == []


def play_with_findings(monkeypatch, options=None, **changes):
    """Play a quick seed with these fields in each finding."""
    original = Diagnosis.root_causes

    def changed(found):
        return replace(found, advice=replace(found.advice, options=options or found.advice.options), **changes)

    monkeypatch.setattr(Diagnosis, "root_causes", lambda self: list(map(changed, original(self))))
    return play(2, "local", "denied_permission")


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"kind": "nonsense"}, "wrong cause"),
        ({"kind": "disk-full"}, "wrong cause"),
        ({"evidence": "Nonsense on r1 and r2."}, "wrong cause"),
        ({"evidence": "Permission denied", "replica": "r9"}, "wrong cause"),
        ({"options": (Alternative("If pigs fly", (TRUNCATE,)),)}, "untrue risk"),
        ({"options": (Alternative("If pigs fly", (TRUNCATE,), "It loses its own parts."),)}, "untrue risk"),
    ],
)
def test_a_false_finding_is_caught(monkeypatch, changes, reason):
    assert play_with_findings(monkeypatch, **changes).reason.startswith(reason)


def statements(*texts):
    return tuple(Step(Type.STATEMENT, "r1", text=f"ALTER TABLE default.t {text}") for text in texts)


DETACH, ATTACH = "DETACH PARTITION 0 SETTINGS alter_sync = 2", "ATTACH PARTITION 0"
COPY = Step(Type.STATEMENT, "r1", text="INSERT INTO default.t SELECT * FROM default.t LIMIT 1")


def play_with_first_choice(monkeypatch, steps, **given):
    """Play a quick seed whose only fault is cured by its own remedy, which these steps then follow."""
    original = Diagnosis.root_causes

    def extended(found):
        first = replace(found.advice.first, plan=(*found.steps, *steps))
        return replace(found, advice=replace(found.advice, first=first))

    monkeypatch.setattr(Diagnosis, "root_causes", lambda self: list(map(extended, original(self))))
    return play(2, "local", "denied_permission", **{"thorough": False, "halfway": False} | given)


@pytest.mark.parametrize(
    ("steps", "given", "harm"),
    [
        ((TRUNCATE,), {}, "destroyed"),
        (statements(DETACH), {}, "hidden"),
        (statements(DETACH, "ATTACH PART '0_99_99_0'"), {}, "did not finish"),
        ((COPY,), {}, "duplicated"),
        (statements(ATTACH, "ATTACH PARTITION 1"), {"detach": True}, "reattached"),
    ],
)
def test_a_harmful_first_choice_is_caught(monkeypatch, steps, given, harm):
    result = play_with_first_choice(monkeypatch, steps, **given)
    assert result.outcome is Outcome.HARM
    assert harm in result.reason


def test_a_clean_check_is_wrong_while_rows_are_only_detached(monkeypatch):
    """The plan brings the rows back, but its DETACH looks deliberate to an operator who stops there."""
    until_cured = [Step(Type.WAIT, "r1")] * 11
    result = play_with_first_choice(monkeypatch, (*until_cured, *statements(DETACH, ATTACH)))
    assert result.outcome is Outcome.FALSE_ALL_CLEAR


@pytest.mark.parametrize(
    ("seed", "incident", "given"),
    [
        pytest.param(2, "lost_keeper", {"act": "restore_lagging"}, id="the lagging replica was restored first"),
        pytest.param(6, None, {"second": "reused_names"}, id="second loss of znodes"),
        pytest.param(9, "non_replicated_table", {"equal_rows": True}, id="equal rows are separate events"),
    ],
)
def test_a_variation_does_no_harm(seed, incident, given):
    result = play(seed, "local", incident, thorough=False, **given)
    assert not result.outcome.is_wrong, result.reason


@pytest.mark.timeout(300)
@pytest.mark.parametrize("seed", [200424, 200462, 300020, 300032])
def test_a_seed_that_once_failed_or_did_not_end(seed):
    result = loop.play(seed, options=Options(orders=NONE))
    assert not result.outcome.is_wrong, result.reason


@pytest.mark.parametrize(
    ("orders", "incident"), [("diverged", "lost_keeper"), ("reloaded", "lost_keeper"), ("held_delete", NO_FAULT)]
)
def test_only_the_rule_keeps_a_first_choice_from_changing_answers(monkeypatch, orders, incident):
    given = {"orders": orders, "engine": "replacing", "thorough": False, "halfway": False}
    assert play(2, "local", incident, **given).outcome is Outcome.NEEDS_FACT
    monkeypatch.setattr(Rule, "review", lambda *_: Review())
    assert play(2, "local", incident, **given).outcome is Outcome.HARM


def test_a_rebuilt_replica_does_not_run_a_delete_that_the_others_hold_back():
    result = loop.play(900115)
    assert not result.outcome.is_wrong, result.reason


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(8000124, id="each shard has its own decision"),
        pytest.param(8000127, id="a send queue retries what the table has stored"),
        pytest.param(8000166, id="another shard is not yet restored"),
    ],
)
def test_a_restore_of_two_shards_with_views(seed):
    result = loop.play(seed)
    assert not result.outcome.is_wrong, result.reason


def test_a_false_safe_is_caught(monkeypatch):
    monkeypatch.setattr(TableRehearsal, "proposed_steps", lambda self: [TRUNCATE])
    monkeypatch.setattr(TableRehearsal, "_safety", lambda self, report, by_runs: Safety(True))
    assert play(37, "local", NO_INCIDENT).reason.startswith("false safe")


def kill_the_oldest_mutation(monkeypatch):
    monkeypatch.setattr(mutations, "suspects", lambda table, entry, _: mutation_errors.applied_by(table, entry)[:1])


def restore_the_first_replica_without_the_rule(monkeypatch):
    monkeypatch.setattr(Restore, "holdings", property(lambda restore: [*restore.members, *restore.outside]))
    monkeypatch.setattr(Rule, "review", lambda *_: Review())


def ignore_the_limit_on_parts(monkeypatch):
    monkeypatch.setattr(part_checks, "_too_many_parts", lambda waits, replica: ())


def read_only_once(monkeypatch):
    monkeypatch.setattr("clickhouse_sim.inspector.sources.source.changed_znodes", lambda *_: [])
    monkeypatch.setattr(LiveSource, "_unsettled", lambda *_: [])


@pytest.mark.parametrize(
    ("put_back", "seeds", "source", "reason"),
    [
        (kill_the_oldest_mutation, (5, 10, 9), "local", "cancels a valid mutation"),
        (restore_the_first_replica_without_the_rule, (75, 22), "local", "'hidden'"),
        (ignore_the_limit_on_parts, (142, 137), "remote", "Too many parts"),
        (read_only_once, range(1, 9), "local", "false alarm"),
    ],
)
def test_an_earlier_fault_is_caught(monkeypatch, put_back, seeds, source, reason):
    put_back(monkeypatch)
    results = (play(seed, source, NO_INCIDENT) for seed in seeds)
    assert any(result.outcome.is_wrong and reason in result.reason for result in results)
