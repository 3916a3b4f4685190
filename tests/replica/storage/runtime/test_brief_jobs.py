"""Brief jobs run on the event loop, unless they would wait."""

import asyncio
import os
import threading
from contextlib import closing

import pytest

from coordinator.primitives.brief import BRIEF_BYTES, Brief
from replica.definition.sql_engine.engine import connect
from replica.storage.parts import disk
from replica.storage.runtime.workers import ThreadWorkers

pytestmark = pytest.mark.real_time


@pytest.fixture
def workers():
    with closing(ThreadWorkers(1)) as workers:
        yield workers


async def test_only_a_brief_job_stays_on_the_loop(workers):
    assert await workers.run("", Brief(threading.get_ident)) == threading.get_ident()
    assert await workers.run("", threading.get_ident) != threading.get_ident()


async def test_a_job_that_needs_the_engine_moves_to_a_thread(workers):
    def job():
        with connect():
            return threading.get_ident()

    assert await workers.run("", Brief(job)) != threading.get_ident()
    assert job() == threading.get_ident()


async def test_other_tasks_run_between_brief_jobs(workers):
    order = []
    asyncio.get_running_loop().call_soon(order.append, "other")
    await workers.run("", Brief(order.append, "brief"))
    assert order == ["other", "brief"]


@pytest.mark.parametrize(
    ("size", "fsync", "on_loop"),
    [(1, False, [True, True, True]), (1, True, [False, False, True]), (BRIEF_BYTES + 1, False, [False, True, False])],
)
async def test_large_files_and_syncs_stay_off_the_loop(tmp_path, monkeypatch, size, fsync, on_loop):
    found, loop_thread = [], threading.get_ident()

    def noting(function):
        return lambda *arguments: found.append(threading.get_ident() == loop_thread) or function(*arguments)

    for owner, name in ((disk, "_create_file"), (os, "rename"), (disk, "_read_file")):
        monkeypatch.setattr(owner, name, noting(getattr(owner, name)))
    with closing(disk.LocalDisk(tmp_path)) as local:
        await local.write_folder("new", [("data", bytes(size))], fsync)
        await local.rename("new", "part", fsync)
        assert await local.read_folder("part") == {"data": bytes(size)}
    assert found == on_loop
