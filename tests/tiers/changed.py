"""Print the test files and folders for what changed since a revision: `scripts/test --changed REV`."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterable
from pathlib import Path, PurePosixPath

import click

from tests.support.paths import ROOT

# verify runs the model and reads its statements, so a change in either can change a verdict.
_VERIFY = ["clickhouse_sim/verify", "verdicts"]

# The tests of a path, besides the folder of the same name under tests/.
ALSO_TESTED_BY = {
    "benchmarks": ["project", "conformance/clickhouse_26"],
    "clickhouse_sim/access": ["e2e"],
    "clickhouse_sim/cli": ["e2e", "project"],
    "clickhouse_sim/client": ["e2e", "clickhouse_sim/cli"],
    "clickhouse_sim/cluster": ["e2e"],
    "clickhouse_sim/daemons": ["e2e", "clickhouse_sim/cluster"],
    "clickhouse_sim/endpoints": ["e2e"],
    "clickhouse_sim/faults": ["e2e/test_faults.py", "clickhouse_sim/verify"],
    "clickhouse_sim/formats": ["conformance/chdb", "e2e/http"],
    "clickhouse_sim/inspector": ["e2e/test_inspector.py", "e2e/test_inspected_database.py", "e2e/pages", "remedies"],
    "clickhouse_sim/play": ["e2e/pages"],
    "clickhouse_sim/rehearsal": ["remedies"],
    "clickhouse_sim/simulation": [
        "mutants",
        "remedies",
        "e2e/pages",
        "clickhouse_sim/play",
        "clickhouse_sim/rehearsal",
    ],
    "clickhouse_sim/sql": ["conformance/chdb", "conformance/clickhouse_26", "e2e", *_VERIFY],
    "clickhouse_sim/testing": ["clickhouse_sim/throwaway", "clickhouse_sim/verify"],
    "clickhouse_sim/throwaway": ["clickhouse_sim/verify"],
    "clickhouse_sim/timeline": ["e2e/pages", "clickhouse_sim/simulation", "clickhouse_sim/cli"],
    "clickhouse_sim/verify": ["verdicts"],
    "clickhouse_sim/web": ["e2e/pages", "clickhouse_sim/inspector", "clickhouse_sim/play"],
    "compose": ["clickhouse_sim/cluster", "e2e"],
    "coordinator": ["conformance/zookeeper", "clickhouse_sim/simulation", "e2e"],
    "examples": ["clickhouse_sim/verify", "project", "clickhouse_sim/cli/test_metrics.py"],
    "pyproject.toml": ["."],
    "replica": ["conformance", "clickhouse_sim/simulation", "e2e", "mutants", *_VERIFY],
    "scenarios": ["clickhouse_sim/simulation"],
}


@click.command()
@click.argument("revision")
def main(revision: str) -> None:
    """Uncommitted changes and new files count too."""
    click.echo("\n".join(select_tests(changed_paths(ROOT, revision), ROOT)))


def changed_paths(root: Path, revision: str) -> list[str]:
    paths = []
    for command in (
        ["diff", "-z", "--name-only", "--no-renames", "--end-of-options", revision, "--"],
        ["ls-files", "-z", "--others", "--exclude-standard"],
    ):
        git = subprocess.run(["git", *command], cwd=root, capture_output=True, text=True)
        if git.returncode:
            raise click.UsageError(f"{git.stderr.strip()}. Name a commit of this checkout, such as origin/main.")
        paths += git.stdout.split("\0")[:-1]
    return paths


def select_tests(paths: Iterable[str], root: Path) -> list[str]:
    """Return existing test files and folders, none of which contains another."""
    found: set[PurePosixPath] = set()
    for path in map(PurePosixPath, paths):
        found |= _affected_tests(path, root) if path.is_relative_to("tests") else _tests_of_source(path, root)
    return sorted(str(path) for path in found if (root / path).exists() and found.isdisjoint(path.parents))


def _tests_of_source(path: PurePosixPath, root: Path) -> set[PurePosixPath]:
    depth = 2 if path.is_relative_to("clickhouse_sim") and len(path.parts) > 2 else 1
    package = "/".join(path.parts[:depth])
    names = ALSO_TESTED_BY.get(package, [])
    if (root / "tests" / package).is_dir():
        names = [package, *names]
    return {PurePosixPath("tests", name) for name in names or ["project"]}  # which checks docs and scripts


def _affected_tests(changed: PurePosixPath, root: Path) -> set[PurePosixPath]:
    """Follow a helper or a data file to the tests that use it, also through other helpers."""
    found, seen, waiting = set(), {changed}, [changed]
    while waiting:
        path = waiting.pop()
        if path.match("test_*.py"):
            found.add(path)
        elif path.name == "conftest.py":
            found.add(path.parent)
        elif path.suffix != ".py" and not path.is_relative_to("tests/data"):
            found.add(next(folder for folder in path.parents if _has_tests(root / folder)))
        users = _users(path, root) - seen
        seen |= users
        waiting += users
    return found


def _has_tests(folder: Path) -> bool:
    return any(folder.rglob("test_*.py"))


def _users(path: PurePosixPath, root: Path) -> set[PurePosixPath]:
    """Return the modules under tests/ that name a module, or the file or folder of some data."""
    if path.is_relative_to("tests/data"):
        pattern = rf"[\"/]{re.escape(path.parts[2])}[\"/]"
    elif path.suffix == ".py":
        package = r"\.".join(path.parent.parts)
        pattern = rf"{package}(\.| import [\w ,]*| import \([^)]*)\b{re.escape(path.stem)}\b"
    else:
        return set()
    modules = (module for module in (root / "tests").rglob("*.py") if re.search(pattern, module.read_text("utf-8")))
    return {PurePosixPath(module.relative_to(root)) for module in modules}


if __name__ == "__main__":
    main(prog_name="scripts/test --changed")
