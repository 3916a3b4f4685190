"""Run tasks one at a time in this process, or several at once on the threads of forked processes."""

from __future__ import annotations

import gc
import os
import signal
import threading
import time
import traceback
import warnings
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from functools import partial
from multiprocessing.connection import Connection, Pipe, wait
from multiprocessing.reduction import ForkingPickler
from pathlib import Path
from typing import NamedTuple, Protocol

from clickhouse_sim.faults.catalog import Fault, fault_named
from clickhouse_sim.verify.backends import Backend
from clickhouse_sim.verify.options import BadOptions
from clickhouse_sim.verify.run.machine import Capacity
from clickhouse_sim.verify.run.search.knowledge import Patience
from clickhouse_sim.verify.run.search.tasks import Result, Task

_POLL_SECONDS = 0.02
_BUSY_THREAD_SECONDS = 5.0
_CANCEL = "cancel"

ForkingPickler.register(Fault, lambda fault: (fault_named, (fault.name,)))  # some of their errors cannot be pickled


class Link(NamedTuple):
    """Connects a running task to the scheduler. The task must raise CancelledError soon after `cancelled` is set."""

    cancelled: threading.Event
    patience: Callable[[], Patience] = Patience  # as of the last `inform`
    send_interim: Callable[[Result], None] = lambda result: None


RunTask = Callable[[Backend, Link, Task], Result]


class Disturbed(Exception):
    """Concurrent or warm runs cannot be relied on. The message says how that showed."""


class Backends:
    """The idle backends of one process. They are created when they are needed, also after `close`."""

    def __init__(self, create: Callable[[], Backend]) -> None:
        self._create = create
        self._idle: list[Backend] = []

    @contextmanager
    def borrowed(self) -> Iterator[Backend]:
        try:
            backend = self._idle.pop()
        except IndexError:
            backend = self._create()
        try:
            yield backend
        finally:
            self._idle.append(backend)

    def close(self) -> None:
        while self._idle:
            self._idle.pop().close()


class Jobs(Protocol):
    """A submitted task is returned once, by `finished` or by `cancel`, apart from its interim results."""

    def submit(self, task: Task) -> None: ...

    def inform(self, patience: Patience) -> None:
        """Pass it on to the running tasks."""

    def finished(self) -> list[tuple[Task, Result]]:
        """May wait briefly and return nothing. Raises Disturbed."""

    def cancel(self) -> list[Task]:
        """Return when no program runs."""

    def close(self) -> None: ...


class OneJob:
    def __init__(self, backends: Backends, run_task: RunTask) -> None:
        self._backends = backends
        self._run_task = run_task
        self._submitted: list[Task] = []

    def submit(self, task: Task) -> None:
        self._submitted.append(task)

    def inform(self, patience: Patience) -> None:
        pass

    def finished(self) -> list[tuple[Task, Result]]:
        return [(task, self.run(task)) for task in self.cancel()]

    def run(self, task: Task) -> Result:
        with self._backends.borrowed() as backend:
            return self._run_task(backend, Link(threading.Event()), task)

    def cancel(self) -> list[Task]:
        tasks, self._submitted = self._submitted, []
        return tasks

    def close(self) -> None:
        pass


