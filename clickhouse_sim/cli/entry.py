"""The entry point of `chsim`.

Importing click takes longer than starting Python, so `chsim --help` prints a pregenerated file.
`scripts/cli-reference` writes it, and a test checks that it is current.
"""

from __future__ import annotations

import os
import sys

from clickhouse_sim._imports import own_path

HELP_PAGE = os.path.join(os.path.dirname(__file__), "help.txt")
_INTERRUPTED = 130  # as in `output.failures`, which imports click
_LISTING_COMMANDS = ("queue", "log", "znodes", "status", "parts")  # they only turn Arrow tables into lists


def main() -> None:
    """Run the command that the arguments name."""
    try:
        _run()
    except KeyboardInterrupt:
        sys.exit(_INTERRUPTED)


def _run() -> None:
    if sys.argv[1:] in (["--help"], ["-h"]):
        with open(HELP_PAGE, encoding="utf-8") as page:
            sys.stdout.write(page.read())
        return
    sys.path[:] = own_path()
    from clickhouse_sim.terminal.interrupts import interrupted_quietly

    with interrupted_quietly():
        _run_command()


def _run_command() -> None:
    from clickhouse_sim.cli.main import main as commands
    from clickhouse_sim.terminal.garbage import collect_less_often
    from clickhouse_sim.terminal.without_numpy import hide_numpy_from_pyarrow
    from clickhouse_sim.terminal.without_pandas import hide_pandas

    collect_less_often()
    hide_pandas()
    command = sys.argv[1] if sys.argv[1:] else ""
    if command in _LISTING_COMMANDS:
        hide_numpy_from_pyarrow()
    if command != "verify":  # its program would inherit the variable
        os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # NumPy starts a spinning thread for each core
    commands(prog_name="chsim")
