"""Have a replica run a script, and print its replies. `client/script.py` has the protocol."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

import pyarrow as pa

from clickhouse_sim.access.secret import InvalidSecret
from clickhouse_sim.cli.actions.writable import explaining_coordinator_outage, reporting_slow_insert
from clickhouse_sim.cli.output.lines import WIDTH, wrapped
from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cli.output.messages import narrate, reporting_if_slow, row_count
from clickhouse_sim.cli.output.render import PrintRecord, Renderer
from clickhouse_sim.cli.output.screen import write
from clickhouse_sim.client.flight import EndpointClient, Exchange
from clickhouse_sim.client.script import Input, Reply, ScriptRequest
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.runtime import Condition
from clickhouse_sim.formats.chunked_file import arriving_chunks
from clickhouse_sim.sql.query.results.answer import NO_ROWS, decode_answer
from clickhouse_sim.terminal.escaping import printable
from clickhouse_sim.terminal.standard_streams import standard_input
from replica.api.causes import CAUSES
from replica.api.errors import Aborted, ClickHouseError, NetworkError, TimeoutExceeded, error_from_json
from replica.protocol.plurals import counted

UNKNOWN = "unknown"
"""The status of a block that may or may not have been stored."""

_START_SECONDS = 1.0

Messages = Iterator[tuple[Reply, bytes]]


def run_sql(text: str, folder: Path, replica: str | None, renderer: Renderer, *, trace: bool = False) -> None:
    """Run a script in a new session. An INSERT without inline data reads standard input."""

    def chunks() -> Iterator[bytes]:
        yield from arriving_chunks(standard_input())

    cluster = Cluster(ClusterFolder(folder))
    request = ScriptRequest(renderer.format, pinned=replica is not None)
    Script(cluster, cluster.chosen_replica(replica), renderer, request, chunks(), is_traced=trace).run(text)


def start_engine_of(folder: Path, replica: str | None) -> None:
    """Let a replica load its SQL engine in the background. Otherwise its first statement waits for that."""
    with suppress(ClickHouseError, ClusterError, InvalidSecret):  # the statement will report it
        name, address = Cluster(ClusterFolder(folder)).chosen_replica(replica)
        with EndpointClient(address, _START_SECONDS, name=name) as client:
            client.start_engine()


@dataclass
class Script:
    """One script on its way to a `replica`, which is a name and an address.

    `rows` are read only when an INSERT needs them. `print_block` prints the record of each block, by default as a
    document of its own, and `on_block` sees the values of those that a trace leaves out too.
    """

    cluster: Cluster
    replica: tuple[str, str]
    renderer: Renderer
    request: ScriptRequest
    rows: Iterator[bytes] | Iterator[pa.Table] = field(default_factory=lambda: iter(()))
    is_traced: bool = False
    print_block: PrintRecord | None = None
    on_block: Callable[[Mapping[str, Any], bool], None] = lambda values, has_failed: None
    on_session_change: Callable[..., None] = lambda sql, database: None
    advice: str = field(default="", init=False)  # what a retry of the latest insert would do
    _input_error: ClickHouseError | None = field(default=None, init=False)

    def run(self, text: str) -> None:
        """Run the statements in order until one fails. Raises ClickHouseError and ClusterError."""
        name, address = self.replica
        with (
            explaining_coordinator_outage(self.cluster),
            EndpointClient(address, name=name) as client,
            client.exchange(asdict(self.request)) as exchange,
        ):
            exchange.send(Input.DATA.value + text.encode(errors="surrogateescape"))
            messages = self._messages(exchange)
            statement = self._follow(exchange, messages, self.renderer.record)  # the notes of the parser
            while statement:
                statement = self._run_statement(statement, exchange, messages)

    def _messages(self, exchange: Exchange) -> Messages:
        """Handle the replies that can come at any time, and yield those that mark the script's progress."""
        for message in exchange:
            reply, content = Reply(message[:1]), message[1:]
            if reply is Reply.ERROR:
                if self._input_error and self._input_error.to_json() == content.decode():
                    raise self._input_error  # only our own copy knows its row
                raise error_from_json(content.decode())
            if reply is Reply.INPUT:
                self._send_input(exchange)
            elif reply in (Reply.STATEMENT, Reply.BLOCK, Reply.OUTCOME, Reply.SLOW, Reply.SESSION):
                yield reply, content
            else:
                self._show(reply, content)

    def _run_statement(self, statement: dict[str, Any], exchange: Exchange, messages: Messages) -> dict[str, Any]:
        """Let the replica run the statement that it has announced. Return the next one, if there is any."""
        print_block = self.print_block or self.renderer.record
        try:
            with ExitStack() as stack:
                if self.is_traced:
                    from clickhouse_sim.cli.actions.trace import tracing

                    print_block = stack.enter_context(tracing(self.cluster, self.renderer, print_block))
                response = {"traces": CAUSES.get(), **self._absent_replicas()}
                exchange.send(Input.DATA.value + json.dumps(response).encode())
                return self._follow(exchange, messages, print_block)
        except BaseException:
            if statement["count"] > 1:
                narrate(_which_failed(**statement))
            raise

    def _absent_replicas(self) -> dict[str, list[str]]:
        states = [self.cluster.member(name) for name in self.cluster.folder.settings().replica_names]
        paused = [each.name for each in states if each.condition is Condition.PAUSED]
        stopped = [each.name for each in states if not each.running and each.name not in paused]
        return {"paused": paused, "stopped": stopped}

    def _follow(self, exchange: Exchange, messages: Messages, print_block: PrintRecord) -> dict[str, Any]:
        """Handle the replies up to the next statement, and return that. It is empty at the end of the script."""
        with ExitStack() as stack:
            for reply, content in messages:
                match reply:
                    case Reply.STATEMENT:
                        return dict(json.loads(content))
                    case Reply.BLOCK:
                        self._store_block(json.loads(content), exchange, messages, print_block)
                    case Reply.SLOW:
                        stack.enter_context(reporting_if_slow(_text(content)))
                    case Reply.SESSION:
                        self.on_session_change(**json.loads(content))
        return {}

    def _send_input(self, exchange: Exchange) -> None:
        try:
            rows = next(self.rows, b"")
            if isinstance(rows, bytes):
                exchange.send(Input.DATA.value + rows)
            else:
                exchange.send_block(rows)
        except ClickHouseError as error:
            self._input_error = error
            exchange.send(Input.ERROR.value + error.to_json().encode())  # for the replica's system.query_log

    def _store_block(
        self, block: Mapping[str, Any], exchange: Exchange, messages: Messages, print_block: PrintRecord
    ) -> None:
        """Let the replica store the block that it has announced, and print the outcome."""

        def show(values: Mapping[str, Any], result: str, has_failed: bool) -> None:
            self.on_block(values, has_failed)
            print_block(values, _block_text(values, result))

        self.advice = block["advice"]
        try:
            with reporting_slow_insert(self.cluster, *self.replica):
                exchange.send(Input.DATA.value)
                outcome = self._await_outcome(messages)
        except (NetworkError, Aborted, TimeoutExceeded, KeyboardInterrupt) as end:
            why = end.message if isinstance(end, ClickHouseError) else "interrupted before the server responded"
            show(_unknown_block(block["number"], block["rows"]), f"{UNKNOWN}: {why}", has_failed=True)
            if not self.request.sends_blocks:  # `chsim insert` says this with its totals
                narrate(f"The rows may or may not have been stored; {self.advice}.")
            raise
        self.advice = outcome["advice"]
        if outcome["values"]:
            show(outcome["values"], outcome["result"], outcome["has_failed"])

    def _await_outcome(self, messages: Messages) -> dict[str, Any]:
        reply, content = next(messages, (None, b""))
        if reply is not Reply.OUTCOME:
            raise NetworkError(f"{self.replica[0]} ended the insert without a response")
        return dict(json.loads(content))

    def _show(self, reply: Reply, content: bytes) -> None:
        """Print a result or a note. On a terminal, control characters are escaped."""
        match reply:
            case Reply.NOTE:
                narrate(_text(content))
            case Reply.LISTING:
                self.renderer.listing(Listing(**json.loads(content), when_empty=NO_ROWS))
            case Reply.ROWS:
                answer = decode_answer(content)
                self.renderer.listing(Listing(answer.columns, answer.rows, null="NULL", when_empty=NO_ROWS))
            case Reply.TEXT:
                self.renderer.formatted(content)
            case Reply.DATA:
                write(printable(_text(content)) if sys.stdout.isatty() else content)


def _text(content: bytes) -> str:
    return content.decode(errors="surrogateescape")


def _unknown_block(number: int, rows: int) -> dict[str, Any]:
    """Return a record with the fields of one that the replica has reported."""
    return {
        "block": number,
        "rows": rows,
        "status": UNKNOWN,
        "deduplication": "",
        "data_hash_computations": 0,
        "parts": [],
        "views": [],
    }


def _block_text(values: Mapping[str, Any], result: str) -> str:
    prefix = f"block {values['block']:>4}  {row_count(values['rows'], 9)}  "
    return "\n".join(wrapped(result, WIDTH, prefix)) or prefix


def _which_failed(number: int, count: int, beginning: str) -> str:
    after = f"; {counted(count - number, 'statement')} after it did not run" if number < count else ""
    return f"Statement {number} of {count} failed ({beginning}){after}."
