"""Runs many seeds, optionally in several processes."""

from __future__ import annotations

import logging
import os
import signal
import threading
from collections import deque
from collections.abc import Iterable, Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import contextmanager
from functools import partial
from multiprocessing import get_context, parent_process
from typing import NamedTuple

from clickhouse_sim._imports import child_environment
from clickhouse_sim.simulation.reports.verdict import Verdict, judge
from clickhouse_sim.simulation.runners.registry import ALL_PLANS
from clickhouse_sim.terminal.interrupts import signals_held
from clickhouse_sim.terminal.without_pandas import hide_pandas

_SEEDS_AHEAD = 8


class Judged(NamedTuple):
    """One seed and how its history ended."""

    seed: int
    verdict: Verdict


def judge_seeds(seeds: Iterable[int], plan_name: str, jobs: int) -> Iterator[Judged]:
    """Play every seed, on `jobs` processes; the verdicts in order of the seeds."""
    play = partial(_judged, plan_name)
    if jobs == 1:
        silence()
        yield from map(play, seeds)
        return
    with (
        _worker_environment(),
        ProcessPoolExecutor(jobs, mp_context=get_context("spawn"), initializer=_prepare_worker) as pool,
    ):
        begun: deque[Future[Judged]] = deque()
        try:
            for seed in seeds:
                with signals_held(signal.SIGINT):  # Ctrl-C is not for the workers, which are started here
                    begun.append(pool.submit(play, seed))
                if len(begun) > _SEEDS_AHEAD * jobs:
                    yield begun.popleft().result()
            yield from (each.result() for each in begun)
        finally:
            pool.shutdown(cancel_futures=True)


@contextmanager
def _worker_environment() -> Iterator[None]:
    """multiprocessing takes no environment, and would import from the working directory."""
    added = child_environment()
    before = {name: os.environ[name] for name in added if name in os.environ}
    os.environ.update(added)
    try:
        yield
    finally:
        for name in added:
            os.environ.pop(name, None)
        os.environ.update(before)


def _prepare_worker() -> None:
    threading.Thread(target=_end_with_parent, daemon=True).start()
    hide_pandas()
    silence()


def _end_with_parent() -> None:
    parent = parent_process()
    assert parent is not None
    parent.join()
    os._exit(1)


def silence() -> None:
    """The simulated servers' own log would drown everything else."""
    logging.disable(logging.CRITICAL)


def _judged(plan_name: str, seed: int) -> Judged:
    return Judged(seed, judge(seed, ALL_PLANS[plan_name]))
