"""Wait for the hosts of a task in the DDL queue or in a database's log (DistributedQueryStatusSource.cpp)."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from clickhouse_sim.sql.execute.results import DdlOutcome
from clickhouse_sim.sql.servers import Replica
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import amount, checked_settings
from clickhouse_sim.sql.statements.parse import Parsed
from replica.api.commands import AwaitDdl
from replica.api.errors import TimeoutExceeded
from replica.cluster.ddl_queue.entry import ExecutionStatus
from replica.definition.sql_engine.syntax import settings_of, walk

_MODE, _TIMEOUT = "distributed_ddl_output_mode", "distributed_ddl_task_timeout"
_OF_THE_LOG = ("distributed_ddl", "allow_distributed_ddl", "database_replicated", "ignore_on_cluster")
_REQUEST_SECONDS = 1.0  # between checks for cancellation


@dataclass(frozen=True, slots=True)
class AwaitedTask:
    """`rows` are those of `AwaitDdl`; there are none if the client does not wait. A database has no `port`."""

    path: str
    port: int
    rows: Sequence[dict[str, Any]]
    seconds: float

    def in_state(self, *states: str) -> list[dict[str, Any]]:
        return [row for row in self.rows if row["state"] in states]

    def with_remaining(self) -> list[tuple[dict[str, Any], int]]:
        """Return the rows in the order of the result, each with its `num_hosts_remaining`."""
        finished, late = self.in_state("finished"), self.in_state("waiting", "active", "offline")
        remaining = [*range(len(self.rows) - 1, len(late) - 1, -1), *[len(late)] * len(late)]
        return list(zip((*finished, *late), remaining, strict=True))

    def outcomes(self) -> list[DdlOutcome]:
        finished = self.in_state("finished")
        return [DdlOutcome(row["host"], ExecutionStatus(row["code"], row["message"]).error()) for row in finished]


def with_inner_settings(parsed: Parsed) -> Context:
    """The SETTINGS at the end of a CREATE belong to its engine or its SELECT, but may be meant for the queue."""
    clauses = (node for node in walk(parsed.tree) if node["type"] == "SetQuery")
    found = {
        name: text for each in clauses for name, text in settings_of(each).items() if name.startswith(_OF_THE_LOG)
    }
    return replace(parsed.context, settings={**parsed.context.settings, **checked_settings(found)})


def awaited_task(
    replica: Replica, queued: dict[str, Any], hosts: Sequence[str], context: Context, cancellation: Cancellation
) -> AwaitedTask:
    timeout = amount(context.settings.get(_TIMEOUT, "180"))
    request = AwaitDdl(
        queued["task"],
        tuple(hosts),
        only_active=output_mode(context).endswith("only_active"),
        log=queued.get("log", ""),
    )
    task, left = AwaitedTask(queued["path"], queued.get("port", 0), (), timeout), math.inf if timeout < 0 else timeout
    while left > 0:
        cancellation.check()
        task = replace(task, rows=replica.execute(replace(request, seconds=min(left, _REQUEST_SECONDS))))
        left = left - _REQUEST_SECONDS if task.in_state("waiting", "active") else 0
    return task


def output_mode(context: Context) -> str:
    return context.settings.get(_MODE, "throw")


def check_timeout(task: AwaitedTask, context: Context) -> None:
    if task.in_state("waiting", "active") and output_mode(context).startswith(("throw", "none")):
        late = [row["host"] for row in task.in_state("waiting", "active", "offline")]
        kind, view = ("Distributed", "distributed_ddl_queue") if task.port else ("ReplicatedDatabase", "clusters")
        raise TimeoutExceeded(
            f"{kind} DDL task {task.path} is not finished on {len(late)} of {len(task.rows)} hosts "
            f"({len(task.in_state('active'))} of them are currently executing the task, "
            f"{len(task.in_state('offline'))} are inactive). They are going to execute the query in background. "
            f"Was waiting for {task.seconds:g} seconds, which is longer than distributed_ddl_task_timeout. "
            f"Do not repeat the statement: see system.{view} for {', '.join(late)}"
        )


def skips_stopped(context: Context) -> bool:
    """Unless a setting says otherwise, `chsim sql` does not wait for servers that it knows to be down."""
    return context.profile.ddl_on_cluster and not context.settings.keys() & {_MODE, _TIMEOUT}