class ForkedJobs:
    """A fork inherits the imported modules and the runs without faults, so only tasks and results are sent.

    It ends its programs and exits when its connection closes, even if this process was killed.
    """

    def __init__(self, backends: Backends, run_task: RunTask, capacity: Capacity) -> None:
        self._tasks: dict[Connection, dict[int, Task]] = {}  # of each fork, by number
        self._pids: list[int] = []
        backends.close()
        _wait_for_quiet_threads()
        for _ in range(capacity.processes):
            ours, theirs = Pipe()
            self._tasks[ours] = {}
            with closing(theirs), warnings.catch_warnings():
                warnings.simplefilter("ignore", DeprecationWarning)  # the remaining threads are asleep
                if (pid := os.fork()) == 0:
                    _Fork(theirs, backends, run_task).main(list(self._tasks), capacity.jobs)
            self._pids.append(pid)

    def submit(self, task: Task) -> None:
        connection = min(self._tasks, key=lambda connection: len(self._tasks[connection]))
        self._tasks[connection][task.number] = task
        with suppress(OSError):  # `finished` reports it
            connection.send(task)

    def inform(self, patience: Patience) -> None:
        self._send_to_all(patience)

    def finished(self) -> list[tuple[Task, Result]]:
        found = []
        for task, outcome in self._outcomes():
            if isinstance(outcome, BadOptions):
                raise Disturbed(f"a run could not start: {outcome}")
            if not isinstance(outcome, Result):
                raise RuntimeError(f"A job has failed:\n{outcome}")
            found.append((task, outcome))
        return found

    def cancel(self) -> list[Task]:
        cancelled = [task for tasks in self._tasks.values() for task in tasks.values()]
        self._send_to_all(_CANCEL)
        while any(self._tasks.values()):
            list(self._outcomes())
        return cancelled

    def close(self) -> None:
        for connection in self._tasks:
            connection.close()
        for pid in self._pids:
            os.waitpid(pid, 0)

    def _send_to_all(self, message: object) -> None:
        for connection in self._tasks:
            with suppress(OSError):
                connection.send(message)

    def _outcomes(self) -> Iterator[tuple[Task, object]]:
        ready = wait(list(self._tasks), _POLL_SECONDS)
        for connection in filter(ready.__contains__, self._tasks):
            try:
                number, outcome = connection.recv()
            except (EOFError, OSError):
                raise Disturbed("a process with clusters was killed, perhaps for lack of memory") from None
            tasks = self._tasks[connection]
            yield tasks[number] if isinstance(outcome, Result) and outcome.is_interim else tasks.pop(number), outcome


def _wait_for_quiet_threads() -> None:
    """Return when the other threads have ended or are asleep, so that a fork inherits no held lock. Raises Disturbed.

    Joining them is not enough. After Python has finished with a thread, Arrow's allocator takes a lock to release
    that thread's heap, and a fork at that moment blocks forever in its first allocation.
    """
    deadline, previous = time.monotonic() + _BUSY_THREAD_SECONDS, None
    while True:
        states = _states_of_other_threads()
        if states == previous and set(states.values()) <= {"S"}:  # twice, because they are not read at one instant
            return
        if time.monotonic() > deadline:
            raise Disturbed("another thread of its process was busy, which makes a fork unsafe")
        previous = states
        time.sleep(0.001)


def _states_of_other_threads() -> dict[int, str]:
    """Return Linux's letter for the state of each thread, or nothing on other systems."""
    states = {}
    with suppress(FileNotFoundError):
        for thread in Path("/proc/self/task").iterdir():
            with suppress(OSError):  # it has ended
                states[int(thread.name)] = (thread / "stat").read_bytes().rpartition(b")")[2].split()[0].decode()
    states.pop(threading.get_native_id(), None)
    return states


class _Fork:
    def __init__(self, connection: Connection, backends: Backends, run_task: RunTask) -> None:
        self._connection = connection
        self._backends = backends
        self._run_task = run_task
        self._sending = threading.Lock()
        self._patience = Patience()

    def main(self, inherited: list[Connection], threads: int) -> None:
        """Never returns, so that nothing of the parent's stack or exit handlers runs twice."""
        try:
            os.setsid()  # Ctrl-C reaches only the parent
            gc.freeze()  # a collection would copy the parent's pages
            for number in (signal.SIGINT, signal.SIGTERM):
                signal.signal(number, signal.SIG_DFL)
            for connection in inherited:
                connection.close()
            with closing(self._backends), ThreadPoolExecutor(threads, "chsim job") as pool:
                with self._backends.borrowed() as backend:
                    backend.version()  # no program must wait for the SQL engine to load
                self._receive(pool)
        finally:
            os._exit(0)

    def _receive(self, pool: ThreadPoolExecutor) -> None:
        cancelled = threading.Event()
        try:
            while True:
                if (message := self._connection.recv()) == _CANCEL:
                    cancelled.set()
                    cancelled = threading.Event()
                elif isinstance(message, Patience):
                    self._patience = message
                else:
                    pool.submit(self._run, message, cancelled)
        finally:
            cancelled.set()

    def _run(self, task: Task, cancelled: threading.Event) -> None:
        outcome: object
        link = Link(cancelled, lambda: self._patience, partial(self._send, task))
        try:
            with self._backends.borrowed() as backend:
                outcome = self._run_task(backend, link, task)
        except (BadOptions, CancelledError) as problem:
            outcome = problem
        except Exception:
            outcome = traceback.format_exc()
        self._send(task, outcome)

    def _send(self, task: Task, outcome: object) -> None:
        with self._sending:
            self._connection.send((task.number, outcome))
