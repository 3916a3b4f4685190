"""Statements that applications and migration tools send. Each script's SELECTs give its expected lines."""

import re

import pytest

from tests.support.chsim import Chsim
from tests.support.paths import DATA

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def chsim(tmp_path_factory):
    chsim = Chsim(tmp_path_factory.mktemp("applications") / "cluster")
    try:
        chsim.records("up", "--replicas", "2", "--macro", "site=north")
        yield chsim
    finally:
        chsim.run("down")


@pytest.mark.parametrize("case", sorted((DATA / "applications").glob("*.sql")), ids=lambda path: path.stem)
def test_script(chsim, case):
    script = re.sub(r"(?m)^(SELECT .*);$", r"\1 FORMAT TSV;", case.read_text())
    result = chsim.run("sql", "--format", "jsonl", "--", script)
    assert result.returncode == 0, result.stderr
    rows = [line for line in result.stdout.splitlines() if not line.startswith("{")]  # the outcomes of writes
    assert rows == case.with_suffix(".expected").read_text().splitlines()
