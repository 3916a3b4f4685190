"""Under faults, ClickHouse 26.11 still does what the recording says, and the model does the same."""

from dataclasses import replace

import pytest

from tests.conformance.clickhouse_26.faults.cells import Cell, baseline, run_cell
from tests.conformance.clickhouse_26.faults.clusters import SIDES, started
from tests.conformance.clickhouse_26.faults.command import difference
from tests.conformance.clickhouse_26.faults.operations import OPERATIONS
from tests.conformance.clickhouse_26.faults.recording import Recording
from tests.support.clickhouse_26 import require_reference

pytestmark = pytest.mark.slow

# Each cell has another outcome, and none has a race. `scripts/differential --faults` runs all.
SAMPLE = [
    "insert/commit/drop-reply/same",
    "insert0/commit/drop-request/same",
    "view0/u.commit/outage-after/other",
    "quorum/commit/drop-request/same",
    "cancel/commit/outage-before/same",
    "select/commit/kill-after/other",
    "delete/mutation/drop-reply/same",
    "drop-two/entry2/late-request/same",
    "move/u.entry/drop-request/same",
    "fetch/part/drop-reply/same",
]


@pytest.fixture(scope="module")
def recording():
    return Recording.read()


@pytest.fixture(params=SIDES)
def side(request):
    if request.param == "ClickHouse":
        require_reference()
    return request.param


def test_the_sample_agrees_with_the_recording(side, recording, tmp_path):
    """One test for all cells, so that one worker starts the cluster."""
    differences = []
    with started(side, tmp_path) as cluster:
        for cell in map(Cell.parse, SAMPLE):
            outcome, run = run_cell(cluster, cell)
            run.drop()
            differences.append(difference(recording, side, cell, outcome))
    assert not any(differences), "\n".join(filter(None, differences))


def test_the_comparison_detects_a_model_without_deduplication(recording, tmp_path, monkeypatch):
    cell = Cell.parse("insert/commit/drop-reply/same")
    monkeypatch.setitem(
        OPERATIONS, "insert", replace(OPERATIONS["insert"], settings={"deduplicate_insert": "disable"})
    )
    with started("model", tmp_path) as cluster:
        outcome, _ = run_cell(cluster, cell)
    assert outcome.final["r2"] == {"t": ["new", "new"]}
    assert "final" in difference(recording, "model", cell, outcome)


def test_the_recording_has_a_point_for_each_write_of_clickhouse(recording, tmp_path):
    require_reference()
    with started("ClickHouse", tmp_path) as cluster:
        for name, recorded in recording.baselines.items():
            found = baseline(cluster, name)
            assert set(found.points) <= set(recorded.points), name
            assert replace(found, points=recorded.points) == recorded, name
