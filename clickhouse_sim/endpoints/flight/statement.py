"""Run one statement of the command line, and report its servers and results to the client."""

from __future__ import annotations

import io
import json
import uuid
from collections.abc import Collection, Sequence
from contextlib import AbstractContextManager, ExitStack, closing
from dataclasses import dataclass, replace
from functools import cached_property

import pyarrow as pa

from clickhouse_sim.client.script import Reply, ScriptRequest
from clickhouse_sim.endpoints.flight.blocks import (
    outcome_notes,
    outcome_text,
    outcome_values,
    require_stored,
    retry_advice,
)
from clickhouse_sim.endpoints.flight.connection import Connection
from clickhouse_sim.endpoints.flight.rows import replies
from clickhouse_sim.endpoints.service import Service
from clickhouse_sim.sql.execute.implied import Logged, creates_replicated_table, is_sharded
from clickhouse_sim.sql.execute.request import Client, Request, result_failure, run_request
from clickhouse_sim.sql.execute.results import Executed, ExecutedOnCluster, PendingInsert, Result
from clickhouse_sim.sql.execute.temporary_routing import is_temporary
from clickhouse_sim.sql.servers import Member, Replica, Servers
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.session import ContextChange, Session
from clickhouse_sim.sql.statements.alter.optimize import OPTIMIZE_COLUMNS
from clickhouse_sim.sql.statements.insert.insert import InsertData
from clickhouse_sim.sql.statements.parse import Parsed
from clickhouse_sim.sql.text.script import StatementText
from replica.api.causes import caused_by
from replica.api.commands import (
    BlockOutcome,
    Command,
    CreateDatabase,
    Definition,
    DropDatabase,
    DropDetached,
    DropTable,
    FetchPartition,
    Mutate,
    OptimizeTable,
    RenameTable,
    SyncReplica,
)
from replica.api.commands.entities import CreateEntities, DropEntities
from replica.api.errors import ClickHouseError

_SYNCING = "Still waiting for the queue of {}: run chsim queue to see the pending entries and their postpone reasons."


