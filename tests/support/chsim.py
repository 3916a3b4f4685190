"""Run `chsim` on a cluster folder."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from click.testing import CliRunner

from clickhouse_sim.cli.main import main
from tests.support.paths import ROOT

_COMMAND = (sys.executable, "-m", "clickhouse_sim")


class Chsim:
    def __init__(self, folder: Path, **environment: str) -> None:
        self._environment = {**os.environ, "CHSIM_DIR": str(folder), "PYTHONPATH": str(ROOT), **environment}

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a command as a process; queries and inserts, which tests repeat many times, run in this one.

        Only one thread may run queries, because they replace this process's stdout and environment.
        """
        if arguments[0] in ("sql", "insert", "status", "queue", "parts"):
            result = CliRunner().invoke(main, arguments, env=self._environment, catch_exceptions=False)
            return subprocess.CompletedProcess(arguments, result.exit_code, result.stdout, result.stderr)
        return subprocess.run(
            [*_COMMAND, *arguments], env=self._environment, capture_output=True, text=True, check=False, timeout=300
        )

    def begin(self, *arguments: str, **options: Any) -> subprocess.Popen[bytes]:
        """Run it beside the test, which is to end it."""
        options = {"stderr": subprocess.DEVNULL, **options}
        return subprocess.Popen([*_COMMAND, *arguments], env=self._environment, **options)

    def records(self, *arguments: str) -> list[dict[str, Any]]:
        done = self.run(*arguments)
        assert done.returncode == 0, done.stderr
        return [json.loads(line) for line in done.stdout.splitlines()]

    def sql(self, text: str) -> list[dict[str, Any]]:
        return self.records("sql", text)
