"""The recording is complete, and the code that compares with it tells outcomes apart."""

import re
from dataclasses import replace

import pytest
from click.testing import CliRunner

from benchmarks.our_services import ROOT
from tests.conformance.clickhouse_26.command import main
from tests.conformance.clickhouse_26.faults import pairs
from tests.conformance.clickhouse_26.faults.cells import Cell
from tests.conformance.clickhouse_26.faults.command import difference, selected
from tests.conformance.clickhouse_26.faults.operations import OPERATIONS
from tests.conformance.clickhouse_26.faults.races import RACES, racing_errors
from tests.conformance.clickhouse_26.faults.recording import PATH, Recording, differing_fields

UNCERTAIN = Cell.parse("insert0/commit/drop-request/same")


@pytest.fixture(scope="module")
def recording():
    return Recording.read()


def test_every_cell_of_every_operation_is_recorded(recording):
    assert list(recording.baselines) == list(OPERATIONS)
    assert set(recording.outcomes) == set(recording.cells())


def test_each_fault_fired_and_each_unresolved_table_was_read_later(recording):
    for cell, outcomes in recording.outcomes.items():
        assert all(outcome.fired for outcome in outcomes), cell
        assert all(outcome.later for outcome in outcomes if outcome.is_unresolved), cell


def test_the_file_is_what_the_command_writes_for_the_current_operations(recording, tmp_path):
    recording.write(tmp_path / "again.yaml")
    assert (tmp_path / "again.yaml").read_text() == PATH.read_text()


def test_a_cell_has_several_outcomes_only_by_a_listed_race(recording):
    shown = set()
    for cell, (first, *others) in recording.outcomes.items():
        for other in others:
            assert differing_fields(first, other) == ["error"], cell
            assert other.error in racing_errors(cell, first.error), cell
            shown.update(race for race in RACES if re.fullmatch(race.cells, str(cell)))
    assert shown == set(RACES)


def test_a_race_excuses_only_clickhouse_and_only_in_its_cells(recording):
    def is_excused(side, name):
        cell = Cell.parse(name)
        return difference(recording, side, cell, replace(recording.outcomes[cell][0], error=341)) is None

    assert is_excused("ClickHouse", "truncate/pull/drop-reply/same")
    assert not is_excused("model", "truncate/pull/drop-reply/same")
    assert not is_excused("ClickHouse", "truncate/entry/drop-reply/same")


def test_the_manual_has_the_number_of_cells(recording):
    assert f"{len(recording.cells()):,} cells" in (ROOT / "docs/internals/simulation.md").read_text()


@pytest.mark.parametrize("name", ["error", "at_once", "recovered", "retry_error", "final", "later", "stuck", "fired"])
def test_each_field_is_compared(recording, name):
    (recorded,) = recording.outcomes[UNCERTAIN]
    assert difference(recording, "model", UNCERTAIN, recorded) is None
    assert f"\n  {name} " in difference(recording, "model", UNCERTAIN, replace(recorded, **{name: "other"}))


def test_a_run_without_the_later_rows_agrees_and_does_not_erase_them(recording):
    (recorded,) = recording.outcomes[UNCERTAIN]
    copy = Recording(outcomes={UNCERTAIN: [recorded]})
    assert copy.allows(UNCERTAIN, replace(recorded, later=None))
    copy.add(UNCERTAIN, replace(recorded, later=None))
    assert copy.outcomes == {UNCERTAIN: [recorded]}


def test_a_seed_selects_its_sample_and_the_parts_cover_all_cells(recording):
    cells = recording.cells()
    assert selected(cells, sample=9, seed=1) == selected(cells, sample=9, seed=1) != selected(cells, sample=9, seed=2)
    assert sorted(cell for number in (1, 2, 3) for cell in selected(cells, part=(number, 3))) == sorted(cells)


@pytest.mark.parametrize(
    ("operation", "symptoms"),
    [
        ("insert", set()),
        ("insert0", set()),  # the part of unknown status is gone later
        ("select", set()),  # its retry duplicates without a fault too
        ("quorum", {"a row is missing"}),
        ("move", {"a row is duplicated or left"}),
        (
            "add-column",
            {"a replica is stuck", "the replicas differ", "a row is missing", "a row is duplicated or left"},
        ),
    ],
)
def test_the_search_recognises_the_recorded_defects(recording, operation, symptoms):
    assert pairs.known_symptoms(recording, operation) == symptoms


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--faults (", "not a regular expression"),
        ("--faults nothing", "No cell matches nothing"),
        ("--faults nothing --search 1", "No operation matches nothing"),
        ("--faults --part 3/2", "such as 2/5"),
        ("--faults --record --side model", "records ClickHouse"),
        ("--faults --seeds 3", "does not go with --faults"),
        ("--faults --search 1 --later", "does not go with --search"),
        ("--sample 3", "needs --faults"),
    ],
)
def test_the_command_refuses_wrong_options(arguments, message):
    result = CliRunner().invoke(main, arguments.split())
    assert (result.exit_code, message in result.output) == (2, True)
