"""Chooses the one table or database that a rehearsal is about, and reads it with the detail that it needs."""

from __future__ import annotations

from collections.abc import Callable

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import Finding
from clickhouse_sim.inspector.model.ddl import Database
from clickhouse_sim.inspector.sources.capture import Detail
from clickhouse_sim.rehearsal.database import DatabaseRehearsal, stalls
from clickhouse_sim.rehearsal.requested_steps import BadRequest
from clickhouse_sim.rehearsal.table import TableRehearsal, rehearsals_of
from replica.api.errors import UnknownTable
from replica.protocol.plurals import listed

Diagnose = Callable[[str | None, Detail], Diagnosis]
"""Reads the cluster: everything for None, or else the tables and databases of a name or a path."""


def select(
    name: str | None, diagnose: Diagnose, notify: Callable[[str], None]
) -> TableRehearsal | DatabaseRehearsal | Finding:
    """Return the rehearsal that `name` selects, or the finding for copies of a table that share no znodes.

    `notify` gets a sentence if a stalled database is passed over. Raises BadRequest, and UnknownTable.
    """
    overview = diagnose(name, Detail.DIAGNOSIS)
    if database := _chosen_database(overview, notify):
        return _read_database(database, diagnose)
    if unshared := _chosen_unshared_table(overview):
        return unshared
    rehearsal = _chosen_table(overview, overview)
    path = rehearsal.waits.table.path
    # Reading one path again would hide that servers have the table elsewhere, or without znodes.
    if path not in overview.snapshot.tables or rehearsal.is_misconfigured:
        return rehearsal
    # The old log entries, which show what was merged and dropped, are read only for the chosen table.
    return _chosen_table(diagnose(path, Detail.EVERYTHING), overview)


def _read_database(chosen: Database, diagnose: Diagnose) -> DatabaseRehearsal:
    """Read the database with every detail.

    The remedy for a server without the database needs its tables, and only the name selects those too.
    """
    is_missing = any(replica.is_running and not replica.server for replica in chosen.replicas)
    scope = chosen.name if chosen.name and is_missing else chosen.path
    diagnosis = diagnose(scope, Detail.EVERYTHING)
    for database in diagnosis.databases:
        if database.path == chosen.path:
            return DatabaseRehearsal(diagnosis, database)
    raise UnknownTable(f"no znodes found for database {chosen.path}")


def _chosen_database(diagnosis: Diagnosis, notify: Callable[[str], None]) -> Database | None:
    """Return the database to rehearse, or None for a table.

    A stalled database is chosen, unless it was not named and exactly one table has a problem. If nothing has a
    problem, a database is chosen only if it was named or there is no table.
    """
    if not diagnosis.databases:
        return None
    is_named = diagnosis.snapshot.named_database or any(
        database.path == diagnosis.snapshot.scope.rstrip("/") for database in diagnosis.databases
    )
    tables = [table for table in rehearsals_of(diagnosis) if table.has_problem]
    candidates = [database for database in diagnosis.databases if stalls(diagnosis, database)]
    if candidates and len(tables) == 1 and not is_named:
        notify(f"The database at {candidates[0].path} is stalled too. To rehearse it, give its name or its path.")
        return None
    if not (candidates or tables) and (is_named or not diagnosis.tables):
        candidates = diagnosis.databases
    if len(candidates) > 1:
        paths = listed((database.path for database in candidates), 5)
        raise BadRequest(f"A rehearsal takes one database or table. Give its name or its path: {paths}.")
    return next(iter(candidates), None)


def _chosen_unshared_table(diagnosis: Diagnosis) -> Finding | None:
    """Return the finding for copies without znodes here, unless a table with znodes has a problem."""
    if any(table.has_problem for table in rehearsals_of(diagnosis)):
        return None
    findings = [disaster.finding for disaster in diagnosis.comparison.disasters]
    if len(names := sorted({found.table for found in findings})) > 1:
        raise BadRequest(f"A rehearsal takes one table. Give its name: {listed(names, 5)}.")
    return next(iter(findings), None)


def _chosen_table(diagnosis: Diagnosis, overview: Diagnosis) -> TableRehearsal:
    """Return the only table with a problem, or else the only table. Raises BadRequest."""
    rehearsals = rehearsals_of(diagnosis, overview)
    candidates = [each for each in rehearsals if each.has_problem] or rehearsals
    if not candidates and (unread := diagnosis.snapshot.unsearched):
        raise BadRequest(f"A rehearsal needs the znodes, and {listed(unread)} was not read. See `chsim check`.")
    if not candidates:
        raise BadRequest(
            "No replicated table was found in the znodes, and other tables cannot be rehearsed. See `chsim check`."
        )
    if len(candidates) > 1:
        paths = listed((each.waits.table.path for each in candidates), 5)
        raise BadRequest(f"A rehearsal takes one table of one shard. Give its name or its path: {paths}.")
    return candidates[0]
