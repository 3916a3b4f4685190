"""Run the console examples of the README, the tutorial and the guides, and check the output that they show."""

from __future__ import annotations

import os
import pty
import re
import shlex
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.support.paths import ROOT

_BLOCK = re.compile(r"^```console\n(.*?)^```$", re.DOTALL | re.MULTILINE)
_STYLE = re.compile(r"\x1b\[[0-9;?]*[a-zA-Z]")


def tour(page: str) -> list[tuple[str, list[str]]]:
    """Each command with the lines that the page shows below it."""
    steps: list[tuple[str, list[str]]] = []
    for block in _BLOCK.findall((ROOT / page).read_text()):
        for line in block.splitlines():
            if line.startswith("$ "):
                steps.append((line[2:], []))
            else:
                steps[-1][1].append(line)
    return steps


@pytest.mark.slow
@pytest.mark.parametrize("page", ["README.md", "docs/tutorial.md", "docs/guides/inspector.md"])
def test_console_examples_match_the_output(page: str, tmp_path: Path) -> None:
    assert tour(page)
    (tmp_path / "examples").symlink_to(ROOT / "examples")
    terminal = Terminal(tmp_path)
    try:
        for command, shown in tour(page):
            if command.startswith("chsim verify"):
                continue  # in the slow test below
            if command == "chsim down" and page == "docs/tutorial.md":
                run_python_example(terminal)
            missing = terminal.run_until_shown(command, shown)
            assert missing == [], f"$ {command}\nsaid\n{terminal.last}\nand not {missing}"
    finally:
        terminal.run("chsim down")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("example", "options", "status"),
    [
        ("fresh_timestamp.py", "", 1),
        ("staging.py", "", 1),
        ("migrations/folder", "", 1),
        ("modify_query.sql", "", 0),
        ("fresh_timestamp_fixed.py", "--faults lost-response", 0),
        pytest.param("fresh_timestamp_fixed.py", "", 0, marks=pytest.mark.exhaustive),
    ],
)
def test_verify_examples_match_the_output(example: str, options: str, status: int) -> None:
    pages = ("README.md", "docs/tutorial.md", "docs/guides/verify.md", "docs/guides/migrations.md")
    steps = [step for page in pages for step in tour(page) if step[0].endswith(example)]
    [command] = {command for command, _ in steps}
    done = subprocess.run(
        [sys.executable, "-m", "clickhouse_sim", *shlex.split(command.replace(" -- ", f" {options} -- "))[1:]],
        cwd=ROOT,
        env={**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
    )
    assert done.returncode == status, done.stderr
    # Counts can vary: on a busy machine, the loader's own timeout adds retries.
    printed = re.sub(r"\d+", "N", done.stdout).splitlines()
    shown = [re.sub(r"\d+", "N", line) for _, lines in steps for line in lines]
    if options:  # the last line also counts the cells that they leave out
        shown = [f"{line}…" for line in shown]
    assert [line for line in shown if not any(_fits(line, each) for each in printed)] == [], done.stdout


@pytest.mark.slow
def test_the_picture_is_that_of_a_real_run(tmp_path: Path) -> None:
    subprocess.run([sys.executable, ROOT / "scripts/draw_replication.py", tmp_path / "new.svg"], check=True)
    assert (tmp_path / "new.svg").read_text() == (ROOT / "docs/replication.svg").read_text()


def test_the_tutorial_quotes_the_example_loaders() -> None:
    _, *quoted = re.findall(r"```python\n(.*?)```", (ROOT / "docs/tutorial.md").read_text(), re.DOTALL)
    for code, name in zip(quoted, ("fresh_timestamp.py", "fresh_timestamp_fixed.py"), strict=True):
        assert code in (ROOT / "examples" / name).read_text()


def run_python_example(terminal: Terminal) -> None:
    """Run the tutorial's client on the ports that this cluster got. Its last comment is the expected output."""
    program = (ROOT / "docs/tutorial.md").read_text().split("```python\n")[1].split("```")[0]
    ports = re.findall(r"http://127\.0\.0\.1:(\d+)", terminal.outputs["chsim up --replicas 3"])
    program = program.replace("8123, 8124, 8125", ", ".join(dict.fromkeys(ports)))
    assert terminal.run(shlex.join([sys.executable, "-c", program])) == [program.rpartition("# ")[2].strip()]


class Terminal:
    """Runs commands with a terminal as stdout, in one folder."""

    def __init__(self, folder: Path) -> None:
        bin_folder = folder / "bin"
        bin_folder.mkdir()
        chsim = bin_folder / "chsim"
        chsim.write_text(f'#!/bin/sh\nexec {sys.executable} -m clickhouse_sim "$@"\n')
        chsim.chmod(0o755)
        self._folder = folder
        self._environment = {
            **{name: value for name, value in os.environ.items() if name != "CHSIM_DIR"},
            "PATH": f"{bin_folder}:{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT),
            "COLUMNS": "100",
            "TERM": "xterm",
        }
        self.last = ""
        self.outputs: dict[str, str] = {}

    def run_until_shown(self, command: str, shown: list[str]) -> list[str]:
        """Run a command; return the shown lines that it did not print. A read is repeated while replicas catch up."""
        deadline = time.monotonic() + 30
        while True:
            said = self.run(command)
            missing = [line for line in shown if not any(_fits(line, each) for each in said)]
            if not missing or not re.search("SELECT|chsim (queue|log|check)", command) or time.monotonic() > deadline:
                return missing
            time.sleep(0.5)

    def run(self, command: str) -> list[str]:
        """Run a command; the lines that it said, on stdout and stderr."""
        controller, terminal = pty.openpty()
        with subprocess.Popen(
            ["bash", "-c", command],
            cwd=self._folder,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=terminal,
            stderr=subprocess.PIPE,
        ) as process:
            os.close(terminal)
            said = _read_all(controller)
            assert process.stderr is not None
            said += process.stderr.read()
        self.last = self.outputs[command] = _STYLE.sub("", said.decode()).replace("\r\n", "\n")
        assert process.returncode == 0, f"$ {command}\n{self.last}"
        return self.last.splitlines()


def _read_all(controller: int) -> bytes:
    chunks = []
    while True:
        try:
            chunk = os.read(controller, 65536)
        except OSError:  # the other end of a terminal is closed
            chunk = b""
        if not chunk:
            os.close(controller)
            return b"".join(chunks)
        chunks.append(chunk)


def _fits(shown: str, said: str) -> bool:
    """Whether a line is the one shown, in which `…` stands for anything."""
    pattern = ".*".join(re.escape(piece) for piece in shown.rstrip().split("…"))
    return re.fullmatch(pattern, said.rstrip()) is not None
