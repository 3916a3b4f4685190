"""Implementation of `chsim sql`: print the dispatcher's results."""

from __future__ import annotations

import io
from collections.abc import Callable
from contextlib import AbstractContextManager, closing, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO

import pyarrow as pa

from clickhouse_sim.cli.actions.query import show_replies
from clickhouse_sim.cli.actions.servers import FlightServers, adopt_configuration
from clickhouse_sim.cli.actions.writable import explaining_coordinator_outage, reporting_slow_insert
from clickhouse_sim.cli.output.listing import Listing
from clickhouse_sim.cli.output.messages import narrate, reporting_if_slow
from clickhouse_sim.cli.output.outcomes import (
    UNANSWERED,
    narrate_deduplication,
    reporting_unknown_status,
    require_stored,
    retry_advice,
    show_outcome,
)
from clickhouse_sim.cli.output.render import PrintRecord, Renderer
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.cluster.runtime import Condition
from clickhouse_sim.sql.execute.client_output import replies
from clickhouse_sim.sql.execute.dispatch import Dispatcher
from clickhouse_sim.sql.execute.implied import Logged, is_sharded
from clickhouse_sim.sql.execute.progress import Progress, reported
from clickhouse_sim.sql.execute.results import Executed, ExecutedOnCluster, PendingInsert
from clickhouse_sim.sql.execute.temporary_routing import is_temporary
from clickhouse_sim.sql.query.results.answer import NO_ROWS
from clickhouse_sim.sql.query.results.result import QueryResult
from clickhouse_sim.sql.servers import BlockSink, Member
from clickhouse_sim.sql.session.context import cli_profile
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.statements.alter.optimize import OPTIMIZE_COLUMNS
from clickhouse_sim.sql.statements.create.functions import stored_functions
from clickhouse_sim.sql.statements.insert.insert import InsertStatement
from clickhouse_sim.sql.statements.parse import Parsed, first_words, parse_script
from clickhouse_sim.terminal.standard_streams import standard_input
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
    SyncReplica,
)
from replica.api.commands.entities import CreateEntities, DropEntities
from replica.protocol.plurals import counted

_SYNCING = "Still waiting for the queue of {}: run chsim queue to see the pending entries and their postpone reasons."


def run_sql(text: str, folder: Path, replica: str | None, renderer: Renderer, *, trace: bool = False) -> None:
    """Run a script in a new session."""
    SqlClient(folder, replica, renderer, standard_input, trace=trace).run(text)


