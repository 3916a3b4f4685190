"""Run Python on this working tree or on a release, which is the baseline of some benchmarks."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import dataclass
from importlib.util import find_spec
from pathlib import Path

from benchmarks.our_services import ROOT
from benchmarks.processes import NotInstalled, NotMeasured

FIRST_RELEASE = "9ab3d30"
RELEASE_0_4 = "c567d96"
RELEASE_0_6 = "3412c19"


@dataclass(frozen=True, slots=True)
class Tree:
    """A source tree."""

    root: Path

    def environment(self) -> dict[str, str]:
        return {**os.environ, "PYTHONPATH": str(self.root), "PYTHONDONTWRITEBYTECODE": ""}

    def python(self, *arguments: str) -> str:
        """Return the standard output. Raises NotMeasured."""
        done = subprocess.run(
            [sys.executable, *arguments],
            cwd=self.root,
            env=self.environment(),
            capture_output=True,
            text=True,
            input="",
        )
        if done.returncode:
            raise NotMeasured(f"a command failed in {self.root}: {done.stderr[-500:]}")
        return done.stdout

    def compile(self) -> None:
        self.python("-m", "compileall", "-q", "clickhouse_sim", "replica", "coordinator")


WORKING_TREE = Tree(ROOT)


def first_release(folder: Path) -> Tree:
    """As `release`, after checking for its dependencies."""
    if find_spec("duckdb") is None:
        raise NotInstalled(f"commit {FIRST_RELEASE} needs DuckDB: .venv/bin/pip install -e '.[bench]'")
    return release(FIRST_RELEASE, folder)


def release(commit: str, folder: Path) -> Tree:
    """Extract a commit from the Git history into an existing folder. Raises NotInstalled."""
    try:
        archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=True)
        subprocess.run(["tar", "-xf", "-"], cwd=folder, input=archive.stdout, check=True)
    except (OSError, subprocess.CalledProcessError):
        raise NotInstalled(f"cannot extract commit {commit}: run this in a full Git clone") from None
    return Tree(folder)
