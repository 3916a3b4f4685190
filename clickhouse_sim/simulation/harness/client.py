"""The simulated client and server endpoint. Requests and responses cross the network as bytes."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple, Protocol

import pyarrow as pa

from clickhouse_sim.simulation.harness.recording import Recording
from clickhouse_sim.simulation.model.row_text import row_text
from clickhouse_sim.simulation.world.fault_state import ClientBehavior
from clickhouse_sim.simulation.world.network import Answer, Network
from clickhouse_sim.simulation.world.peers import table_from_bytes, table_to_bytes
from replica.api.commands import BlockOutcome, Command, InsertOptions, InsertStatus, from_json, to_json
from replica.api.errors import BadArguments, ClickHouseError, NetworkError
from replica.api.rows import InsertBlock, Scan
from replica.dedup.tokens import SourceToken
from replica.server.service.server import DEFAULT_DATABASE, Server
from replica.storage.runtime.environment import Chance

LONGEST_WAY_SECONDS = 15
"""A message is never longer on its way: a statement that was not answered has come by then, or never will."""

_PORT = 9000
_HANG_UP_SECONDS = tuple(milliseconds / 1000 for milliseconds in (*range(1, 40), *range(40, 200, 5), 1000))


def endpoint_of(replica: str) -> str:
    """The address at which a replica answers clients."""
    return f"{replica}:{_PORT}"


Answered = Callable[[InsertOptions, BlockOutcome], None]
"""Called with the options and outcome of an insert when the server responds."""


def answer_with(server: Server, answered: Answered = lambda options, outcome: None) -> Answer:
    """Return the request handler of a server's endpoint. The network serializes its errors."""

    async def answer(question: bytes) -> bytes:
        header, _, payload = question.partition(b"\n")
        record = json.loads(header)
        match record["what"]:
            case "execute":
                return json.dumps(await server.execute(from_json(record["command"]))).encode()
            case "insert":
                options = from_json(record["options"])
                number = record["source_number"]
                assert isinstance(options, InsertOptions)
                outcome = await server.insert(
                    InsertBlock(record["database"], record["table"], options, number, table_from_bytes(payload))
                )
                answered(options, outcome)
                return to_json(outcome).encode()
            case "insert together":
                tokens = [SourceToken(rows, by_user) for rows, by_user in record["tokens"]]
                outcome = await server.insert_together(
                    DEFAULT_DATABASE, record["table"], InsertOptions(), tokens, table_from_bytes(payload)
                )
                answered(InsertOptions(async_insert=True), outcome)  # it is a batch of asynchronous inserts
                return to_json(outcome).encode()
            case "select":
                rows = await server.scan(Scan(DEFAULT_DATABASE, record["table"], ["k"], sequential_consistency=True))
                return table_to_bytes(rows)
            case unknown:
                raise BadArguments(f"a simulated server is not asked to {unknown}")

    return answer


class InsertClient(Protocol):
    """A client that inserts blocks, such as `SimulatedClient`."""

    async def insert(
        self, replica: str, table: str, options: InsertOptions, block: pa.Table, source_number: int = 0
    ) -> BlockOutcome: ...

    async def insert_together(
        self, replica: str, table: str, tokens: Sequence[SourceToken], block: pa.Table
    ) -> BlockOutcome: ...


def cut_short(answer: Answer, chance: Chance, client_behavior: ClientBehavior) -> Answer:
    """Wrap a handler so that, while clients disconnect early, each request is cancelled after a random time."""

    async def answer_while_they_wait(question: bytes) -> bytes:
        if not client_behavior.hangs_up:
            return await answer(question)
        seconds = chance.choose("a client hangs up after", _HANG_UP_SECONDS)
        try:
            async with asyncio.timeout(seconds):
                return await answer(question)
        except TimeoutError:
            raise NetworkError(f"the client has hung up after {seconds:g} s") from None

    return answer_while_they_wait


