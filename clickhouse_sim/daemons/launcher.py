"""Import a replica's modules once, and fork the replicas of `chsim up`. See `cluster/forking.py` for the other side.

For each replica, standard input has a line of JSON with its command line and its log. The launcher forks and prints
the pid. The replica waits until the next line of input confirms that its pid is recorded. At the end of its input,
the launcher exits.
"""

from __future__ import annotations

import gc
import json
import os
import runpy
import shlex
import sys
from importlib import import_module

from setproctitle import setproctitle

from clickhouse_sim.cluster.processes import owner_only
from clickhouse_sim.terminal.without_pandas import hide_pandas


def main() -> None:
    gc.disable()
    hide_pandas()
    for module in ("daemons.replica", "cli.main", "cli.commands.serve"):
        import_module(f"clickhouse_sim.{module}")
    gc.freeze()  # a collection would copy the shared pages
    gc.enable()
    while line := sys.stdin.readline():
        command, log = json.loads(line)
        gate, gate_opener = os.pipe()
        if (pid := os.fork()) == 0:
            os.close(gate_opener)
            _run_replica(command, log, gate)
            return
        os.close(gate)
        print(pid, flush=True)
        if sys.stdin.readline():
            os.write(gate_opener, b"\n")
        os.close(gate_opener)
    os._exit(0)  # `chsim up` waits for this process, which has nothing to clean up


def _run_replica(command: list[str], log: str, gate: int) -> None:
    """Continue as if `processes.spawn` had started `command`, which is `python -m clickhouse_sim …`."""
    os.setsid()
    with open(os.devnull, "rb") as nothing, open(log, "ab", opener=owner_only) as output:
        for file, standard in ((nothing, 0), (output, 1), (output, 2)):
            os.dup2(file.fileno(), standard)
    is_recorded = os.read(gate, 1)
    os.close(gate)
    if is_recorded:
        setproctitle(shlex.join(command))
        sys.argv = command[2:]
        runpy.run_module(command[2], run_name="__main__")


if __name__ == "__main__":
    main()
