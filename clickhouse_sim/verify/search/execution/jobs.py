"""Run tasks one at a time in this process, or several at once on the threads of forked processes."""

from __future__ import annotations

import gc
import os
import signal
import sys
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
from typing import NamedTuple

from clickhouse_sim.access.redaction import SEEN
from clickhouse_sim.faults.catalog import Fault, fault_with_signal
from clickhouse_sim.verify.backends import Backend
from clickhouse_sim.verify.options.errors import BadOptions, Refused
from clickhouse_sim.verify.search.execution.machine import Capacity
from clickhouse_sim.verify.search.scheduling.ports import Disturbed, Notice, Notify, Pulse
from clickhouse_sim.verify.search.tasks import Result, Task
from clickhouse_sim.verify.search.variants.knowledge import Patience

_POLL_SECONDS = 0.02
_BUSY_THREAD_SECONDS = 5.0
_EXIT_SECONDS = 3.0

# Some of their errors cannot be pickled.
ForkingPickler.register(Fault, lambda fault: (fault_with_signal, (fault.full_name,)))


class Link(NamedTuple):
    """Connects a running task to the scheduler."""

    check: Callable[[], None]  # the task calls it often; raises CancelledError
    notify: Callable[[Notice], None]
    patience: Callable[[], Patience] = Patience  # as of the last `inform`


RunTask = Callable[[Backend, Link, Task], Result]


class Backends:
    """The idle backends of one process. They are created when they are needed, also after `close`.

    Forks use `create_concurrent`, whose backends have no fixed port.
    """

    def __init__(self, create: Callable[[], Backend], create_concurrent: Callable[[], Backend] | None = None) -> None:
        self._create = create
        self.create_concurrent = create_concurrent or create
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


class OneJob:
    """`Jobs` that run on the caller's thread, while it waits for them."""

    def __init__(self, backends: Backends, run_task: RunTask) -> None:
        self._backends = backends
        self._run_task = run_task
        self._submitted: list[Task] = []

    def submit(self, task: Task) -> None:
        self._submitted.append(task)

    def cancel(self, task: Task) -> None:
        pass

    def inform(self, patience: Patience) -> None:
        pass

    def finished(self, notify: Notify) -> list[tuple[Task, Result | None]]:
        tasks, self._submitted = self._submitted, []
        return [(task, self.run_alone(task, notify)) for task in tasks]

    def run_alone(self, task: Task, notify: Notify) -> Result:
        link = Link(partial(notify, task, Pulse.RUNNING), partial(notify, task))
        with self._backends.borrowed() as backend:
            return self._run_task(backend, link, task)

    def close(self) -> None:
        pass


class ForkedJobs:
    """`Jobs` on the threads of forks, which inherit the imported modules and the runs without faults.

    A fork ends its programs and exits when its connection closes, even if this process was killed.
    """

    def __init__(self, backends: Backends, run_task: RunTask, capacity: Capacity) -> None:
        self._alone = OneJob(backends, run_task)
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
                    _Fork(theirs, Backends(backends.create_concurrent), run_task).main(
                        list(self._tasks), capacity.jobs
                    )
            self._pids.append(pid)

    def submit(self, task: Task) -> None:
        connection = min(self._tasks, key=lambda connection: len(self._tasks[connection]))
        self._tasks[connection][task.number] = task
        _send(connection, task)

    def cancel(self, task: Task) -> None:
        for connection, tasks in self._tasks.items():
            if task.number in tasks:
                _send(connection, _Cancel(task.number))

    def inform(self, patience: Patience) -> None:
        for connection in self._tasks:
            _send(connection, patience)

    def finished(self, notify: Notify) -> list[tuple[Task, Result | None]]:
        found = []
        ready = wait(list(self._tasks), _POLL_SECONDS)
        for connection in filter(ready.__contains__, self._tasks):
            try:
                number, message, secrets = connection.recv()
            except (EOFError, OSError):
                raise Disturbed("a process with clusters was killed, perhaps for lack of memory") from None
            SEEN.add(secrets)  # another fork's output may have them without their names
            tasks = self._tasks[connection]
            if isinstance(message, _Ended):
                found.append((tasks.pop(number), message.result()))
            else:
                notify(tasks[number], message)
        return found

    def run_alone(self, task: Task, notify: Notify) -> Result:
        return self._alone.run_alone(task, notify)

    def close(self) -> None:
        """Kill a fork that does not exit in time. The watchdogs of its runs then remove their processes and files."""
        for connection in self._tasks:
            connection.close()
        deadline = time.monotonic() + _EXIT_SECONDS
        for pid in self._pids:
            while os.waitpid(pid, os.WNOHANG)[0] == 0:
                if time.monotonic() > deadline:
                    os.kill(pid, signal.SIGKILL)
                time.sleep(0.005)


class _Cancel(NamedTuple):
    number: int


class _Ended(NamedTuple):
    """A task's last message. A text is the traceback of a bug."""

    outcome: Result | BadOptions | CancelledError | str

    def result(self) -> Result | None:
        if isinstance(self.outcome, Refused):
            raise self.outcome
        if isinstance(self.outcome, BadOptions):
            raise Disturbed(f"a run could not start: {self.outcome}")
        if isinstance(self.outcome, str):
            raise RuntimeError(f"A job has failed:\n{self.outcome}")
        return self.outcome if isinstance(self.outcome, Result) else None


def _send(connection: Connection, message: object) -> None:
    with suppress(OSError):  # `finished` reports it
        connection.send(message)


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


def _schedule_as_batch() -> None:
    """Ask Linux not to preempt a running thread for one of ours that wakes up. New threads and children inherit that.

    Each release of the GIL wakes another thread, and so many switches keep the processor's caches cold. The share of
    the processor stays the same.
    """
    if sys.platform == "linux":
        with suppress(OSError):
            if os.sched_getscheduler(0) == os.SCHED_OTHER:
                os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))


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
            _schedule_as_batch()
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
        cancelled: dict[int, threading.Event] = {}  # by the number of the task
        try:
            while True:
                if isinstance(message := self._connection.recv(), _Cancel):
                    cancelled[message.number].set()
                elif isinstance(message, Patience):
                    self._patience = message
                else:
                    cancelled[message.number] = threading.Event()
                    pool.submit(self._run, message, cancelled[message.number])
        finally:
            for event in cancelled.values():
                event.set()

    def _run(self, task: Task, cancelled: threading.Event) -> None:
        def check() -> None:
            if cancelled.is_set():
                raise CancelledError

        link = Link(check, partial(self._send, task), lambda: self._patience)
        try:
            with self._backends.borrowed() as backend:
                ended = _Ended(self._run_task(backend, link, task))
        except (BadOptions, CancelledError) as problem:
            ended = _Ended(problem)
        except Exception:
            ended = _Ended(traceback.format_exc())
        self._send(task, ended)

    def _send(self, task: Task, message: Notice | _Ended) -> None:
        with self._sending:
            self._connection.send((task.number, message, SEEN.all()))