class ScriptStatement(Client):
    """Construct it after `Reply.STATEMENT`, whose response it waits for."""

    def __init__(self, service: Service, connection: Connection, request: ScriptRequest) -> None:
        self._service = service
        self._connection = connection
        self._request = request
        response = json.loads(connection.receive())
        self._traces: list[str] = response["traces"]
        self._paused: list[str] = response["paused"]
        self._stopped: list[str] = response["stopped"]
        self._servers = _RunningServers(service.servers, {*self._paused, *self._stopped})
        self._local = service.servers.local()
        self._cancellation = Cancellation()
        self._outcome: BlockOutcome | None = None  # of the current insert's last block

    def run(self, text: StatementText, session: Session, data: InsertData) -> None:
        """Raises ClickHouseError."""
        query_id = str(uuid.uuid4())
        with (
            caused_by(self._traces),
            self._connection.cancelling(self._cancellation),
            self._service.observer() as observer,
            ExitStack() as registration,
        ):
            progress = registration.enter_context(self._service.queries.register(query_id, self._cancellation))
            observer.client, self.registration = self, registration
            request = Request(
                source=io.BytesIO(text.with_data.encode(errors="surrogateescape")),
                settings=self._request.settings,
                query_id=query_id,
                separate_data=data,
                pinned=self._request.pinned,
                observer=observer,
                progress=progress,
            )
            response = run_request(request, session, self._servers)
            if failure := result_failure(response, observer):
                raise failure
            if response.rows is not None:
                formats = (response.statement.format, self._request.output_format)
                with closing(replies(response.rows, *formats, response.summary)) as pieces:
                    for reply, content in pieces:
                        self._connection.send(reply, content)
        if any(isinstance(step, ContextChange) for step in response.statement.steps):
            self._connection.send_record(Reply.SESSION, sql=text.sql, database=session.context.database)

    def has_left(self) -> bool:
        return self._connection.has_left()

    def is_cancelled(self) -> bool:
        return self._cancellation.is_cancelled

    def cut_off(self, error: ClickHouseError) -> None:
        self._connection.fail(error)

    def begins(self, statement: Parsed) -> None:
        if any(isinstance(step, SyncReplica) for step in statement.steps):
            self._connection.send_text(Reply.SLOW, _SYNCING.format(self._local.name))

    def before_block(self, insert: PendingInsert, block: pa.Table) -> None:
        number = self._outcome.source_number + 1 if self._outcome else 0
        advice = retry_advice(insert.options, self._outcome)
        self._connection.send_record(Reply.BLOCK, number=number, rows=block.num_rows, advice=advice)
        self._connection.receive()

    def after_block(self, insert: PendingInsert, outcome: BlockOutcome) -> None:
        self._outcome = outcome
        # An empty block ends a foreground insert. It has no record if no shard had rows left to send.
        is_end = outcome.source_number and not outcome.rows and not outcome.shards
        self._connection.send_record(
            Reply.OUTCOME,
            values=None if is_end else outcome_values(outcome),
            result=outcome_text(outcome),
            has_failed=outcome.failure() is not None,
            advice=retry_advice(insert.options, outcome),
        )
        require_stored(insert.options, outcome)

    def report(self, result: Result) -> None:
        match result:
            case PendingInsert():
                self._report_insert()
            case ExecutedOnCluster():
                self._report_servers(result)
            case Executed():
                self._report_command(result)
                if isinstance(result.command, Logged) and is_sharded(self._servers):
                    self._note(f"The statement ran on shard {self._local.shard} only.")

    def _report_insert(self) -> None:
        if self._outcome:
            for note in outcome_notes(self._outcome):
                self._note(note)
        elif not self._request.sends_blocks:  # `chsim insert` prints its own totals
            self._note("There were no rows to insert.")
        self._outcome = None

    def _report_command(self, result: Executed) -> None:
        done = f"Done on {self._local.name}"
        if is_temporary(result.command):
            self._note("Done; a temporary table exists only in this session.")
        elif isinstance(result.command, OptimizeTable):
            rows = [[row[column] for column in OPTIMIZE_COLUMNS] for row in result.rows]
            self._connection.send_record(Reply.LISTING, columns=OPTIMIZE_COLUMNS, rows=rows)
        elif isinstance(result.command, Mutate):
            name = result.rows[0]["mutation_id"]
            if name and not result.command.mutations_sync:
                self._note(
                    f"Mutation {name} runs in the background: see system.mutations, or use mutations_sync = 1."
                )
            else:
                self._note(f"{done}.")
        elif isinstance(result.command, DropDetached | FetchPartition):
            self._note(f"{done}; each replica has its own detached parts.")
        elif isinstance(result.command, Logged):
            for row in result.rows:
                if "warning" in row:
                    self._note(f"Warning: {row['warning']}.")
            self._note(f"{done}; any other replicas will apply it from the replication log.")
        else:
            self._note(f"{done}; a SYSTEM statement affects one server only.")

    def _report_servers(self, result: ExecutedOnCluster) -> None:
        """List the servers that ran the command, and name those that did not. Raises the first error."""
        database, table = (getattr(result.command, key, "") for key in ("database", "table"))
        errors = {each.replica: each.error for each in result.outcomes if each.error is not None}
        rows = [(each.replica, database, table, each.error.message if each.error else "") for each in result.outcomes]
        self._connection.send_record(Reply.LISTING, columns=("replica", "database", "table", "error"), rows=rows)
        subject = table or database or ", ".join(getattr(result.command, "names", ())) or "The server"
        not_done = f"{subject} was not {_participle(result.command)}"
        if errors:
            first = next(iter(errors.values()))
            raise type(first)(f"{not_done} on {', '.join(errors)}: {first.message}")
        for name in result.absent:
            if result.is_queued:
                self._note(
                    f"{name} has not executed the statement yet. It is queued: see system.distributed_ddl_queue."
                )
            else:
                reason, cure = self._absence(name)
                repeat = _how_to_repeat(result.command, name)
                self._note(f"{not_done} on {name}, which {reason}. Run `chsim {cure}`, then {repeat}.")

    def _absence(self, name: str) -> tuple[str, str]:
        """Return why a server was not reached, and the command that changes that."""
        if name in self._paused:
            return "is paused", f"resume {name}"
        if name in self._stopped:
            return "is not running", f"start {name}"
        return f"{self._local.name} cannot reach", "heal"

    def _note(self, sentence: str) -> None:
        self._connection.send_text(Reply.NOTE, sentence)


@dataclass(frozen=True)
class _RunningServers:
    """The cluster without the servers that the client knows to be `down`. See `Servers`.

    A server cannot see that a container is paused: it still accepts connections, and then never responds.
    """

    servers: Servers
    down: Collection[str]

    def local(self) -> Member:
        return self.servers.local()

    def members(self) -> Sequence[Member]:
        return self._members

    @cached_property
    def _members(self) -> list[Member]:
        return [replace(each, address="") if each.name in self.down else each for each in self.servers.members()]

    def connect(self, member: Member) -> AbstractContextManager[Replica]:
        return self.servers.connect(member)


def _how_to_repeat(command: Command, replica: str) -> str:
    """Return the step that gives one replica the effect of a command that it has missed."""
    if not creates_replicated_table(command):
        return f"repeat the statement with `chsim sql --replica {replica}`"
    repeat = "repeat the CREATE with IF NOT EXISTS"  # on all replicas, so that it takes their UUID
    if getattr(command, "or_replace", False):
        return f"drop the old table with `chsim sql --replica {replica}`, and {repeat} instead of OR REPLACE"
    return repeat


def _participle(command: Command) -> str:
    if isinstance(command, RenameTable):
        return "renamed"
    if isinstance(command, Definition | CreateDatabase | CreateEntities):
        return "created"
    return "dropped" if isinstance(command, DropTable | DropDatabase | DropEntities) else "altered"
