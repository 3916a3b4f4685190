"""A mistake in a scenario is reported as one, never as a bug in the replicas."""

from __future__ import annotations

import random
import re

import pytest

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.model.errors import ScenarioError
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.scenarios.play import EXPECTED, play_scenario
from clickhouse_sim.simulation.scenarios.scenario import Scenario
from clickhouse_sim.simulation.world.tape import Tape
from tests.support.fuzzing import mutations
from tests.support.paths import ROOT

CORPUS = [path.read_bytes() for path in sorted((ROOT / "scenarios").glob("*.txt"))]
TOKENS = [b"\n", b" ", b"#", b"'", b" -> ", b"(", b"9" * 5000, "٣".encode(), b"\0", b"\\", b"coordinator"]
NAMES = ["r1", "r2", "r3", "r1", "r2", "coordinator", "operator", "checker", "alice"]
STEPS = [
    *(
        "replicas N N",
        "replicas N N N",
        "N is killed",
        "N loses power",
        "N loses its disk",
        "N starts",
        "N continues",
    ),
    *("N gets the fault lost-disk", "N gets the fault x", "N will pause at before-commit", "N is at before-commit"),
    *("N is paused", "N goes on", "N is cut off from N", "N reaches N again", "N gets no replies to multis"),
    *("the session of N expires", "the coordinator restarts", "N inserts block D into N", "N cancels", "D s pass"),
    *(
        "N begins to insert block D into N",
        "N is answered",
        "N asks N: DROP TABLE t",
        "N asks N: SELECT 1 -> rows ('",
    ),
    *("block D is once on N", "block D is not on N", "N has the parts D", "the queue of N has D entries"),
    *(
        "N is read-only",
        "N is writable",
        "N inserts block 1 into N with settings D",
        "table CREATE VIEW t AS SELECT 1",
    ),
]


def inputs(seed, count):
    """Yield valid steps with arbitrary names and numbers, in an arbitrary order."""
    rng = random.Random(seed)
    for _ in range(count):
        text = "\n".join(["Title", *rng.choices(STEPS, k=rng.randint(1, 3))])
        text = re.sub(r"\bN\b", lambda _: rng.choice(NAMES), text)
        yield re.sub(r"\bD\b", lambda _: rng.choice(["0", "1", "1", "٣", "9" * 15, "9" * 5000]), text)


def read(text, _=None) -> bool:
    try:
        play_scenario(Scenario.parse(text), lambda _: None, Recording(), Tape.replaying(()))
    except ScenarioError:
        return False
    except PropertyBroken as broken:
        if broken.property != EXPECTED:
            raise
    return True


def test_arbitrary_steps():
    assert set(map(read, inputs(0, 40))) == {True, False}


def test_damaged_text():
    def parses(data):
        try:
            return bool(Scenario.parse(data.decode(errors="replace")).title)
        except ScenarioError:
            return False

    assert set(map(parses, mutations(CORPUS, TOKENS, 0, 1000))) == {True, False}


@pytest.mark.parametrize(
    "step",
    [
        "replicas r1 r1",
        "replicas r1 coordinator",
        "coordinator starts",
        "the queue of coordinator has 0 entries",
        pytest.param(f"the queue of r1 has {'9' * 5000} entries", id="long number"),
        "999999999999 s pass",
        "table CREATE VIEW t AS SELECT 1",
    ],
)
def test_mistakes(step):
    assert not read(f"Title\n{step}")


def test_expectations_are_checked_after_a_restart_of_the_coordinator():
    text = "Title\nthe coordinator restarts\nthe queue of r1 has 0 entries\neverything is done\nr1 is writable"
    play_scenario(Scenario.parse(text), lambda _: None, Recording(), Tape.replaying(()))
