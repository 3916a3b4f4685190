"""The clients of a scenario: their SQL sessions, and the requests that they have not got an answer to."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from copy import copy

from clickhouse_sim.simulation.model.client_history import block_of
from clickhouse_sim.simulation.model.errors import ScenarioError
from clickhouse_sim.simulation.scenarios.results import QueryRows
from clickhouse_sim.simulation.scenarios.scenario import Step
from clickhouse_sim.simulation.scenarios.sql import Link, Result
from clickhouse_sim.sql.session.context import CLI
from clickhouse_sim.sql.session.query_settings import insert_options
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.statements.parse import parse_statements
from clickhouse_sim.sql.text.lexer import tokens
from replica.api.commands import BlockOutcome, InsertOptions
from replica.api.errors import ClickHouseError, NetworkError
from replica.definition.sql_engine.syntax import parse, settings_of
from replica.protocol.quoting import abbreviated

Answer = Result | ClickHouseError


class Clients:
    """`link` connects a client to a replica, and `inserts block` goes to `table`."""

    def __init__(
        self, link: Callable[[str, str], Link], table: tuple[str, str], on_answer: Callable[[Step, Answer], None]
    ) -> None:
        self.unanswered: list[Step] = []
        self._link = link
        self._table = table
        self._on_answer = on_answer
        self._sessions: dict[str, Session] = {}
        self._pending: dict[str, asyncio.Task[str]] = {}

    async def ask(self, step: Step) -> str:
        """Send a line's request, and return its outcome."""
        self.unanswered.append(step)
        return await self._request(step)

    def begin(self, step: Step) -> None:
        self.unanswered.append(step)
        self.leave_pending(step, asyncio.create_task(self._request(step)))

    def leave_pending(self, step: Step, request: asyncio.Task[str]) -> None:
        self._pending[step.values["who"]] = request

    def take_pending(self, step: Step) -> asyncio.Task[str]:
        """Return the latest request that the line's client has begun. Raises ScenarioError."""
        try:
            return self._pending.pop(step.values["who"])
        except KeyError:
            raise ScenarioError(f"line {step.line}: {step.values['who']} has no pending request") from None

    def cancel(self, step: Step) -> None:
        if self.take_pending(step).cancel():
            self.unanswered.remove(self._unanswered_of(step.values["who"])[-1])

    def _unanswered_of(self, client: str) -> list[Step]:
        return [step for step in self.unanswered if step.values["who"] == client]

    async def _request(self, step: Step) -> str:
        client = step.values["who"]
        link, session = self._link(client, step.values["replica"]), self._sessions.setdefault(client, Session(CLI))
        if self._unanswered_of(client)[0] is not step:  # a session runs one statement at a time
            session = copy(session)
        answer: Answer
        try:
            if "sql" in step.values:
                answer = await link.run(step.values["sql"], session)
            else:
                answer = await link.send(self._table, _options(step), block_of(int(step.values["block"])))
        except ClickHouseError as problem:
            answer = problem
        self.unanswered.remove(step)
        self._on_answer(step, answer)
        return outcome_text(answer)


def check_request(step: Step) -> None:
    """Raise ScenarioError for invalid SQL or settings."""
    try:
        _options(step)
        if "sql" in step.values:
            parse_statements(step.values["sql"])
    except ClickHouseError as problem:
        raise ScenarioError(f"line {step.line}: {abbreviated(problem.message, 400)}") from problem


def outcome_text(answer: Answer) -> str:
    """Return the outcome of a request as a scenario expects it."""
    match answer:
        case NetworkError():
            return "unknown"
        case ClickHouseError():
            return f"refused ({answer.name})"
        case BlockOutcome():
            parts = ", ".join(part.part_name for part in answer.parts if part.part_name)
            return answer.status + (f" ({parts})" if parts else "")
        case QueryRows():
            return f"rows {answer.values()}" if answer.rows else "no rows"
    return "done"


def is_expected(outcome: str, expected: str) -> bool:
    if expected.startswith("rows "):
        return [each[0] for each in tokens(outcome)] == [each[0] for each in tokens(expected)]
    return expected in (outcome, outcome.partition(" (")[0])


def _options(step: Step) -> InsertOptions:
    settings = settings_of(parse(f"SET {step.values['settings']}")) if "settings" in step.values else {}
    return insert_options({"insert_deduplication_token": step.values.get("token", ""), **settings})
