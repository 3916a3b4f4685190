"""Replicas of ClickHouse 26.11 or of the model, each behind its own proxy to our coordinator.

with started("ClickHouse", folder, replicas=3) as cluster:
    cluster.create("db", Path("schema.sql").read_text())
    cluster.r1.arm("commit", "kill-after")  # see writes.py for the points, and proxy.py for the faults
    cluster.run_loader([sys.executable, "loader.py"], "db")
    assert cluster.r1.proxy.fired.is_set()
    assert cluster.recover("db") == []
    assert cluster.rows("db") == {name: {"t": ["1 new"]} for name in ("r1", "r2", "r3")}
"""

import http.client
import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from urllib.parse import urlencode

from benchmarks.our_services import OurService
from benchmarks.processes import LOOPBACK, NotMeasured, free_ports, reserve_port
from benchmarks.reference_server import ReferenceServer
from tests.conformance.clickhouse_26.faults.proxy import Fault, Proxy, Trap
from tests.conformance.clickhouse_26.faults.writes import Point

SIDES = ("ClickHouse", "model")
CLOSED, NO_ANSWER = "closed", "no answer"
# The coordinator's maximum. The proxy ends a lost session earlier, and a busy machine ends none.
_SESSION_SECONDS = 40
_ANSWER_SECONDS = 45
_RECOVERY_SECONDS = 30
_RETURN_SECONDS = 5  # a replica that is read-only for longer may be waiting for its old session to expire
_POLL_SECONDS = 0.1


@dataclass(frozen=True)
class Answer:
    error: int | str  # 0, ClickHouse's code, CLOSED or NO_ANSWER
    text: str = ""


class Replica:
    def __init__(self, name, server, proxy):
        self.name, self.proxy = name, proxy
        self.url = f"http://{LOOPBACK}:{server.http_port}"
        self.is_running = False
        self._server = server
        self._process_lock = threading.Lock()  # a fault kills from the proxy's thread
        self._healer = None

    def start(self):
        with self._process_lock:
            self._server.start()
            self.is_running = True

    def kill(self):
        """Send SIGKILL. The session lives until `proxy.expire_sessions`."""
        with self._process_lock:
            self.is_running = False
            self._server.kill()

    def arm(self, point, fault, *, under="/", heal_after=4.0, then=lambda: None):
        """Fault the write at `point`, of a table whose path begins with `under`, and call `then`.

        `heal_after` seconds later, a late request arrives, the lost session expires and an outage ends. With None,
        they wait for `proxy.heal` or `Cluster.recover`. A killed replica stays down until `start` or `recover`.
        """

        def after_the_fault():
            then()
            if heal_after is not None:
                self._healer = threading.Timer(heal_after, self.proxy.heal)
                self._healer.daemon = True
                self._healer.start()

        self.disarm()
        self.proxy.arm(Trap(Point.parse(point), Fault(fault), under, self.kill, after_the_fault))

    def disarm(self):
        self.proxy.disarm()
        if self._healer:
            self._healer.cancel()

    def ask(self, sql, **settings):
        with closing(http.client.HTTPConnection(LOOPBACK, self._server.http_port, timeout=_ANSWER_SECONDS)) as client:
            try:
                client.request("POST", f"/?{urlencode(settings)}", sql.encode())
                response = client.getresponse()
                text = response.read().decode(errors="replace").strip()
            except TimeoutError:
                return Answer(NO_ANSWER)
            except (OSError, http.client.HTTPException):
                return Answer(CLOSED)
        return Answer(0 if response.status == 200 else int(response.headers["X-ClickHouse-Exception-Code"]), text)

    def query(self, sql, **settings):
        """Return the answer's text. Raises NotMeasured for an error."""
        answer = self.ask(sql, **settings)
        if answer.error:
            raise NotMeasured(f"{self.name}: {sql}: error {answer.error} {answer.text[:400]}")
        return answer.text

    def tables(self, database):
        names = self.query(f"SELECT table FROM system.replicas WHERE database = '{database}' ORDER BY table")
        return names.split()

    def rows(self, database, tables, columns="*"):
        """Return each table's sorted rows, with spaces between the values, or the error of its SELECT."""
        rows = {}
        for table in tables:
            answer = self.ask(f"SELECT {columns} FROM {table}", database=database)
            rows[table] = answer.error or sorted(answer.text.replace("\t", " ").splitlines())
        return rows

    def is_writable(self, database):
        if not self.proxy.is_connected:  # it may not have noticed yet
            return False
        condition = f"database = '{database}' AND (is_readonly OR is_session_expired)"
        return self.ask(f"SELECT count() FROM system.replicas WHERE {condition}").text == "0"

    def sync(self, database, tables):
        """Return whether the replica has executed its queues within a few seconds."""
        answers = (self.ask(f"SYSTEM SYNC REPLICA {table}", database=database, receive_timeout=5) for table in tables)
        return not any(answer.error for answer in answers)

    def has_caught_up(self, database, tables):
        unfinished = f"SELECT count() FROM system.mutations WHERE database = '{database}' AND NOT is_done"
        return self.sync(database, tables) and self.ask(unfinished).text == "0"


