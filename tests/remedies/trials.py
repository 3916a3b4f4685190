"""Try steps on a copy of the running simulation, and measure what they do to the rows."""

from __future__ import annotations

import asyncio
import os
import pickle
import re
import signal
import traceback
from collections.abc import Sequence

from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step
from tests.remedies.console import Console
from tests.remedies.deployment import Deployment, server_of
from tests.remedies.inventory import Harm, Inventory
from tests.remedies.judge import cancels_valid_mutation
from tests.remedies.plans import removed_by

_SETTLING_SECONDS = 30
_REAL_SECONDS = 120
_GIVES_UP = "gives up"
_LOSS = rf"\blos(e|es)\b|deletes|{_GIVES_UP}"
_RETURN = r"come back|comes back|revives|brings their rows back"
# How a risk must announce each harm.
_WORDS = {
    "hidden": rf"\blos(e|es|t)\b|detach|stay only in|{_GIVES_UP}",
    "destroyed": _LOSS,
    "discarded": _LOSS,
    "duplicated": r"duplicate|stored again",
    "reattached": _RETURN,
    "revived": _RETURN,
    "cancelled": r"cancels",
}


def untold(harms: Sequence[Harm], risk: str, replica: str) -> list[Harm]:
    """Return the harms that the risk omits.

    A loss is understood to be one of this replica. To destroy the rows of another, the risk must give them up.
    """

    def is_told(harm: Harm) -> bool:
        if harm.what == "destroyed" and harm.server != server_of(replica):
            return _GIVES_UP in risk
        return bool(re.search(_WORDS[harm.what], risk))

    return [harm for harm in harms if not is_told(harm)]


async def harms_of(cluster: Deployment, console: Console, steps: Sequence[Step]) -> list[Harm]:
    """Execute the steps in a forked process, so that this simulation stays as it is."""
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    reading, writing = os.pipe()
    if child := os.fork():
        os.close(writing)
        return _answer_of(child, reading)
    try:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.alarm(_REAL_SECONDS)
        asyncio._set_running_loop(loop)  # asyncio forgets it in a new process
        if asyncio.current_task() is None:  # Python 3.14 also forgets the task
            asyncio._enter_task(loop, task)
        loop.abort = lambda error: (traceback.print_exception(error), os._exit(1))  # never return to the caller
        os.write(writing, pickle.dumps(await _measure(cluster, console, steps)))
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(0)


def _answer_of(child: int, pipe: int) -> list[Harm]:
    """Block the simulation until the child has ended."""
    with open(pipe, "rb") as file:
        answer = file.read()
    os.waitpid(child, 0)
    if not answer:
        raise RuntimeError("a trial failed or took too long")
    return pickle.loads(answer)


async def _measure(cluster: Deployment, console: Console, steps: Sequence[Step]) -> list[Harm]:
    before, harms, done = Inventory(cluster), [], []
    for step in steps:
        if step.action is Action.SQL and server_of(step.replica) not in cluster.world.running:
            break
        if await cancels_valid_mutation(cluster, server_of(step.replica), step.value):
            harms.append(Harm("cancelled", step.replica))
        if not await console.execute(step):
            break
        done.append(step)
    await asyncio.sleep(_SETTLING_SECONDS)
    return harms + Inventory(cluster).harms_since(before, removed_by(cluster, done))
