"""Find the run to which a watched process belongs."""

from __future__ import annotations

import os
from collections.abc import Container
from contextlib import suppress

import psutil

from clickhouse_sim.verify.program.confinement.seccomp import Call
from clickhouse_sim.verify.program.processes.processes import STATE_VARIABLE
from clickhouse_sim.verify.program.processes.watchdog import state_beside


def run_of(call: Call, runs: Container[str]) -> str:
    """Return the caller's state folder, or an empty string. Raises OSError.

    Its variables are gone after `env -i` or a change of its title. Its output may then show the run, or an
    ancestor that belongs to one of the `runs`.
    """
    run = _shown_by(call.thread)
    if not run:
        with suppress(OSError, psutil.Error):
            ancestors = [each.pid for each in psutil.Process(call.thread).parents()]
            run = next((shown for shown in map(_shown_by, ancestors) if shown in runs), "")
    call.check()
    return run


def _shown_by(pid: int) -> str:
    with open(f"/proc/{pid}/environ", "rb") as file:
        for line in os.fsdecode(file.read()).split("\0"):
            if line.startswith(f"{STATE_VARIABLE}="):
                return line.partition("=")[2]
    for number in (1, 2):
        with suppress(OSError):
            if state := state_beside(os.readlink(f"/proc/{pid}/fd/{number}")):
                return state
    return ""
