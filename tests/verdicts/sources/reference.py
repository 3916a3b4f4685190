"""Check the rules of `case.py` without verify: run a loader with every single fault, one in each run.

The loader runs in this process with its real client and source. ClickHouse is a list of ids with deduplication.
"""

from __future__ import annotations

import re
import select
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import StrEnum
from unittest.mock import patch
from uuid import uuid4

import psycopg
import redis

from tests.verdicts.faults import Killed
from tests.verdicts.sources import deployment
from tests.verdicts.sources.case import DatabaseCase, SourceCase
from tests.verdicts.sources.loader import LEASE_SECONDS, TIMERS, Program


class Fault(StrEnum):
    LOST_REQUEST = "a lost request"
    LOST_REPLY = "a lost reply"
    KILL = "a kill"  # before a request, and so also after the previous one
    LATE_KILL = "a kill after the timer has fired"  # only at an insert


class Table:
    """Stands in for the table in ClickHouse."""

    def __init__(self, case: SourceCase) -> None:
        self._is_replacing = case.has(table="replacing")
        self._ids: list[int] = []
        self._block_ids: set[str] = set()

    def insert(self, sql: str, settings: dict[str, str]) -> tuple[int, str]:
        block_id = settings.get("insert_deduplication_token", sql)
        if block_id not in self._block_ids:
            self._block_ids.add(block_id)
            self._ids += map(int, re.findall(r"\d+", sql))
        return 200, ""

    def ids(self) -> list[int]:
        return sorted(set(self._ids) if self._is_replacing else self._ids)


def first_wrong_run(case: DatabaseCase, environment: dict[str, str]) -> str | None:
    """Describe the first run that leaves wrong rows, or return None if there is none."""
    plain = _Run(case, environment, None, 0)
    assert plain.final_ids() == case.right_ids, "the loader is wrong without a fault"
    for place, target in enumerate(plain.requests, 1):
        for fault in Fault:
            if fault is Fault.LATE_KILL and (target != "ClickHouse" or case.parts["progress"] not in TIMERS):
                continue
            ids = _Run(case, environment, fault, place).final_ids()
            if ids != case.right_ids:
                return f"{fault} at request {place}, to {target}, leaves {ids}"
    return None


class _Run:
    """One run, in which `fault` hits the request with the number `place`."""

    def __init__(self, case: DatabaseCase, environment: dict[str, str], fault: Fault | None, place: int) -> None:
        self._case, self._fault, self._place = case, fault, place
        self._environment = environment | {"CHSIM_RUN_ID": f"r{uuid4().hex}"}
        self._program: Program | None = None
        self._table = Table(case)
        self.requests: list[str] = []  # the target of each

    def final_ids(self) -> list[int]:
        self._shell(deployment.setup(self._case))
        with self._faulty_clients():
            has_finished = self._start()
            if self._case.grows:
                self._shell(deployment.more_input(self._case))
                has_finished = False
            if not has_finished:
                # The fault may hit the start that follows more input, and then a third is needed.
                assert self._start() or self._start(), "the loader fails without a fault"
            if self._case.has_lease and sorted(set(self._table.ids())) != self._case.right_ids:
                time.sleep(LEASE_SECONDS)  # the source's clock ends a lease
                self._start()
        self._shell(deployment.teardown(self._case))
        return self._table.ids()

    def send(self, sql: str, settings: dict[str, str], _timeout: None) -> tuple[int, str]:
        """Stand in for `Http.send`."""
        return self._request("ClickHouse", lambda: self._table.insert(sql, settings), ConnectionResetError)

    def _start(self) -> bool:
        """Run the program once, and return whether it exits with 0."""
        self._program = Program(self._case.parts, self._environment, self)
        try:
            return self._program.run() is None
        except Killed:
            return False
        finally:
            self._program.source.close()

    def _request(self, target: str, execute: Callable[[], object], error: type[Exception]) -> object:
        self.requests.append(target)
        if len(self.requests) != self._place:
            return execute()
        if self._fault is Fault.LATE_KILL:
            self._program.tick()
        if self._fault in (Fault.KILL, Fault.LATE_KILL):
            raise Killed
        if self._fault is Fault.LOST_REPLY:
            execute()
        raise error("injected")

    @contextmanager
    def _faulty_clients(self) -> Iterator[None]:
        """Inject below redis-py's retries. After an error, it and the loader close the connection themselves."""
        real_send, real_execute = redis.Connection.send_packed_command, psycopg.Connection.execute

        def send(connection: redis.Connection, *arguments: object, **options: object) -> None:
            def send_and_wait() -> None:
                real_send(connection, *arguments, **options)
                select.select([connection._sock], [], [])  # the reply shows that the command has run

            self._request("Redis", send_and_wait, redis.ConnectionError)

        def execute(*arguments: object) -> object:
            return self._request("PostgreSQL", lambda: real_execute(*arguments), psycopg.OperationalError)

        with (
            patch.object(redis.Connection, "send_packed_command", send),
            patch.object(psycopg.Connection, "execute", execute),
        ):
            yield

    def _shell(self, command: str) -> None:
        subprocess.run(command, shell=True, check=True, env=self._environment)
