"""Decide whether real servers can repeat a finding of the model, and how many that takes."""

from __future__ import annotations

from collections.abc import Sequence

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.verify.history.observation import Observation
from clickhouse_sim.verify.history.schedule import Schedule
from clickhouse_sim.verify.history.statements import Hit, Statement, is_detach
from clickhouse_sim.verify.judge.judgement import Judgement
from clickhouse_sim.verify.options import Options
from replica.api.commands import Mutate, OptimizeTable, SyncReplica
from replica.api.fault_points import Point

_PORTS = (8123, 8124, 8125)


def confirming_servers(options: Options, cells: Schedule, judgement: Judgement, seen: Observation) -> tuple[str, ...]:
    """Return example addresses for `--against`, or none if the run needs the model or was on real servers."""
    if options.against or not _can_deploy(options, seen) or not _can_inject(cells, judgement, seen):
        return ()
    statements = seen.history.statements
    needs_move = _needs_move(statements, judgement)
    if needs_move and options.routing == "round-robin" and not all(statement.is_http for statement in statements):
        return ()  # the proxy routes native connections, not their queries
    has_distributed_ddl = any(statement.is_distributed_ddl for statement in statements)
    needs_two = (
        needs_move or judgement.is_due_to_lag or has_distributed_ddl or seen.conditions.others.on_other_replica
    )
    count = 2 if needs_two and len(seen.topology.servers) != 1 else 1
    urls = tuple(f"http://localhost:{port}" for port in _PORTS if port != options.port)
    return urls[:count]


def _can_deploy(options: Options, seen: Observation) -> bool:
    """Return True if `--against` accepts such a cluster. It refuses shards, and Replicated and Shared databases."""
    if len(seen.topology.shards) > 1 or options.deployment != "default":
        return False
    return not any(statement.is_logged_ddl for statement in seen.history.statements)


def _can_inject(cells: Schedule, judgement: Judgement, seen: Observation) -> bool:
    """Return True if a proxy can bring about the faults, the order of rows and the lag that the finding needs."""
    if any(cell.fault.needs_model for cell in cells):
        return False
    conditions = seen.conditions
    spans_copy = conditions.others.in_flight and seen.hits[0].statement.is_copy
    if spans_copy or conditions.others.commits_after or conditions.others.within_swap:
        return False  # the proxy cannot hold the insert open
    if any(hit.attempt and not hit.statement.is_insert for hit in seen.hits):
        return False  # a CREATE failed between its two steps
    if any(_is_inside_insert(hit, judgement) for hit in seen.hits):
        return False
    if any(attempt.is_flushed_as_one and len(attempt.flushed_with) > 1 for attempt in seen.attempts):
        return False  # the proxy does not control which inserts share a flush
    if judgement.is_due_to_order or seen.conditions.lag.mutated_part:
        return False
    return not (judgement.is_due_to_lag and _needs_fine_lag(seen.history.statements))


def _is_inside_insert(hit: Hit, judgement: Judgement) -> bool:
    """Return True if the fault came between two steps of an insert. A proxy can act only before or after all."""
    fault, attempt = hit.injection.fault, hit.attempt
    if attempt is None:
        return False
    if fault.is_late:  # after its SELECT
        return bool(hit.statement.reads) and hit.is_overtaken
    if fault.point is Point.AFTER_COMMIT and len(attempt.parts()) > 1:
        return True
    return fault.point in (Point.AFTER_COMMIT, Point.BEFORE_QUORUM) and attempt.has_quorum and judgement.is_due_to_lag


def _needs_move(statements: Sequence[Statement], judgement: Judgement) -> bool:
    """Return True if the program changed servers, and the finding may depend on that."""
    has_moved = len({statement.replica for statement in statements}) > 1
    return has_moved and (judgement.is_due_to_lag or any(map(_uses_local_state, statements)))


def _uses_local_state(statement: Statement) -> bool:
    is_unreplicated = any(attempt.stored() and not attempt.paths for attempt in statement.attempts)
    return bool(is_unreplicated or statement.local_reads or statement.changes_session)


def _needs_fine_lag(statements: Sequence[Statement]) -> bool:
    """Return True if only the model can lag like this.

    A real server can stop only a table's whole queue, and must start it for any statement that waits.
    """
    for reader in statements:
        if reader.is_interrupted:
            return True
        for table, writes in reader.stale.items():
            if any(is_detach(command) or isinstance(command, OptimizeTable) for command in reader.commands):
                return True
            if any(
                _waits_for(table, reader.replica, other) for other in statements[writes[-1].number : reader.number]
            ):
                return True
    return False


def _waits_for(table: str, replica: str, statement: Statement) -> bool:
    if any(attempt.has_quorum and attempt.table == table for attempt in statement.attempts):
        return True
    for command in statement.commands:
        is_named = f"{getattr(command, 'database', '')}.{getattr(command, 'table', '')}" == table
        if is_named and (statement.kind is Kind.CHANGE or isinstance(command, SyncReplica)):
            level = command.mutations_sync if isinstance(command, Mutate) else getattr(command, "alter_sync", 1)
            return level > 1 or (level == 1 and (statement.replica == replica or statement.is_distributed_ddl))
    return False
