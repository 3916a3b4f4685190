"""Each fault, state and invariant has one name, in the field's terms."""

from __future__ import annotations

import json
import re
from dataclasses import replace

from clickhouse_sim.cli.actions import simulate as command
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.simulation.faults import kinds
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.model.plans import Plan
from clickhouse_sim.simulation.properties import loss_is_reported, sometimes
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.plain import sometimes as local_sometimes
from clickhouse_sim.simulation.reports.verdict import judge
from clickhouse_sim.simulation.runners import cluster_workload
from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from tests.support.paths import ROOT

JARGON = re.compile(
    r"\b(what|who|whoever|tell|told|anew|weather|calm|rots?|rotten|spoiled|cut|plain|went|go|goes|came|come|met"
    r"|ask|asked|answered|whole|forgets|is there|left alone|for ever)\b",
    re.IGNORECASE,
)
KINDS = (*kinds.KINDS, *kinds.DESTRUCTIVE_KINDS, *kinds.QUORUM_KINDS, *kinds.SESSION_KINDS)
SHORT = Plan(clients=1, blocks_per_client=1, optimizes=0, interventions=0, pause_seconds=1, faults=8)


def test_names_use_the_fields_terms():
    names = [*INVARIANTS, *(kind.name for kind in KINDS), *sometimes.NAMES, *local_sometimes.NAMES]
    assert [name for name in names if JARGON.search(name)] == []


def test_a_plan_enables_only_faults_that_exist():
    always = {name for plan in ALL_PLANS.values() for name in getattr(plan, "always", ())}
    assert always - {kind.name for kind in KINDS} == set()


def test_the_invariants_in_the_docs_exist():
    section = (ROOT / "docs/internals/simulation.md").read_text().partition("## Invariants")[2].partition("##")[0]
    names = {name for name in re.findall("`(.+?)`", section) if " " in name}
    assert names
    assert names <= set(INVARIANTS)


def test_a_failed_run_shows_and_stores_the_same_names(monkeypatch, tmp_path, capsys):
    async def fail(world):
        raise PropertyBroken(loss_is_reported.NAME, "4 rows are missing")

    plan = replace(
        SHORT,
        always=(
            "network delay and loss",
            "corruption in transfer",
            "network partition from the coordinator",
            "pause",
        ),
    )
    monkeypatch.setattr(command, "ALL_PLANS", {"short": plan})
    monkeypatch.setattr(cluster_workload, "check_stops", fail)
    assert command.one_seed(1, "short", tmp_path, Renderer("pretty")) == 1
    out, err = capsys.readouterr()
    assert out == "seed 1: invariant violated\n  data loss is reported: 4 rows are missing\n"
    assert "network delay and loss (weight 8)" in err
    assert "corruption in transfer (weight 8)" in err
    assert not JARGON.search(err.partition("Timeline")[0])

    stored = json.loads((tmp_path / "latest/verdict.json").read_text())
    assert (stored["ending"], stored["property"]) == ("broken", "data loss is reported")
    assert stored["report"]["rates"]["network delay and loss"] == 8
    assert "the log was trimmed" in stored["report"]["sometimes"]

    page = (tmp_path / "latest/story.html").read_text()
    assert "Violation: data loss is reported: 4 rows are missing" in page
    assert not re.search("Weather|is calm|spoiled|network cut|goes on|is to lose|is told", page)


def test_the_timeline_labels_a_simple_fault_with_its_name(monkeypatch):
    compound = re.compile("at a commit|isolation|partition|one lost reply|expired session")
    simple = [kind for kind in kinds.KINDS if not compound.search(kind.name)]
    recording, labels = Recording(), {}

    async def inject_each(faults, count, pause_seconds):
        for kind in simple:
            before = len(recording.events)
            kind.begin(faults._scene, "r1")()
            labels[kind.name] = next(event.kind.label for event in recording.events[before:] if event.kind.label)

    monkeypatch.setattr("clickhouse_sim.simulation.faults.injection.Faults.inject", inject_each)
    judge(1, SHORT, recording=recording)
    assert labels == {kind.name: kind.name for kind in simple}
    texts = [event.text for event in recording.events]
    assert "Delayed commit: network will deliver the next part commit of r1" in "\n".join(texts)
    assert "r1 has a correct clock again" in texts


def test_network_faults_are_not_confused_with_table_partitions():
    assert [kind.name for kind in KINDS if re.search("(?<!network )partition", kind.name)] == []
