"""The processes for concurrent runs are forked only when no other thread can hold a lock, and always end."""

import hashlib
import os
import sys
import threading
from contextlib import closing
from types import SimpleNamespace

import psutil
import pytest

from clickhouse_sim.verify.search.execution import jobs
from clickhouse_sim.verify.search.execution.jobs import Backends, ForkedJobs
from clickhouse_sim.verify.search.execution.machine import Capacity
from clickhouse_sim.verify.search.scheduling.ports import Disturbed
from clickhouse_sim.verify.search.tasks import Task

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")


def work_without_the_interpreter():
    hashlib.pbkdf2_hmac("sha256", b"", b"", 100_000)


def fork_after_closing(thread, monkeypatch, on_fork):
    """The backend leaves the thread running when it closes, as a cluster does with those of its HTTP server."""
    backends = Backends(lambda: SimpleNamespace(close=thread.start))
    with backends.borrowed():
        pass
    monkeypatch.setattr(
        jobs, "os", SimpleNamespace(fork=lambda: on_fork() or -1, waitpid=lambda *_: (-1, 0), WNOHANG=1)
    )
    return closing(ForkedJobs(backends, None, Capacity(jobs=2, processes=1)))


def test_a_fork_waits_for_a_thread_that_outlives_its_cluster(monkeypatch):
    thread, was_alive = threading.Thread(target=work_without_the_interpreter), []
    monkeypatch.setattr(jobs, "_BUSY_THREAD_SECONDS", 60)
    with fork_after_closing(thread, monkeypatch, lambda: was_alive.append(thread.is_alive())):
        assert was_alive == [False]


def test_a_sleeping_thread_does_not_prevent_a_fork(monkeypatch):
    done, was_alive = threading.Event(), []
    thread = threading.Thread(target=done.wait, daemon=True)
    with fork_after_closing(thread, monkeypatch, lambda: was_alive.append(thread.is_alive())):
        done.set()
    assert was_alive == [True]


def test_nothing_is_forked_beside_a_thread_that_stays_busy(monkeypatch):
    done = threading.Event()

    def keep_working():
        while not done.is_set():
            work_without_the_interpreter()

    thread = threading.Thread(target=keep_working)
    monkeypatch.setattr(jobs, "_BUSY_THREAD_SECONDS", 0.01)
    try:
        with pytest.raises(Disturbed, match="makes a fork unsafe"):
            fork_after_closing(thread, monkeypatch, pytest.fail)
    finally:
        done.set()
        thread.join()


def test_a_fork_whose_task_never_ends_is_killed(monkeypatch):
    def never_ends(backend, link, task):
        link.notify(os.getpid())
        threading.Event().wait()

    monkeypatch.setattr(jobs, "_EXIT_SECONDS", 0)
    backends, pids = Backends(lambda: SimpleNamespace(close=lambda: None, version=lambda: "")), []
    with closing(ForkedJobs(backends, never_ends, Capacity(jobs=1, processes=1))) as forks:
        forks.submit(Task(0, ()))
        while not pids:
            forks.finished(lambda task, pid: pids.append(pid))
    assert not psutil.pid_exists(pids[0])


def test_only_the_forks_are_scheduled_as_batch_work():
    backends, policies = Backends(lambda: SimpleNamespace(close=lambda: None, version=lambda: "")), []
    before = os.sched_getscheduler(0)

    def report_policy(backend, link, task):
        link.notify(os.sched_getscheduler(0))

    with closing(ForkedJobs(backends, report_policy, Capacity(jobs=1, processes=1))) as forks:
        forks.submit(Task(0, ()))
        while not policies:
            forks.finished(lambda task, policy: policies.append(policy))
    assert policies == [os.SCHED_BATCH if before == os.SCHED_OTHER else before]
    assert os.sched_getscheduler(0) == before
