"""The GitHub Actions workflows of the guides are valid."""

import os
import shutil
import subprocess
import sys

import pytest
import yaml

from tests.support.paths import ROOT

pytestmark = pytest.mark.parametrize(
    "workflow", sorted(ROOT.glob("examples/github-*.yml")), ids=lambda path: path.stem
)


def test_the_guide_links_each_workflow_and_shows_the_commands_of_the_first(workflow):
    guide = "".join((ROOT / f"docs/guides/{name}.md").read_text() for name in ("verify", "migrations"))
    assert f"(../../examples/{workflow.name})" in guide
    if workflow.stem == "github-actions":
        steps = yaml.safe_load(workflow.read_text())["jobs"]["verify"]["steps"]
        commands = "\n".join(step["run"].strip() for step in steps if "run" in step)
        assert f"```sh\n{commands}\n```" in guide


def test_the_workflow_passes_actionlint(workflow):
    actionlint = shutil.which("actionlint", path=f"{sys.prefix}/actionlint/bin:{os.environ['PATH']}")
    if actionlint is None:
        pytest.skip("actionlint is not installed: put it on PATH, or run scripts/peers actionlint")
    done = subprocess.run([actionlint, workflow], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
