"""People read display names, and programs read keys."""

from __future__ import annotations

import ast
import json
import re
import runpy
from dataclasses import replace

import pytest

from clickhouse_sim.cli.actions import simulate as command
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.simulation.faults import kinds
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.model.names import display, named
from clickhouse_sim.simulation.model.plans import Plan
from clickhouse_sim.simulation.properties import loss_is_reported, sometimes
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from clickhouse_sim.simulation.properties.plain import sometimes as local_sometimes
from clickhouse_sim.simulation.reports.story.steps import event_text, fault_label
from clickhouse_sim.simulation.reports.verdict import judge
from clickhouse_sim.simulation.runners import replicated
from clickhouse_sim.simulation.scenarios import play
from clickhouse_sim.simulation.world.marks import Label, Mark
from replica.protocol.znodes import TableZnodes
from tests.mutants.detection import fixed_choices
from tests.support.paths import ROOT

JARGON = re.compile(
    r"\b(what|who|whoever|tell|told|anew|weather|calm|rots?|rotten|spoiled|cut|plain|went|go|goes|came|come|met"
    r"|ask|asked|answered|whole|forgets|is there|left alone|for ever)\b",
    re.IGNORECASE,
)
KINDS = (*kinds.KINDS, *kinds.DESTRUCTIVE_KINDS, *kinds.QUORUM_KINDS, *kinds.SESSION_KINDS)
SHORT = Plan(clients=1, blocks_per_client=1, optimizes=0, interventions=0, pause_seconds=1, faults=8)


def declarations():
    """Yield the literal arguments of each declaration, including those inside functions."""
    for path in [
        *(ROOT / "clickhouse_sim/simulation").rglob("*.py"),
        ROOT / "clickhouse_sim/cli/actions/simulate.py",
    ]:
        for arguments in re.findall(r'\b(?:named|[A-Z]+\.add)\(\s*("[^"]+"(?:,\s*"[^"]+")?)', path.read_text()):
            yield ast.literal_eval(f"({arguments},)")


def test_display_names_use_the_fields_terms():
    shown = [arguments[-1] for arguments in declarations()]
    assert len(shown) > len(INVARIANTS) + len(KINDS)
    assert [name for name in shown if JARGON.search(name)] == []


def test_a_display_name_belongs_to_one_key():
    keys = {}
    for arguments in declarations():
        assert keys.setdefault(arguments[-1], arguments[0]) == arguments[0]
    with pytest.raises(ValueError, match="already has the display name 'disk corruption'"):
        named("rot", "bit rot")


def test_the_docs_name_every_invariant():
    page = (ROOT / "docs/internals/invariants.md").read_text()
    assert [key for key in INVARIANTS if f"`{display(key)}`" not in page] == []


def test_the_docs_give_every_key_that_differs_from_its_name():
    pytest.importorskip("sphinx")
    table = "".join(runpy.run_path(str(ROOT / "docs/conf.py"))["keys_table"](""))
    keys = [*INVARIANTS, *(kind.name for kind in KINDS), *sometimes.NAMES, *local_sometimes.NAMES]
    rows = [f"| `{display(key)}` | `{key}` |" for key in keys if display(key) != key]
    assert [row for row in rows if row not in table] == []


def test_every_key_is_declared_literally():
    """docs/conf.py generates the table of keys from such declarations. This also holds without Sphinx."""
    keys = [*INVARIANTS, *(kind.name for kind in KINDS), *sometimes.NAMES, *local_sometimes.NAMES]
    assert {(key, display(key)) for key in keys if display(key) != key} - set(declarations()) == set()


def test_a_failed_run_shows_names_and_stores_keys(monkeypatch, tmp_path, capsys):
    async def fail(world):
        raise PropertyBroken(loss_is_reported.NAME, "4 rows are missing")

    plan = replace(SHORT, always=("network delay and loss", "spoiled parts", "cut off", "pause"))
    monkeypatch.setattr(command, "ALL_PLANS", {"short": plan})
    monkeypatch.setattr(replicated, "check_stops", fail)
    assert command.one_seed(1, "short", tmp_path, Renderer("pretty")) == 1
    out, err = capsys.readouterr()
    assert out == "seed 1: invariant violated\n  data loss is reported: 4 rows are missing\n"
    assert "network delay and loss (weight 8)" in err
    assert "corruption in transfer (weight 8)" in err
    assert not JARGON.search(err.partition("Timeline")[0])

    stored = json.loads((tmp_path / "latest/verdict.json").read_text())
    assert (stored["ending"], stored["property"]) == ("broken", "what is lost for ever is told")
    assert stored["report"]["rates"]["bad weather"] == 8
    assert "the log was cut" in stored["report"]["sometimes"]

    page = (tmp_path / "latest/story.html").read_text()
    assert "Violation: data loss is reported: 4 rows are missing" in page
    assert not re.search("Weather|is calm|spoiled|network cut|goes on|is to lose|is told", page)


def test_timeline_labels_are_fault_names_or_documented():
    shown = {arguments[-1] for arguments in declarations()} | {"violation"}
    page = (ROOT / "docs/internals/simulation.md").read_text()
    documented = page.partition("### Faults in the timeline")[2].partition("###")[0]
    labels = set(Label)
    assert {label for label in labels - shown if f"\n| `{label}` |" not in documented} == set()


def test_the_timeline_labels_a_simple_fault_with_its_name(monkeypatch):
    compound = re.compile("at a commit|isolation|partition|one lost reply|expired session")
    simple = [kind for kind in kinds.KINDS if not compound.search(display(kind.name))]
    recording, labels = Recording(TableZnodes("/t")), {}

    async def inject_each(faults, count, pause_seconds):
        for kind in simple:
            before = len(recording.events)
            kind.begin(faults._scene, "r1")()
            labels[display(kind.name)] = next(filter(None, map(fault_label, recording.events[before:])), "")

    monkeypatch.setattr("clickhouse_sim.simulation.faults.injection.Faults.inject", inject_each)
    judge(1, SHORT, recording=recording)
    assert labels == {display(kind.name): display(kind.name) for kind in simple}
    texts = [event_text(event, recording) for event in recording.events]
    assert "Delayed commit: network will deliver the next part commit of r1" in "\n".join(texts)
    assert "r1 has a correct clock again" in texts


def test_network_faults_are_not_confused_with_table_partitions():
    assert [kind.name for kind in KINDS if re.search("(?<!network )partition", display(kind.name))] == []


def test_the_docs_explain_every_mark_of_a_transcript():
    page = (ROOT / "docs/internals/simulation.md").read_text()
    assert set(map(Mark, re.findall(r"^\| `(.)` \|", page, re.MULTILINE))) == play._PRINTED_MARKS


def test_a_mutant_can_fix_a_fault_whose_name_has_a_comma():
    header = "fault = left alone, then down, follower lag = 20"
    assert fixed_choices(header) == {"fault": "left alone, then down", "follower lag": "20"}
