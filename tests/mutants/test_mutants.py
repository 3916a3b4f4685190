"""Every mutant applies to the current source, and the simulator detects the common ones."""

from __future__ import annotations

import re
import warnings

import pytest

from clickhouse_sim.simulation.properties.broken import INVARIANTS
from clickhouse_sim.simulation.properties.no_unhandled_exception import NAME as PROGRAMMING_ERROR
from clickhouse_sim.simulation.reports.verdict import Ending
from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from tests.mutants.detection import DETECTED, detect
from tests.mutants.ingest import INGEST_MUTANTS
from tests.mutants.mutant import Mutant, ProtocolMutant, lint, protocol_mutants
from tests.support.paths import ROOT

PROTOCOL = protocol_mutants()
ALL = [*PROTOCOL, *INGEST_MUTANTS]
# A mutant that one seed in ten detects survives 150 seeds with a probability of about one in ten million.
SEEDS = range(1, 151)


def name_of(mutant: Mutant) -> str:
    return mutant.name


@pytest.mark.parametrize("mutant", ALL, ids=name_of)
def test_the_patch_applies_and_passes_lint(mutant: Mutant) -> None:
    lint(mutant)


def test_no_mutant_is_missing() -> None:
    assert len(PROTOCOL) >= 46
    assert len(INGEST_MUTANTS) >= 42
    assert len(set(map(name_of, ALL))) == len(ALL)


def test_each_protocol_mutant_names_a_plan_a_seed_and_an_invariant() -> None:
    invariants = set(INVARIANTS) - {PROGRAMMING_ERROR}
    for mutant in PROTOCOL:
        assert mutant.plan in ALL_PLANS, mutant.name
        assert mutant.seed.isdigit(), f"run scripts/mutants --pin {mutant.name}"
        assert mutant.frequency in ("common", "rare"), mutant.name
        if mutant.invariant == Ending.DID_NOT_CONVERGE:
            assert mutant.evidence, f"{mutant.name} must say what is stuck"
        else:
            assert mutant.invariant in invariants, mutant.name


def test_each_ingest_mutant_names_existing_tests() -> None:
    for mutant in INGEST_MUTANTS:
        tests = (ROOT / mutant.tests).read_text("utf-8")
        assert not mutant.keywords or re.search(rf"def test_\w*({mutant.keywords.replace(' or ', '|')})", tests), (
            mutant.name
        )


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("mutant", [each for each in PROTOCOL if each.frequency == "common"], ids=name_of)
def test_the_expected_invariant_detects_it(mutant: ProtocolMutant) -> None:
    """Replay the pinned seed. A change of the protocol can outdate it, which costs a search but is no failure."""
    result = detect(mutant, SEEDS)
    assert result.status == DETECTED, result.detail
    if str(result.seed) != mutant.seed:
        warnings.warn(f"The pinned seed is outdated: run scripts/mutants --pin {mutant.name}", stacklevel=1)
