"""A user's module may have the name of one of our packages, or of a module that our processes import."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.paths import ROOT

BIN = Path(sys.executable).parent
PLUGIN = ["-q", "-p", "no:cacheprovider", "-p", "clickhouse_sim.testing.pytest_plugin"]
TESTS = """
import sys
def test_own():
    assert "{other}" not in sys.modules
    import {name}
    assert {name}.OWN
def test_fixture(chsim_cluster): ...
"""
BROKEN = "raise SystemExit(f'imported {__file__}')"


def run(folder, *command, **variables):
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "PYTEST"))}
    environment |= {"CHSIM_DIR": str(folder / "cluster"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **variables}
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)


def write(folder, text, *names):
    for path in (folder / name for name in names):
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "command", "variables"),
    [
        ("coordinator.py", [sys.executable, "-m", "pytest"], {}),
        ("replica.py", [BIN / "pytest"], {}),
        ("replica/__init__.py", [BIN / "pytest", "--import-mode=importlib"], {"PYTHONPATH": "."}),
        ("coordinator/__init__.py", [BIN / "pytest", "-k", "fixture"], {}),  # the user's module is never imported
    ],
)
def test_other_tests_pass_and_the_fixture_names_the_file(tmp_path, file, command, variables):
    name = file.partition("/")[0].removesuffix(".py")
    write(tmp_path, "OWN = True", file, "conftest.py")
    write(
        tmp_path, TESTS.format(name=name, other="replica" if name == "coordinator" else "coordinator"), "test_it.py"
    )
    done = run(tmp_path, *command, *PLUGIN, **variables)
    assert done.stdout.splitlines()[-1].startswith(("1 passed, 1 error", "1 deselected, 1 error")), done.stdout
    assert f"needs its own package `{name}`, but {tmp_path / file} has that name" in done.stdout


@pytest.mark.parametrize("module", ["clickhouse_sim.testing", "clickhouse_sim.throwaway.cluster"])
def test_importing_the_cluster_names_the_file(tmp_path, module):
    write(tmp_path, BROKEN, "replica.py")
    done = run(tmp_path, sys.executable, "-c", f"from {module} import ThrowawayCluster")
    assert f"`replica`, but {tmp_path / 'replica.py'} has that name" in done.stderr.splitlines()[-1]


def test_a_data_folder_and_a_link_to_our_package_are_no_clash(tmp_path):
    (tmp_path / "replica").mkdir()
    (tmp_path / "coordinator").symlink_to(ROOT / "coordinator")
    assert (
        run(tmp_path, sys.executable, "-c", "import clickhouse_sim.terminal.interrupts", PYTHONPATH=str(ROOT)).stderr
        == ""
    )


@pytest.mark.slow
def test_commands_and_their_processes_ignore_the_working_directory(tmp_path):
    write(tmp_path, BROKEN, "coordinator.py", "replica/__init__.py", "json.py", "socket.py", "click.py", "chdb.py")
    commands = [
        "up --replicas 1 --partitionable",
        "sql SELECT+1",
        "simulate --plan dedupe --seeds 1..2 --jobs 2",
    ]
    try:
        for command in commands:
            done = run(tmp_path, sys.executable, "-m", "clickhouse_sim", *command.split(), PYTHONPATH=".")
            assert done.returncode == 0, done.stderr
    finally:
        done = run(tmp_path, BIN / "chsim", "down", PYTHONPATH=".")
    assert done.stderr.startswith("Stopped r1")


def test_the_engine_of_a_program_ignores_the_path_of_that_program(tmp_path):
    write(tmp_path, BROKEN, "own/json.py", "own/chdb.py", "own/replica.py")
    program = (
        "import sys; from replica.definition.sql_engine.engine import connect; sys.path.insert(0, 'own')\n"
        "with connect() as engine: print(engine.query('SELECT 7').text)"
    )
    done = run(tmp_path, sys.executable, "-c", program)
    assert done.stdout.strip() == "7", done.stderr
