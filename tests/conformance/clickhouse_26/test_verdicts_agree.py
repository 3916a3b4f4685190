"""A sample of `scripts/compare-backends --generated`, and the way it counts."""

import json

import pytest
from click.testing import CliRunner

from tests.conformance import compare_backends
from tests.support.clickhouse_26 import require_reference

RIGHT = "exactly once"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("loader", "fault", "ending"),
    [
        ("flow=direct,token=rows,mode=default", "lost-response", RIGHT),
        ("flow=direct,token=attempt", "lost-response", "duplicated"),
        ("flow=watermark", "lost-request", "duplicated"),
    ],
)
def test_both_backends_end_each_cell_alike(loader, fault, ending):
    require_reference()
    printed = CliRunner().invoke(compare_backends.main, ["--generated", "--fault", fault, loader])
    assert printed.exit_code == 0, printed.output
    assert f" cells equal: {ending}\n" in printed.output


def test_a_cell_differs_unless_it_needs_the_model():
    model = {("lost-request", 1): RIGHT, ("lost-request", 2): "lost", ("lag", 0): RIGHT, ("lost-disk", 1): "lost"}
    real = {("lost-request", 1): RIGHT, ("lost-request", 2): RIGHT, ("lost-disk", 1): "not-available"}
    assert compare_backends.differing(model, real) == {("lost-request", 2), ("lag", 0)}


def test_a_stored_difference_fails_without_another_run(tmp_path):
    stored = compare_backends.compared("flow=direct", {("lag", 0): "lost"}, {("lag", 0): RIGHT})
    (path := tmp_path / "results.jsonl").write_text(json.dumps(stored))
    arguments = ["--generated", "--against", "unused", "--results", str(path), "flow=direct"]
    printed = CliRunner().invoke(compare_backends.main, arguments)
    assert printed.exit_code == 1
    assert "model lost, servers exactly once" in printed.output
