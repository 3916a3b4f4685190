"""The GitHub Actions workflow of the CI guide is valid."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

WORKFLOW = ROOT / "examples" / "github-actions.yml"


def test_the_guide_shows_the_example_file():
    assert f"```yaml\n{WORKFLOW.read_text()}```" in (ROOT / "docs" / "guides" / "ci.md").read_text()


def test_the_workflow_passes_actionlint():
    actionlint = shutil.which("actionlint", path=f"{sys.prefix}/actionlint/bin:{os.environ['PATH']}")
    if actionlint is None:
        pytest.skip("actionlint is not installed: put it on PATH, or run scripts/peers actionlint")
    done = subprocess.run([actionlint, WORKFLOW], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
