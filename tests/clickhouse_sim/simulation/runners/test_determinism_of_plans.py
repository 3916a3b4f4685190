"""A run depends only on its tape: not on string hashes, earlier runs, the real clock or system randomness."""

from __future__ import annotations

import datetime
import gc
import json
import logging
import os
import posix
import random
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from types import FrameType

import pytest

from clickhouse_sim.simulation.model.plans import PLAIN, PLANS
from clickhouse_sim.simulation.runners.runner import simulate
from tests.support.paths import ROOT

PROGRAM = Path(__file__).with_name("histories_of_plans.py")
EVERY_PLAN = (*PLANS, "plain", "dedupe", "partition-log")

REAL_TIME = {
    time.time,
    time.time_ns,
    time.monotonic,
    time.monotonic_ns,
    time.perf_counter,
    time.perf_counter_ns,
    time.process_time,
    time.sleep,
    posix.urandom,
}
OF_DATES = {"now", "utcnow", "today"}


def begun(hash_seed: str, junk: str, order: str, plans: tuple[str, ...]) -> subprocess.Popen[str]:
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT)}
    command = [sys.executable, str(PROGRAM), junk, order, *plans]
    return subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize(
    "plans",
    [("plain", "dedupe", "partition-log"), pytest.param(EVERY_PLAN, marks=pytest.mark.exhaustive)],
    ids=["short plans", "each plan"],
)
def test_a_seed_gives_the_same_run_in_two_processes(plans: tuple[str, ...]) -> None:
    processes = [begun("1", "10", "forwards", plans), begun("4711", "123457", "backwards", plans)]
    outputs = [process.communicate() for process in processes]
    assert [process.returncode for process in processes] == [0, 0], [error for _, error in outputs]
    one, other = (json.loads(output) for output, _ in outputs)
    assert one == other
    assert len(one) == len(plans)
    assert len(set(one.values())) == len(one)


@contextmanager
def calls_to_the_machine(found: list[str]) -> Iterator[None]:
    """Notes who asks for the machine's time or randomness, by whatever name it has imported that."""

    def look(frame: FrameType, event: str, called: Callable[..., object]) -> None:
        if event != "c_call":
            return
        owner = getattr(called, "__self__", None)
        of_dates = called.__name__ in OF_DATES and isinstance(owner, type) and issubclass(owner, datetime.date)
        if called in REAL_TIME or of_dates or isinstance(owner, random.Random):
            found.append(f"{called.__name__} in {frame.f_globals['__name__']}:{frame.f_lineno}")

    logging.disable()  # a record of the log bears the real time
    timers, gc.callbacks[:] = gc.callbacks[:], []  # hypothesis times the collections of a process that it has run in
    sys.setprofile(look)
    try:
        yield
    finally:
        sys.setprofile(None)
        gc.callbacks[:] = timers
        logging.disable(logging.NOTSET)


@pytest.mark.sample(1)
@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", PLANS)
def test_a_history_does_not_ask_the_machine(name: str) -> None:
    plan = replace(PLANS[name], blocks_per_client=5, faults=5, partition_commands=PLANS[name].partition_commands // 3)
    simulate(1, plan)  # what is imported late is imported now
    found: list[str] = []
    with calls_to_the_machine(found):
        simulate(1, plan)
    assert found == []


def test_a_history_of_a_plain_table_does_not_ask_the_machine() -> None:
    plan = replace(PLAIN, blocks_per_client=5, faults=5, statements=8)
    simulate(1, plan)  # what is imported late is imported now
    found: list[str] = []
    with calls_to_the_machine(found):
        simulate(1, plan)
    assert found == []


@pytest.mark.parametrize(
    "ask",
    [
        time.time,
        time.monotonic,
        random.random,
        lambda: random.choice("ab"),
        lambda: os.urandom(1),
        datetime.datetime.now,
        datetime.date.today,
        lambda: __import__("uuid").uuid4(),
    ],
)
def test_that_would_be_noticed(ask: Callable[[], object]) -> None:
    found: list[str] = []
    with calls_to_the_machine(found):
        ask()
    assert found