class Cluster:
    def __init__(self, replicas):
        self.replicas = replicas
        self.r1, self.r2 = replicas[:2]

    def create(self, database, schema):
        """Create the database on each replica, and run the statements of `schema`, separated by semicolons, in it."""
        for replica in self.replicas:
            replica.query(f"CREATE DATABASE IF NOT EXISTS {database}")
            for statement in filter(str.strip, schema.split(";")):
                replica.query(statement, database=database)

    def drop(self, database):
        for replica in self.replicas:
            replica.ask(f"DROP DATABASE {database} SYNC")

    def run_loader(self, command, database="default", seconds=120):
        """Run a program, with all URLs, separated by commas, in CLICKHOUSE_URL and `database` in LOADER_DATABASE."""
        urls = ",".join(replica.url for replica in self.replicas)
        variables = {**os.environ, "CLICKHOUSE_URL": urls, "LOADER_DATABASE": database}
        return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=seconds)

    def recover(self, database, tables=None, seconds=_RECOVERY_SECONDS):
        """End all faults, start the killed replicas, and wait for all. Return the names of those that are stuck.

        Lost sessions expire only when their replica is back. Otherwise it would race with the others' reaction.
        """
        for replica in self.replicas:
            replica.disarm()
            replica.proxy.end_outage()
            replica.proxy.release_writes()
            if not replica.is_running:
                replica.start()
        read_only = []
        for replica in self.replicas:
            is_back = holds_within(_RETURN_SECONDS, replica.is_writable, database)
            replica.proxy.expire_sessions()
            if not is_back and not holds_within(seconds, replica.is_writable, database):
                read_only.append(replica)
        tables = tables or self.r1.tables(database)
        return [
            replica.name
            for replica in self.replicas
            if replica in read_only or not holds_within(seconds, replica.has_caught_up, database, tables)
        ]

    def rows(self, database, tables=None, columns="*"):
        tables = tables or self.r1.tables(database)
        return {replica.name: replica.rows(database, tables, columns) for replica in self.replicas}


def holds_within(seconds, condition, *arguments):
    started = time.monotonic()
    while not condition(*arguments):
        waited = time.monotonic() - started
        if waited > seconds:
            return False
        time.sleep(max(_POLL_SECONDS, waited / 5))
    return True


@contextmanager
def started(side, folder, replicas=2):
    """Yield a cluster of one of SIDES. Raises NotMeasured."""
    with ExitStack() as stack:
        coordinator = stack.enter_context(OurService.coordinator(folder / "coordinator"))
        members = []
        for name in (f"r{number}" for number in range(1, replicas + 1)):
            proxy = stack.enter_context(closing(Proxy(int(coordinator.address().rpartition(":")[2]))))
            server = _SERVERS[side](name, folder / name, proxy.address, session_timeout_seconds=_SESSION_SECONDS)
            members.append(Replica(name, server, proxy))
            stack.callback(server.kill)
        with ThreadPoolExecutor() as threads:
            list(threads.map(Replica.start, members))
        yield Cluster(members)


class _ModelServer:
    """A process of the model, with the interface of `ReferenceServer`."""

    def __init__(self, name, folder, zookeeper, session_timeout_seconds):
        self._ports = free_ports(2)
        self.http_port, port = self._ports
        self._folder = folder
        self._arguments = ["replica", "serve", "--name", name, "--zookeeper", zookeeper]
        self._arguments += ["--http", f"{LOOPBACK}:{self.http_port}", "--listen", f"{LOOPBACK}:{port}"]
        self._arguments += ["--session-timeout", str(session_timeout_seconds)]
        self._process = None

    def start(self):
        self._process = OurService(self._folder, *self._arguments)

    def kill(self):
        if self._process is not None:
            self._process.kill()
            for port in self._ports:
                with suppress(OSError):
                    reserve_port(port)


_SERVERS = {"ClickHouse": ReferenceServer, "model": _ModelServer}
