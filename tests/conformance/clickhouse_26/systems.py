"""Run a script on ClickHouse 26.11 and on the model, and find the first difference."""

import difflib
import http.client
import itertools
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from urllib.parse import urlencode, urlsplit

from clickhouse_sim.testing import ThrowawayCluster
from tests.conformance.clickhouse_26.script import REPLICAS
from tests.conformance.clickhouse_26.state import table_state
from tests.support.clickhouse_26 import replicas

_ANSWER_SECONDS = 90
_SYNC_SECONDS = 30
_CREATE = re.compile(r"CREATE TABLE (\w+)")
_PAUSE = re.compile(r"(?:SYSTEM STOP FETCHES|DETACH TABLE) (\w+)")
_RESUME = re.compile(r"(?:SYSTEM START FETCHES|ATTACH TABLE) (\w+)")


@dataclass(frozen=True)
class Observation:
    """An answer or a piece of state. Of an error, only the code is compared."""

    subject: str
    value: str
    message: str = field(default="", compare=False)


@dataclass(frozen=True)
class Difference:
    real: Observation
    model: Observation

    @property
    def kind(self):
        """What a shorter script must still show: the same subject, and the same errors."""
        errors = [seen.value if seen.message else "" for seen in (self.real, self.model)]
        return self.real.subject, *errors

    def __str__(self):
        real, model = (f"{seen.value} {seen.message}".strip().splitlines() for seen in (self.real, self.model))
        lines = difflib.unified_diff(real, model, "ClickHouse", "model", lineterm="", n=2)
        return "\n".join([self.real.subject, *lines])


class Systems:
    """The HTTP ports of three real replicas and of three of the model. Scripts may run at the same time."""

    def __init__(self, real_ports, model_ports):
        self._ports = {"ClickHouse": real_ports, "model": model_ports}
        self._numbers = itertools.count()

    def observe(self, script):
        """Return what ClickHouse showed, and what the model showed."""
        database = f"script{next(self._numbers)}"
        with ThreadPoolExecutor() as threads:
            return list(threads.map(lambda ports: _observe(script, ports, database), self._ports.values()))

    def clients(self, system, names):
        """Return a context manager for clients of "ClickHouse" or "model", in a new database."""
        return _clients(self._ports[system], names, f"script{next(self._numbers)}")

    def first_difference(self, script):
        return difference_between(*self.observe(script))


def difference_between(real_observations, model_observations):
    pairs = itertools.zip_longest(real_observations, model_observations, fillvalue=Observation("the end", ""))
    return next((Difference(real, model) for real, model in pairs if real != model), None)


@contextmanager
def started(folder):
    """Yield both systems."""
    with replicas(folder, len(REPLICAS)) as servers, ThrowawayCluster(len(REPLICAS)) as model:
        real_ports = {server.name: server.http_port for server in servers}
        yield Systems(real_ports, {name: urlsplit(url).port for name, url in model.urls.items()})


@dataclass(frozen=True)
class _Client:
    name: str
    port: int
    database: str

    def ask(self, sql, **parameters):
        subject = f"{self.name}: {sql}"
        query = urlencode({"database": self.database, **parameters})
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=_ANSWER_SECONDS)) as connection:
            try:
                connection.request("POST", f"/?{query}", sql.replace("DB", self.database).encode())
                response = connection.getresponse()
                text = response.read().decode(errors="replace")
            except TimeoutError:
                return Observation(subject, "no answer", f"within {_ANSWER_SECONDS} s")
        if response.status == 200:
            return Observation(subject, text)
        return Observation(subject, f"error {response.headers['X-ClickHouse-Exception-Code']}", text[:400])


@contextmanager
def _clients(ports, names, database):
    clients = {name: _Client(name, ports[name], database) for name in names}
    with ExitStack() as stack:
        for client in clients.values():
            client.ask("CREATE DATABASE DB", database="default")
            stack.callback(client.ask, "DROP DATABASE DB SYNC", database="default")
        yield clients


def _observe(script, ports, database):
    with _clients(ports, script.replicas, database) as clients:
        return list(_run(script, clients))


def _run(script, clients):
    running = {}  # for each table, the replicas that have it attached and fetch its parts
    unsettled = set()

    def catch_up(tables):
        for table in sorted(tables & unsettled):
            for name in sorted(running[table]):
                yield clients[name].ask(f"SYSTEM SYNC REPLICA {table}", receive_timeout=_SYNC_SECONDS)
        unsettled.difference_update(tables)

    for statement in script.statements:
        tables = running.keys() & re.findall(r"\w+", statement.sql) if script.settles else set()
        is_insert = statement.sql.startswith("INSERT")
        if not is_insert:  # an insert does not depend on the replica's parts
            yield from catch_up(tables)
        for name in script.replicas_of(statement):
            answer = clients[name].ask(statement.sql)
            yield answer
            if not answer.message:
                _note_change(running, name, statement.sql)
            if is_insert:
                unsettled.update(running)  # views write to other tables
            elif not statement.sql.startswith(("SELECT", "CREATE")):
                unsettled.update(tables)
                yield from catch_up(tables)
    if script.settles:
        yield from catch_up(running.keys())
        for table, names in running.items():
            for subject, value in table_state(table, [clients[name] for name in sorted(names)]):
                yield Observation(subject, value)


def _note_change(running, replica, sql):
    if found := _CREATE.match(sql) or _RESUME.match(sql):
        running.setdefault(found[1], set()).add(replica)
    elif found := _PAUSE.match(sql):
        running.get(found[1], set()).discard(replica)
