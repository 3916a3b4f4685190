"""CHECK TABLE (`checkDataNext`). A replicated table also queues the repair of a broken part."""

from __future__ import annotations

from functools import partial
from typing import Any

from replica.api.commands import CheckTable
from replica.api.errors import ChecksumDoesntMatch, CorruptedData, NoSuchDataPart
from replica.protocol.part_name import PartName
from replica.replication.partition_commands.meant_partition import meant_partition
from replica.replication.state.stored_table import StoredTable
from replica.storage.parts.part_files import unchanged_data


async def check_table(table: StoredTable, command: CheckTable) -> list[dict[str, Any]]:
    """Raises BadDataPartName, NoSuchDataPart, and the errors of a partition value."""
    meant = await meant_partition(table, command.partition, command.partition_id)
    parts = [each for each in table.store.active_parts() if meant in (None, each.name.partition_id)]
    if command.part and not (parts := [each for each in parts if each.name == PartName.parse(command.part)]):
        raise NoSuchDataPart(f"No such data part {command.part!r} to check in table {table.full_name}")
    rows = []
    for part in parts:
        message = ""
        try:
            with table.reading(part.name):
                files = await table.store.files(part.name)
                job = partial(unchanged_data, files, table.environment.codec, part.header, part.checksums)
                await table.environment.workers.run("check part", job)
        except (ChecksumDoesntMatch, CorruptedData, NoSuchDataPart) as problem:
            if isinstance(problem, NoSuchDataPart) and table.store.get(part.name) is None:
                continue  # dropped meanwhile
            message = problem.message
        rows.append({"part_path": str(part.name), "is_passed": int(not message), "message": message})
    return rows
