"""Runs a scenario within the limits of the page."""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import lru_cache

from clickhouse_sim.simulation.frames.frame import Frame
from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.model.errors import ScenarioError
from clickhouse_sim.simulation.reports.story.document import Document, story_document
from clickhouse_sim.simulation.reports.verdict import Ending, Verdict, judged
from clickhouse_sim.simulation.scenarios.narrator import Narrator, row_findings
from clickhouse_sim.simulation.scenarios.play import play_scenario
from clickhouse_sim.simulation.scenarios.rows import table_label
from clickhouse_sim.simulation.scenarios.scenario import Scenario
from clickhouse_sim.simulation.world.tape import Tape
from replica.api.commands import CreateTable
from replica.definition.sql_engine.engine import ENGINE

MOST_REPLICAS = 5
MOST_STEPS = 2000
MOST_HOURS = 2
MOST_SQL_SECONDS = 10

_FREE_CLUSTER = """A free cluster
replicas {names}
table CREATE TABLE events (id UInt32, name String) \
ENGINE = ReplicatedMergeTree('/clickhouse/tables/events', '{{replica}}') ORDER BY id

note: Insert a row or run SQL with the bar below the picture. Each replica has buttons for its faults. \
You can act at any step, also after going back. SQL runs on one replica, so create a table of your own \
with ON CLUSTER default.
"""


@dataclass(frozen=True, slots=True)
class Run:
    """A scenario and what happened in it. `tables` has those with parts, by their names in SQL."""

    text: str
    scenario: Scenario
    verdict: Verdict
    frames: list[Frame]
    tables: dict[str, CreateTable]
    document: Document
    row_findings: list[str]


def free_cluster(replicas: int) -> str:
    """Return a scenario with one empty table."""
    return _FREE_CLUSTER.format(names=" ".join(f"r{number}" for number in range(1, replicas + 1)))


def limit_sql_time() -> None:
    """Every action runs all earlier statements again, so none of them may take long."""
    ENGINE.limits = replace(ENGINE.limits, seconds=MOST_SQL_SECONDS)


@lru_cache(maxsize=8)  # an action needs the run that the page shows
def run_scenario(text: str) -> Run:
    """Raises ScenarioError for a mistake, and for more replicas, steps or time than the page takes."""
    try:
        text.encode()
    except UnicodeEncodeError as problem:  # JSON can carry half of a surrogate pair
        raise ScenarioError(f"The scenario is not UTF-8 text: {problem.reason}.") from None
    scenario = Scenario.parse(text)
    if len(scenario.replicas) > MOST_REPLICAS:
        raise ScenarioError(
            f"chsim play shows at most {MOST_REPLICAS} replicas, not {len(scenario.replicas)}. Use chsim simulate "
            "--scenario, which also writes a recording."
        )
    if sum(step.seconds for step in scenario.steps if step.until is None) > MOST_HOURS * 3600:
        raise ScenarioError(
            f"chsim play lets at most {MOST_HOURS} hours of virtual time pass. Act at an earlier step, or run the "
            "scenario with chsim simulate --scenario."
        )
    recording = Recording()
    verdict = judged(
        lambda: play_scenario(scenario, lambda line: None, recording, Tape.replaying(()), MOST_STEPS), recording
    )
    document = story_document(scenario.title, verdict.ending.text, verdict.failure_text(), "", recording)
    script = recording.recorder.script
    definitions = script.rows.definitions if isinstance(script, Narrator) else {}
    tables = {table_label(name): definition for name, definition in definitions.items()}
    findings = list(row_findings(recording, are_expected=verdict.ending is Ending.HELD))
    return Run(text, scenario, verdict, recording.recorder.frames, tables, document, findings)
