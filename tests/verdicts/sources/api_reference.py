"""Check the rules of `api_case.py` without verify: run a loader with every single fault, one in each run.

The loader runs in this process with its real client, and the mock API fails as it is told.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum
from http.client import HTTPConnection
from unittest.mock import patch
from uuid import uuid4

from tests.verdicts.faults import Killed
from tests.verdicts.sources import api_loader
from tests.verdicts.sources.api import IDS, Api, Handler, running_api
from tests.verdicts.sources.api_case import ApiCase
from tests.verdicts.sources.deployment import OUTAGE_ATTEMPTS
from tests.verdicts.sources.reference import Table


class Fault(StrEnum):
    KILL = "kill"  # before a step, and so also after the previous one
    LOST_REQUEST = "lost request"
    LOST_REPLY = "lost reply"
    CUT_REPLY = "cut reply"
    INTERNAL = "500"
    UNAVAILABLE = "503"
    THROTTLED = "429"
    DOWN = "outage"  # an open connection is closed, and a new one is refused
    INTERNAL_OUTAGE = "500 outage"
    UNAVAILABLE_OUTAGE = "503 outage"
    THROTTLED_OUTAGE = "429 outage"


_OUTAGES = (Fault.DOWN, Fault.INTERNAL_OUTAGE, Fault.UNAVAILABLE_OUTAGE, Fault.THROTTLED_OUTAGE)
_STATUSES = {
    Fault.INTERNAL: 500,
    Fault.INTERNAL_OUTAGE: 500,
    Fault.UNAVAILABLE: 503,
    Fault.UNAVAILABLE_OUTAGE: 503,
    Fault.THROTTLED: 429,
    Fault.THROTTLED_OUTAGE: 429,
}
_FAULTS_OF = {
    "API": tuple(Fault),
    "ClickHouse": (Fault.KILL, Fault.LOST_REQUEST, Fault.LOST_REPLY),
    "file": (Fault.KILL,),
}


def harmful_faults(case: ApiCase) -> set[Fault]:
    """Return the faults that leave wrong rows at some step."""
    harmful = set()
    with running_api(_FaultyHandler) as api:
        plain = _Run(case, api, None, 0)
        assert plain.final_ids() == list(IDS), "the loader is wrong without a fault"
        for place, target in enumerate(plain.steps, 1):
            for fault in _FAULTS_OF[target]:
                if _Run(case, api, fault, place).final_ids() != list(IDS):
                    harmful.add(fault)
    return harmful


class _FaultyHandler(Handler):
    """The run sets `server.fault` before each request."""

    def serve(self, acknowledged: list[int]) -> None:
        fault = self.server.fault
        if fault is None:
            super().serve(acknowledged)
        elif fault in _STATUSES:
            self.respond(_STATUSES[fault], {"error": "injected"})
        elif fault is Fault.CUT_REPLY:
            self.respond(200, {"ids": self.execute(acknowledged)}, is_cut=True)
            self.close_connection = True
        else:
            if fault is Fault.LOST_REPLY:
                self.execute(acknowledged)
            self.close_connection = True


class _Run:
    """One run, in which `fault` hits the step with the number `place`. It is also the loader's transport."""

    def __init__(self, case: ApiCase, api: Api, fault: Fault | None, place: int) -> None:
        self._case, self._api, self._fault, self._place = case, api, fault, place
        self._environment = {"API_URL": api.url, "CHSIM_RUN_ID": uuid4().hex}
        self._table = Table(case)
        self._files: dict[str, str] = {}
        self._outage_left = 0  # in requests to the API
        self.steps: list[str] = []  # the target of each

    def final_ids(self) -> list[int]:
        with self._faulty_network():
            # Each attempt of an outage can end one start.
            assert any(self._start() for _ in range(OUTAGE_ATTEMPTS + 1)), "the loader fails without a fault"
            ids, steps = self._table.ids(), len(self.steps)
            self._fault, self._outage_left = None, 0
            assert self._start()
        assert self._table.ids() == ids, "the truth depends on whether a finished loader is started again"
        del self.steps[steps:]
        return ids

    def send(self, sql: str, settings: dict[str, str], _timeout: None) -> tuple[int, str]:
        fault = self._step("ClickHouse")
        if fault is not Fault.LOST_REQUEST:
            self._table.insert(sql, settings)
        if fault:
            raise ConnectionResetError("injected")
        return 200, ""

    def load(self, name: str) -> str:
        return self._files.get(name, "")

    def save(self, name: str, text: str) -> None:
        self._step("file")
        self._files[name] = text

    def _start(self) -> bool:
        """Run the program once, and return whether it exits with 0."""
        try:
            return api_loader.Program(self._case.parts, self._environment, self).run() is None
        except Killed:
            return False

    def _step(self, target: str) -> Fault | None:
        """Count a step, and return its fault. Raises Killed."""
        self.steps.append(target)
        is_hit = len(self.steps) == self._place
        if is_hit and self._fault is Fault.KILL:
            raise Killed
        if is_hit and self._fault in _OUTAGES:
            self._outage_left = OUTAGE_ATTEMPTS
        if target == "API" and self._outage_left > 0:
            self._outage_left -= 1
            return self._fault
        return self._fault if is_hit else None

    @contextmanager
    def _faulty_network(self) -> Iterator[None]:
        """All three clients begin a request with `putrequest`, and connect after it."""
        real_putrequest, real_connect = HTTPConnection.putrequest, socket.socket.connect

        def putrequest(*arguments: object, **options: object) -> None:
            self._api.fault = self._step("API")
            real_putrequest(*arguments, **options)

        def connect(*arguments: object) -> None:
            if self._api.fault is Fault.DOWN:
                raise ConnectionRefusedError("injected")
            real_connect(*arguments)

        with (
            patch.object(HTTPConnection, "putrequest", putrequest),
            patch.object(socket.socket, "connect", connect),
            patch.object(api_loader, "sleep"),  # an outage here ends after its attempts, and not with time
        ):
            yield
