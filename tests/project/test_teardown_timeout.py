"""A failed test whose teardown hangs must not hold up the rest of the run."""

import subprocess
import sys

import pytest

from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

HANGING = """
import time, pytest

@pytest.fixture
def hangs():
    yield
    time.sleep(3600)

def test_fails(hangs):
    assert False

def test_runs_afterwards():
    assert True
"""


def test_teardown_of_a_failed_test_times_out(tmp_path):
    (tmp_path / "test_hanging.py").write_text(HANGING)
    command = [sys.executable, "-m", "pytest", "-p", "tests.support.teardown_timeout", "--timeout=2", str(tmp_path)]
    run = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert "1 failed, 1 passed, 1 error" in run.stdout
    assert "Timeout" in run.stdout
