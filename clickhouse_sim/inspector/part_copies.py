"""Verify the parts of a local cluster that a remedy may fetch or leave as the only copy. Files are only read."""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator
from contextlib import suppress
from pathlib import Path

from clickhouse_sim.inspector.model.decoding import decode_tables
from clickhouse_sim.inspector.sources.snapshot import Row, Snapshot
from replica.api.errors import ClickHouseError
from replica.storage.parts.file_names import table_folder
from replica.storage.parts.part_codec import ArrowCodec, ParquetCodec
from replica.storage.parts.part_files import checked_header
from replica.storage.parts.stored_names import stored_path
from replica.storage.runtime.environment import PartFiles


def verified_copies(
    snapshot: Snapshot, name: str, root: Path, current: Callable[[], Container[tuple[str, str, str]] | None]
) -> list[Row]:
    """Return `ServerReport.verified` for the server `name`, whose data directory is `root`.

    `current` returns the (database, table, part) that the server lists now, or None if it is stopped. A part that it
    has removed meanwhile is left out, like one that cannot be read, as in a container.
    """
    rows = list(_verified(snapshot, name, root))
    listed = current() if any(row["is_damaged"] for row in rows) else None
    return [row for row in rows if listed is None or (row["database"], row["table"], row["name"]) in listed]


def _verified(snapshot: Snapshot, name: str, root: Path) -> Iterator[Row]:
    for table in decode_tables(snapshot):
        holder = next(
            (replica for replica in table.replicas if replica.name == name and table.is_chsim(replica)), None
        )
        if holder is None or holder.table_name is None or len(table.replicas) == 1:
            continue
        database, table_name = holder.table_name
        for part in holder.registered:
            with suppress(OSError):
                is_damaged = _is_damaged(stored_path(root, table_folder(database, table_name)), str(part))
                yield {"database": database, "table": table_name, "name": str(part), "is_damaged": is_damaged}


def _is_damaged(folder: Path, part: str) -> bool:
    """Raises OSError if the table's directory or a file cannot be read."""
    folder.stat()
    try:
        files = {file.name: file.read_bytes() for file in (folder / part).iterdir()}
        codec = ArrowCodec() if any(name.endswith(".arrow") for name in files) else ParquetCodec()
        checked_header(PartFiles(tuple(files.items())), codec)
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError, ClickHouseError):
        return True
    return False