class SqlClient:
    """A session of `chsim sql`. `data` supplies the rows of an INSERT without inline data."""

    def __init__(
        self,
        folder: Path,
        replica: str | None,
        renderer: Renderer,
        data: Callable[[], BinaryIO],
        *,
        trace: bool = False,
    ) -> None:
        self.cluster = Cluster(ClusterFolder(folder))
        self.replica = replica
        self.renderer = renderer
        configured = adopt_configuration(self.cluster.folder)
        self.session = Session(cli_profile(configured))
        self.session.context = replace(self.session.context, warn=narrate)
        self._data = data
        self._is_traced = trace

    def run(self, text: str) -> None:
        """Parse all statements, then run them in order until one fails."""
        script = parse_script(text, replace(self.session.context, functions=self._functions))
        for number, parsed in enumerate(script, start=1):
            try:
                with (
                    explaining_coordinator_outage(self.cluster),
                    closing(FlightServers(self.cluster, self.replica)) as servers,
                    reported(parsed, servers) as (statement, progress),
                    self._block_records() as print_block,
                ):
                    self._run(statement, servers, progress, print_block)
            except BaseException:
                if len(script) > 1:
                    narrate(_which_failed(text, number))
                raise

    def _block_records(self) -> AbstractContextManager[PrintRecord]:
        """Yield the function that prints the record of an inserted block, and trace the statement if requested."""
        if not self._is_traced:
            return nullcontext(self.renderer.record)
        from clickhouse_sim.cli.actions.trace import tracing

        return tracing(self.cluster, self.renderer, self.renderer.record)

    def _functions(self) -> dict[str, str]:
        with closing(FlightServers(self.cluster, self.replica)) as servers:
            return stored_functions(servers)

    def _run(self, parsed: Parsed, servers: FlightServers, progress: Progress, print_block: PrintRecord) -> None:
        local = servers.local()
        needs_data = any(isinstance(step, InsertStatement) for step in parsed.steps)
        data = self._data() if needs_data else io.BytesIO()
        dispatcher = Dispatcher(servers, self.session, data, progress.cancellation, pinned=self.replica is not None)
        syncs = any(isinstance(step, SyncReplica) for step in parsed.steps)
        waiting = reporting_if_slow(_SYNCING.format(local.name)) if syncs else nullcontext()
        with waiting, closing(dispatcher.execute(parsed)) as results:
            for result in results:
                match result:
                    case QueryResult():
                        with closing(replies(result, parsed.format, self.renderer.format, progress.summary)) as shown:
                            show_replies(shown, self.renderer)
                    case PendingInsert():
                        self._insert(result, local, progress, print_block)
                    case ExecutedOnCluster():
                        self._show_outcomes(result)
                    case Executed():
                        self._show_executed(result, local)
                        if isinstance(result.command, Logged) and is_sharded(servers):
                            narrate(f"The statement ran on shard {local.shard} only.")

    def _insert(self, insert: PendingInsert, local: Member, progress: Progress, print_block: PrintRecord) -> None:
        outcomes: list[BlockOutcome] = []

        def send(sink: BlockSink, block: pa.Table) -> None:
            progress.cancellation.check()
            try:
                with (
                    reporting_unknown_status(len(outcomes), block.num_rows, print_block),
                    reporting_slow_insert(self.cluster, local.name, local.address),
                ):
                    outcomes.append(sink.send(block))
            except UNANSWERED:
                narrate(f"The rows may or may not have been stored; {retry_advice(insert.options, None)}.")
                raise
            show_outcome(outcomes[-1], print_block)
            require_stored(insert.options, outcomes[-1])
            progress.summary.add_written(block)

        insert.run(send)
        if outcomes:
            narrate_deduplication(outcomes[-1])
        else:
            narrate("There were no rows to insert.")

    def _show_executed(self, result: Executed, local: Member) -> None:
        if is_temporary(result.command):
            narrate("Done; a temporary table exists only in this session.")
        elif isinstance(result.command, OptimizeTable):
            rows = [tuple(row[column] for column in OPTIMIZE_COLUMNS) for row in result.rows]
            self.renderer.listing(Listing(OPTIMIZE_COLUMNS, rows, when_empty=NO_ROWS))
        elif isinstance(result.command, Mutate):
            name = result.rows[0]["mutation_id"]
            if name and not result.command.mutations_sync:
                narrate(f"Mutation {name} runs in the background: see system.mutations, or use mutations_sync = 1.")
            else:
                narrate(f"Done on {local.name}.")
        elif isinstance(result.command, DropDetached | FetchPartition):
            narrate(f"Done on {local.name}; each replica has its own detached parts.")
        elif isinstance(result.command, Logged):
            for row in result.rows:
                if "warning" in row:
                    narrate(f"Warning: {row['warning']}.")
            narrate(f"Done on {local.name}; any other replicas will apply it from the replication log.")
        else:
            narrate(f"Done on {local.name}; a SYSTEM statement affects one server only.")

    def _show_outcomes(self, result: ExecutedOnCluster) -> None:
        database, table = (getattr(result.command, key, "") for key in ("database", "table"))
        errors = {each.replica: each.error.message for each in result.outcomes if each.error is not None}
        rows = [(each.replica, database, table, errors.get(each.replica, "")) for each in result.outcomes]
        self.renderer.listing(Listing(("replica", "database", "table", "error"), rows))
        name = table or database or ", ".join(getattr(result.command, "names", ())) or "The server"
        not_done = f"{name} was not {_participle(result.command)}"
        if errors:
            raise ClusterError(f"{not_done} on {', '.join(errors)}: {next(iter(errors.values()))}")
        for name in result.absent:
            if result.is_queued:
                narrate(f"{name} has not executed the statement yet. It is queued: see system.distributed_ddl_queue.")
                continue
            is_paused = self.cluster.member(name).condition is Condition.PAUSED
            state, cure = ("paused", "resume") if is_paused else ("not running", "start")
            narrate(
                f"{not_done} on {name}, which is {state}. Run `chsim {cure} {name}`, then repeat the statement "
                f"with `chsim sql --replica {name}`."
            )


def _participle(command: Command) -> str:
    if isinstance(command, Definition | CreateDatabase | CreateEntities):
        return "created"
    return "dropped" if isinstance(command, DropTable | DropDatabase | DropEntities) else "altered"


def _which_failed(text: str, number: int) -> str:
    beginnings = first_words(text)
    left = len(beginnings) - number
    after = f"; {counted(left, 'statement')} after it did not run" if left else ""
    return f"Statement {number} of {len(beginnings)} failed ({beginnings[number - 1]}){after}."
