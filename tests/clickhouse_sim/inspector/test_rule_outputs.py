"""A planner that is made to give a harmful first choice does no harm: every output has it as an alternative."""

import json
import re

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.recovery.restore_plans import Restore
from clickhouse_sim.inspector.diagnosis.remedies.templates import KINDS
from clickhouse_sim.inspector.diagnosis.waits.explanations import Question
from clickhouse_sim.inspector.sources.snapshot_file import save
from clickhouse_sim.inspector.sources.source import RecordedSource
from clickhouse_sim.inspector.ui.documents import Documents
from tests.support.inspected import records
from tests.support.tracked_rows import PATH, Table


def lagging():
    """Both replicas have 1_0_0_0. Only r1 has 1_1_1_0, with 3 rows."""
    table = Table(["r1", "r2"])
    table.insert("r1", "1", [1, 1])
    table.settle()
    table.insert("r1", "1", [2, 2, 2])
    return table


def without_znodes():
    table = lagging()
    table.members = {}
    for replica in table.servers:
        table.load(replica)
    return table


def with_unexpected_part():
    table = lagging()
    table.members["r1"].parts = set(table.members["r2"].parts)
    table.members["r2"].queue.clear()
    table.servers["r1"].is_read_only = True
    return table


def with_detached_part():
    table = with_unexpected_part()
    table.load("r1")
    return table


def with_inactive_replica():
    table = lagging()
    table.servers["r1"].is_read_only = True
    return table


def set_steps(patch, kind, steps):
    patch.setitem(KINDS, kind, {"steps": steps})


def restore_the_emptiest_first(patch):
    patch.setattr(Restore, "first_choice", property(lambda restore: restore.plans["r2"]))


def drop_the_only_directory(patch):
    set_steps(patch, "rows-detached", ["drop"])


def drop_the_only_replica(patch):
    drop = {"do": "DROP_REPLICA", "on": "r2", "name": "r1"}
    set_steps(patch, "too-many-unexpected-parts", [{"do": "STOP_SERVER"}, drop])


def truncate(patch):
    set_steps(patch, "too-many-unexpected-parts", [{"do": "STATEMENT", "text": "TRUNCATE TABLE {table}"}])


def nested(value):
    """Yield each remedy in a document."""
    if isinstance(value, dict) and "alternatives" in value:
        yield value
    elif isinstance(value, dict | list):
        for child in value.values() if isinstance(value, dict) else value:
            yield from nested(child)


def outputs(snapshot, file):
    """Return the remedies in each output, in the form that JSON gives them."""
    save(snapshot, file)
    diagnosis, pages = Diagnosis(snapshot, 5), Documents(lambda: RecordedSource("file", snapshot), "", 5, 1)
    found = {
        "root causes": [each.record() for each in diagnosis.root_causes()],
        "findings": [each.record() for each in diagnosis.findings()],
        "check": records("check", "--snapshot", file, "--format", "jsonl"),
        "overview": pages.overview(),
        "explanations": [each.record() for each in diagnosis.explanations(Question())],
    }
    if snapshot.tables:
        found |= {"why": records("why", "--snapshot", file, "--format", "jsonl"), "table": pages.table(PATH)}
    return {name: list(nested(json.loads(json.dumps(document)))) for name, document in found.items()}


@pytest.mark.parametrize(
    ("incident", "sabotage", "kind", "text"),
    [
        (without_znodes, restore_the_emptiest_first, "znodes-missing", "gives up 3 rows of db.t on r1 .1_1_1_0"),
        (with_detached_part, drop_the_only_directory, "rows-detached", "DROP DETACHED PART 'ignored_1_1_1_0'"),
        (with_inactive_replica, drop_the_only_replica, "too-many-unexpected-parts", "gives up 3 rows of db.t on r1"),
        (with_inactive_replica, truncate, "too-many-unexpected-parts", "TRUNCATE TABLE db.t"),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_a_harmful_first_choice_is_demoted(monkeypatch, tmp_path, incident, sabotage, kind, text):
    snapshot = incident().snapshot()
    (sound,) = (found for found in Diagnosis(snapshot, 5).root_causes() if found.kind == kind)
    assert sound.steps or sound.alternatives

    sabotage(monkeypatch)
    for name, remedies in outputs(snapshot, tmp_path / "snapshot.jsonl").items():
        own = [remedy for remedy in remedies if kind in (remedy.get("kind"), remedy.get("cause"))]
        # Only a replica that executes nothing has explanations.
        assert own or (name in ("explanations", "why") and kind != "too-many-unexpected-parts"), name
        for remedy in own:
            assert remedy["steps"] == [], name
            demoted = remedy["alternatives"][0]
            assert re.search(text, json.dumps(demoted)), name
            assert demoted["risk"] in remedy["remedy"]
