"""A clock that verify shares with a daemon, and that advances only while the daemon sleeps.

Starts and statements take no time on it, so the load on the machine cannot change which wait ends first.
"""

import socket
import time
from itertools import count
from types import SimpleNamespace

from clickhouse_sim.verify.backends.model import trial
from clickhouse_sim.verify.history import statements
from clickhouse_sim.verify.program import daemon, feed, observe, redelivery
from clickhouse_sim.verify.program.launch import program
from clickhouse_sim.verify.program.processes import start
from clickhouse_sim.verify.program.sources.direct import NamedServices

# The daemon asks for one tick after another until its sleep is over.
SLEEP_ON_CLOCK = """
import os, socket, time
def sleep(seconds):
    with socket.socket(type=socket.SOCK_DGRAM) as clock:
        clock.connect(("127.0.0.1", int(os.environ["DAEMON_CLOCK_PORT"])))
        while seconds > 0:
            clock.send(b"asleep")
            seconds -= float(clock.recv(64))
time.sleep = sleep
"""


class DaemonClock:
    """Replaces the clock of the modules that supervise a daemon. The daemon must begin with `SLEEP_ON_CLOCK`."""

    def __init__(self, monkeypatch):
        self._now = time.monotonic()
        self._readings = count()
        self._socket = socket.socket(type=socket.SOCK_DGRAM)
        self._socket.bind(("127.0.0.1", 0))
        port, allows = self._socket.getsockname()[1], NamedServices.allows
        monkeypatch.setenv("DAEMON_CLOCK_PORT", str(port))
        monkeypatch.setattr(NamedServices, "allows", lambda named, to: to.port == port or allows(named, to))
        for module in (daemon, feed, observe, redelivery, statements, trial):
            monkeypatch.setattr(module, "time", SimpleNamespace(**vars(time) | {"monotonic": self._monotonic}))
        for module in (program, start):
            monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=self._monotonic, sleep=self._tick))
        add = statements.History.add

        def add_on_clock(*arguments):
            statement = add(*arguments)
            statement.started = self._monotonic()
            return statement

        monkeypatch.setattr(statements.History, "add", add_on_clock)

    def close(self):
        self._socket.close()

    def _monotonic(self):
        return self._now + next(self._readings) * 1e-8  # events keep their order

    def _tick(self, seconds):
        self._socket.settimeout(seconds)
        try:
            _, sleeper = self._socket.recvfrom(64)
        except TimeoutError:
            return
        self._now += seconds
        self._socket.sendto(str(seconds).encode(), sleeper)
