"""Run Python on the working tree, or on a copy of it."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from benchmarks.our_services import ROOT
from benchmarks.processes import NotMeasured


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
            raise NotMeasured(f"a command failed in {self.root}: {(done.stderr or done.stdout)[-500:]}")
        return done.stdout

    def compile(self) -> None:
        self.python("-m", "compileall", "-q", "clickhouse_sim", "replica", "coordinator")


WORKING_TREE = Tree(ROOT)
