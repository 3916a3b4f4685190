"""system.mutations: one row for each command of each mutation, with its progress on this server."""

from __future__ import annotations

from replica.api.errors import ClickHouseError
from replica.replication.mutations.commands import parse_commands
from replica.replication.state.mutations import Mutation
from replica.replication.state.replicated import TableState
from replica.replication.state.stored_table import StoredTable
from replica.server.system_tables.asked import Asked, SystemTable
from replica.server.system_tables.columns import Columns, Row

_COLUMNS = Columns.parse("""
    database String
    table String
    mutation_id String
    command String
    create_time DateTime
    finish_time DateTime
    block_numbers.partition_id Array(String)
    block_numbers.number Array(Int64)
    parts_in_progress_names Array(String)
    parts_to_do_names Array(String)
    parts_to_do Int64
    parts_postpone_reasons Map(String, String)
    is_done UInt8
    is_killed UInt8
    latest_failed_part String
    latest_fail_time DateTime
    latest_fail_reason String
    latest_fail_error_code_name String
""")


async def _rows(asked: Asked) -> list[Row]:
    rows = [(_row(table, each), each.entry.commands) for table in asked.tables for each in table.mutations]
    return await asked.share.environment.workers.run(
        "parse mutation", lambda: [{**row, "command": each} for row, text in rows for each in _commands(text)]
    )


def _commands(text: str) -> list[bytes]:
    try:
        commands = [command.text for command in parse_commands(text)]
    except ClickHouseError:
        commands = [text]  # it must be listed to be killed
    return [each.encode("utf-8", "backslashreplace") for each in commands]


def _row(table: StoredTable, mutation: Mutation) -> Row:
    to_do = [] if mutation.is_done else table.parts_to_do(mutation)
    running = [each for each in table.running.merges if each.is_mutation and not mutation.is_pending_for(each.part)]
    queue = table.queue if isinstance(table, TableState) else ()
    postponed = {
        str(source): queued.postpone_reason
        for queued in queue
        for source in queued.entry.source_parts
        if source in to_do and queued.postpone_reason and not queued.currently_executing
    }
    failure = table.failure_of(mutation)
    return {
        "database": table.database,
        "table": table.name,
        "mutation_id": mutation.id,
        "create_time": mutation.entry.create_time,
        "finish_time": int(mutation.finish_time),
        "block_numbers.partition_id": list(mutation.entry.block_numbers),
        "block_numbers.number": list(mutation.entry.block_numbers.values()),
        "parts_in_progress_names": [
            str(part.name) for each in running for part in each.sources if part.name in to_do
        ],
        "parts_to_do_names": list(map(str, to_do)),
        "parts_to_do": len(to_do),
        "parts_postpone_reasons": sorted(postponed.items()),
        "is_done": int(mutation.is_done),
        "latest_failed_part": str(failure.part) if failure else "",
        "latest_fail_time": int(failure.time) if failure else 0,
        "latest_fail_reason": failure.reason.encode("utf-8", "backslashreplace") if failure else "",
        "latest_fail_error_code_name": failure.error.name if failure else "",
    }


MUTATIONS = SystemTable(_COLUMNS, _rows)
