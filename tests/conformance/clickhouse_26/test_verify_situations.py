"""Every outcome that ClickHouse shows under a fault is a situation of some default fault of `chsim verify`.

The outcomes come from the recording of the differential test. For the situations, a client does what a cell does,
on verify's own backend and under each cell of its plan.
"""

from contextlib import closing, contextmanager
from dataclasses import replace
from functools import cache
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple
from urllib.error import HTTPError
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest

from clickhouse_sim.faults.catalog import FAULTS, Effect
from clickhouse_sim.verify.backends.authority import Authority
from clickhouse_sim.verify.backends.model.backend import ModelBackend
from clickhouse_sim.verify.history.conditions import BalancerConditions, Conditions, LagConditions, Staleness
from clickhouse_sim.verify.history.observation import Exit
from clickhouse_sim.verify.history.places import Places
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.search.plan.table import Plan
from replica.api.fault_points import ConnectionDropped
from tests.conformance.clickhouse_26.faults.clusters import CLOSED
from tests.conformance.clickhouse_26.faults.operations import OPERATIONS
from tests.conformance.clickhouse_26.faults.recording import Recording

pytestmark = pytest.mark.slow

OPTIONS = Options(("client",), replicas=2, schema=Path("schema.sql"))
FIRST_RUN = Conditions(
    balancer=BalancerConditions(routing="failover"), lag=LagConditions(staleness=Staleness.LAST_WRITE)
)
# The first run of a cell, and its variants `no-lag` and `same-server`.
VARIANTS = (
    FIRST_RUN,
    replace(FIRST_RUN, lag=replace(FIRST_RUN.lag, staleness=Staleness.NONE)),
    replace(FIRST_RUN, balancer=replace(FIRST_RUN.balancer, keeps_server=True)),
)
recording = cache(Recording.read)


class Situation(NamedTuple):
    """What a client can tell apart. Rows are sorted by replica, since a load balancer hides which one it uses."""

    error: int | str
    at_once: str | None  # the rows right after the error; None if they were not read
    recovered: tuple | None  # the rows before a retry that waits for the recovery
    final: tuple  # the rows after the retry, once every uncertain part has been checked


def of_replicas(rows):
    return tuple(sorted(map(str, rows)))


def recorded(outcome):
    at_once = next(map(str, outcome.at_once.values()), None)
    recovered = outcome.recovered and of_replicas(outcome.recovered.values())
    return Situation(outcome.error, at_once, recovered, of_replicas((outcome.later or outcome.final).values()))


class Client:
    """Sends one operation to verify's backend, as its program would. It is also the backend's `Listener`."""

    def __init__(self, backend, operation):
        self._backend, self._operation = backend, operation
        variables = backend.environment()
        self._balancer, self._replicas = variables["CLICKHOUSE_URL"], variables["CLICKHOUSE_URLS"].split(",")
        runs = [self._without_faults() for _ in range(2)]
        runs[0].history.keep_common_words(runs[1].history)
        self._vocabulary, self._places = runs[0].history.vocabulary, Places(runs[0].history, runs[1].history)
        self.cells = [cell for cells in Plan(OPTIONS, *runs, self._places).own.values() for cell in cells]

    def on_write(self, statement):
        pass

    def on_fault(self, injection):
        pass

    def _without_faults(self):
        self._backend.reset(Conditions(), None, self)
        self._backend.start()
        assert self._send(self._balancer) == 0
        return self._backend.finish(Exit(0), None)

    def situation(self, schedule, conditions, retry):
        self._backend.reset(
            replace(
                conditions, schedule=schedule, statements=replace(conditions.statements, vocabulary=self._vocabulary)
            ),
            self._places,
            self,
        )
        self._backend.start()
        error = self._send(self._balancer)
        at_once, recovered = self._rows(self._balancer), None
        if retry == "same":
            self._backend.release_requests()
            for url, table in product(self._replicas, self._operation.tables):
                ask(url, f"SYSTEM SYNC REPLICA {table}")
            self._backend.catch_up()
            recovered = of_replicas(map(self._rows, self._replicas))
        self._send(self._replicas[0 if retry == "same" else 1])
        assert not self._backend.finish(Exit(0), None).problem
        return Situation(error, str(at_once), recovered, of_replicas(map(self._rows, self._replicas)))

    def _send(self, url):
        return ask(url, self._operation.statement, **{"async_insert": 0, **self._operation.settings})[0]

    def _rows(self, url):
        texts = {table: ask(url, f"SELECT * EXCEPT p FROM {table}")[1] for table in self._operation.tables}
        return {table: sorted(text.replace("\t", " ").splitlines()) for table, text in texts.items()}


def ask(url, sql, **settings):
    try:
        with urlopen(f"{url}/?{urlencode(settings)}", sql.encode()) as response:
            return 0, response.read().decode()
    except HTTPError as error:
        return int(error.headers["X-ClickHouse-Exception-Code"]), ""
    except OSError:
        return CLOSED, ""


@contextmanager
def client_of(operation):
    schema = ";\n".join([operation.schema, *operation.setup])
    with TemporaryDirectory() as folder, closing(ModelBackend(OPTIONS, schema, Authority(Path(folder)))) as backend:
        yield Client(backend, operation)


def error_of(fault):
    """Return None for a fault that a single statement does not show, or whose error is a proxy's."""
    if fault.effect not in (Effect.FAIL, Effect.KILL_REPLICA, Effect.LOSE_SESSION) or fault.lasts or fault.needs_http:
        return None
    return CLOSED if fault.error is ConnectionDropped else fault.error.code


def unknown_outcomes(name):
    """Return each outcome of the operation that no run of verify has, with a cell that shows it."""
    unknown = {
        recorded(outcome): cell
        for cell, outcomes in recording().outcomes.items()
        for outcome in outcomes
        if cell.operation == name and not outcome.stuck  # a replica that stays read-only is a long outage
    }
    assert unknown
    with client_of(OPERATIONS[name]) as client:
        schedules = [((), 0), *(((cell,), error_of(cell.fault)) for cell in client.cells)]
        for conditions, (schedule, error), retry in product(VARIANTS, schedules, ("same", "other")):
            if any(wanted.error == error and cell.retry == retry for wanted, cell in unknown.items()):
                found = client.situation(schedule, conditions, retry)
                unknown.pop(found, None)
                unknown.pop(found._replace(at_once=None), None)
    return unknown


@pytest.mark.parametrize("name", OPERATIONS)
def test_every_outcome_of_clickhouse_is_a_situation_of_verify(name):
    unknown = unknown_outcomes(name)
    assert not unknown, "\n".join(f"{cell}: {situation}" for situation, cell in unknown.items())


@pytest.mark.parametrize(
    ("name", "fault"),
    [
        ("deadline", "timeout-exceeded-in-commit"),
        ("quorum", "kill-before-quorum"),
        ("move", "keeper-error-between-commits"),
    ],
)
def test_an_outcome_is_unknown_without_its_fault(monkeypatch, name, fault):
    monkeypatch.delitem(FAULTS, fault)
    assert unknown_outcomes(name)
