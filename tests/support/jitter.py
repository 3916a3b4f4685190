"""`--jitter`: random delays in the test process, which expose tests that depend on the usual order of events.

Thread jobs, the event loop and the messages of in-process clusters are delayed. All delays are far below the
timeouts that tests use. Simulations run on virtual time and are not affected.
"""

from __future__ import annotations

import random
import selectors
import time

import pytest

from replica.runtime.thread_pool import ThreadPool
from tests.support.cluster import Delivery


def pytest_addoption(parser):
    parser.addoption("--jitter", action="store_true", help="add random delays to expose races in tests")


@pytest.fixture(scope="session", autouse=True)
def _jitter(request):
    with pytest.MonkeyPatch.context() as patch:
        if request.config.getoption("--jitter"):
            _install(patch, random.Random())
        yield


def _install(patch, rng):
    run, select, delay = ThreadPool.run, selectors.DefaultSelector.select, Delivery.delay

    def seconds(probability, longest):
        return longest * rng.random() ** 3 if rng.random() < probability else 0.0

    def late_job(pool, job):
        def late():
            time.sleep(seconds(0.2, 0.05))
            return job()

        return run(pool, late)

    def late_select(selector, timeout=None):
        time.sleep(seconds(0.003, 0.1))
        return select(selector, timeout)

    def late_message(delivery, message):
        usual = delay(delivery, message)
        return None if usual is None else usual + seconds(0.05, 0.02)

    patch.setattr(ThreadPool, "run", late_job)
    patch.setattr(selectors.DefaultSelector, "select", late_select)
    patch.setattr(Delivery, "delay", late_message)
