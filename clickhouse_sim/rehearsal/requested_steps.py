"""Turns the options of `chsim rehearse` into the steps to rehearse."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from clickhouse_sim.inspector.diagnosis.findings import Finding
from clickhouse_sim.inspector.diagnosis.remedies.steps import Action, Step, Type
from clickhouse_sim.inspector.model.ddl import Database
from clickhouse_sim.inspector.model.table import Table
from clickhouse_sim.rehearsal.database import DatabaseRehearsal
from clickhouse_sim.rehearsal.table import TableRehearsal
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.statements.parse import parse_script
from clickhouse_sim.sql.text.script import split_script
from replica.api.errors import ClickHouseError, NotImplementedInModel
from replica.protocol.plurals import listed


class BadRequest(Exception):
    """The options do not fit the cluster. The message says what to change."""


@dataclass(frozen=True, slots=True)
class StepRequest:
    """The `statements` of --sql, and the options that the other fields are named after."""

    statements: Sequence[str]
    replica: str | None
    start: Sequence[str]
    confirm: Sequence[str]


def split_statements(sql: str) -> list[str]:
    """Return the statements of --sql. Raises BadRequest if it is not valid SQL."""
    try:
        parse_script(sql, Session().context)
    except NotImplementedInModel:
        pass  # it may be valid in ClickHouse, so there is no verdict instead
    except ClickHouseError as error:
        raise BadRequest(f"--sql: {error.message}") from None
    return [f"{each.sql} {each.data or ''}".strip() for each in split_script(sql)]


def table_steps(rehearsal: TableRehearsal, request: StepRequest) -> list[Step]:
    """Return the steps for a table: those of --start, then the statements or else the proposed remedy.

    For example, `--start r2 --sql "SYSTEM START FETCHES"` starts r2, and runs the statement on a running replica
    that is stuck. With --replica, every statement runs on that replica, even a proposed one. Raises BadRequest.
    """
    table = rehearsal.waits.table
    _require_known_replicas(table, request)
    running = [replica.name for replica in table.replicas if replica.is_running]
    if wrong := [name for name in request.start if name in running]:
        raise BadRequest(f"--start: {wrong[0]} is already running. To restart it, use SYSTEM RESTART REPLICA.")

    starts = [Step(Type.START_SERVER, name) for name in dict.fromkeys(request.start)]
    steps = list(starts)
    if not request.statements:
        steps += (step for step in rehearsal.proposed_steps() if step not in starts)
    started = [step.replica for step in steps if step.action is Action.START]
    if request.replica and request.replica not in (*running, *started):
        raise BadRequest(f"{request.replica} is not running. Add --start {request.replica}, or use another replica.")
    if request.statements:
        replica = _default_replica(rehearsal, running, started)
        steps += (Step(Type.STATEMENT, replica, text=statement) for statement in request.statements)
    return _with_statements_on(request.replica, steps) if request.replica else steps


def _require_known_replicas(table: Table, request: StepRequest) -> None:
    """Raise BadRequest if --replica, --start or --confirm names a replica that the table does not have."""
    known = [replica.name for replica in table.replicas]
    confirmed = (label.partition(":")[2] for label in request.confirm if ":" in label)
    for name in (request.replica, *request.start, *confirmed):
        if name is not None and name not in known:
            raise BadRequest(
                f"The znodes have no replica {name}, so it cannot be simulated. The replicas are {listed(known, 10)}."
            )


def _default_replica(rehearsal: TableRehearsal, running: list[str], started: list[str]) -> str:
    """Choose where the statements run: on a running replica with a problem, any running one, or a started one."""
    stuck = [explanation.replica for explanation in rehearsal.explanations]
    stuck += (finding.replica for finding in rehearsal.findings)
    candidates = [name for name in stuck if name in running] + running + started
    if not candidates:
        raise BadRequest("No replica is running. Start one with --start.")
    return candidates[0]


def _with_statements_on(replica: str, steps: list[Step]) -> list[Step]:
    return [replace(step, replica=replica) if step.action is Action.SQL else step for step in steps]


def unshared_steps(finding: Finding, request: StepRequest) -> Sequence[Step]:
    """Return the statements, or else the finding's remedy, for copies of a table that share no znodes."""
    replica = request.replica or finding.replica
    return [Step(Type.STATEMENT, replica, text=statement) for statement in request.statements] or finding.steps


def database_steps(rehearsal: DatabaseRehearsal, request: StepRequest) -> list[Step]:
    """Return the steps for a database, which name its replicas by their hosts. Otherwise as `table_steps`."""
    database = rehearsal.database
    stuck = {finding.replica for finding in rehearsal.findings}
    stuck_first = sorted(database.all_replicas, key=lambda replica: replica.name not in stuck)
    running = [replica.host for replica in stuck_first if replica.is_running]
    started = list(dict.fromkeys(_host_of(database, name) for name in request.start))
    if wrong := [name for name in started if name in running]:
        raise BadRequest(f"--start: {wrong[0]} is already running.")

    starts = [Step(Type.START_SERVER, name) for name in started]
    if not request.statements:
        if request.replica:
            raise BadRequest("For a database, --replica needs --sql: the proposed steps name their servers.")
        return starts + [step for step in rehearsal.proposed_steps() if step not in starts]
    available = running + started
    host = _host_of(database, request.replica) if request.replica else next(iter(available), "")
    if host not in available:
        raise BadRequest("The statements need a running replica. Start one with --start.")
    return starts + [Step(Type.STATEMENT, host, text=statement) for statement in request.statements]


def _host_of(database: Database, name: str) -> str:
    found = database.named(name)
    if len(found) != 1:
        names = listed((replica.name for replica in database.all_replicas), 10)
        raise BadRequest(f"{name} is not one of the replicas {names}.")
    return found[0].host