class SimulatedClient:
    """One client machine. Every request has a deadline, after which its outcome is unknown.

    Inserts follow the shared `ClientBehavior`.
    """

    def __init__(
        self,
        name: str,
        network: Network,
        deadline_seconds: float,
        client_behavior: ClientBehavior,
        recording: Recording | None = None,
    ) -> None:
        self.name = name
        self._network = network
        self._deadline_seconds = deadline_seconds
        self._client_behavior = client_behavior
        self._recording = recording

    async def execute(self, replica: str, command: Command) -> list[dict[str, Any]]:
        """Execute a command on a replica. Raises ClickHouseError, which is NetworkError after a timeout."""
        with self._recorded(replica, json.loads(to_json(command))):
            header = {"what": "execute", "command": to_json(command)}
            return list(json.loads(await self._ask(replica, header, b"", self._deadline_seconds)))

    async def try_execute(self, replica: str, command: Command) -> bool:
        """Return whether the command is known to have succeeded."""
        try:
            await self.execute(replica, command)
        except ClickHouseError:
            return False
        return True

    async def execute_until_done(self, replica: str, command: Command) -> None:
        """Retry until it succeeds, each time after the previous request can no longer arrive."""
        while not await self.try_execute(replica, command):
            await asyncio.sleep(LONGEST_WAY_SECONDS)

    async def settled_keys(self, replica: str, table: str) -> list[int]:
        """`SELECT k` with `select_sequential_consistency`. Raises as `execute`."""
        asked = {"what": "select", "table": table}
        with self._recorded(replica, asked) as answered:
            rows = table_from_bytes(await self._ask(replica, asked, b"", self._deadline_seconds))
            answered(_Ending("ok", f"{rows.num_rows} rows"))
            return list(rows.column("k").to_pylist())

    async def insert(
        self,
        replica: str,
        table: str,
        options: InsertOptions,
        block: pa.Table,
        source_number: int = 0,
        *,
        database: str = DEFAULT_DATABASE,
    ) -> BlockOutcome:
        """Insert a block. Raises ClickHouseError; after NetworkError for a timeout, the block may be stored or
        not."""
        header = {"what": "insert", "table": table, "options": to_json(options), "source_number": source_number}
        header["database"] = database
        return await self._outcome(replica, header, block)

    async def insert_together(
        self, replica: str, table: str, tokens: Sequence[SourceToken], block: pa.Table
    ) -> BlockOutcome:
        """Several inserts in one block, each with its token; raises as `insert`."""
        listed = [(token.rows, token.by_user) for token in tokens]
        header = {"what": "insert together", "table": table, "tokens": listed}
        return await self._outcome(replica, header, block)

    async def _outcome(self, replica: str, header: dict[str, Any], block: pa.Table) -> BlockOutcome:
        description = {"what": "insert", "into": header["table"], "rows": _ends(block)}
        with self._recorded(replica, description) as answered:
            deadline = min(self._deadline_seconds, self._client_behavior.timeout_seconds)
            times = 1 + self._client_behavior.sends_twice
            outcome = from_json(await self._ask(replica, header, table_to_bytes(block), deadline, times))
            assert isinstance(outcome, BlockOutcome)
            answered(_ending(outcome))
            return outcome

    async def _ask(
        self, replica: str, header: dict[str, Any], payload: bytes, deadline_seconds: float, times: int = 1
    ) -> bytes:
        question = json.dumps(header).encode() + b"\n" + payload
        try:
            async with asyncio.timeout(deadline_seconds):
                return await self._network.ask(self.name, endpoint_of(replica), header["what"], question, times=times)
        except TimeoutError:
            raise NetworkError(f"no answer from {replica} within {deadline_seconds:g} s") from None

    @contextmanager
    def _recorded(self, replica: str, asked: dict[str, Any]) -> Iterator[Callable[[_Ending], None]]:
        """Record the operation of the `with` block; it may report how the operation ends."""
        if self._recording is None:
            yield lambda ending: None
            return
        operation = self._recording.begin(self.name, replica, asked)
        endings = [_Ending("ok", "")]
        try:
            yield endings.append
        except NetworkError as problem:
            endings.append(_Ending("unknown", problem.message))
            raise
        except ClickHouseError as problem:
            endings.append(_Ending("fail", f"{problem.message} ({problem.name})"))
            raise
        except asyncio.CancelledError:
            endings.append(_Ending("unknown", "the client stopped waiting"))
            raise
        finally:
            self._recording.end(operation, *endings[-1])


class _Ending(NamedTuple):
    """The arguments of `Recording.end`."""

    outcome: str
    answer: str
    status: InsertStatus | None = None


_OUTCOMES = {
    InsertStatus.STORED: "ok",
    InsertStatus.DUPLICATE: "ok",
    InsertStatus.QUEUED: "unknown",
    InsertStatus.NOT_STORED: "fail",
    InsertStatus.UNKNOWN: "unknown",
}


def _ending(outcome: BlockOutcome) -> _Ending:
    """Return the outcome of an insert, with the status of each part as the answer."""
    fates = ", ".join(f"{part.status.value} {part.part_name}".rstrip() for part in outcome.parts)
    return _Ending(_OUTCOMES[outcome.status], fates, outcome.status)


def _ends(block: pa.Table) -> str:
    """Return the first and the last row, which are enough to know a block again."""
    rows = block.to_pylist()
    return " … ".join(row_text(row.values()) for row in (rows[:1] + rows[1:][-1:]))
