"""Our parts in ClickHouse's format on the engine's disk, and tables that are attached over hard links to them.

The engine writes each part once, into a scratch table. A table is attached with the parts' real names and levels,
which virtual columns and FINAL depend on.
"""

from __future__ import annotations

import re
import uuid
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count

import numpy as np
import pyarrow as pa

from clickhouse_sim.sql.query.mirror.objects import LARGE_ROWS, Mirrored, Part
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.port import Connection
from replica.definition.sql_engine.rows import insert_blocks
from replica.definition.sql_engine.syntax import children, parse, to_sql
from replica.protocol.part_name import PartName
from replica.storage.parts.row_mask import ROW_EXISTS, existing

SCRATCH_DATABASE = "`@chsim`"

_BATCH_ROWS, _BATCH_PARTS = 1_000_000, 1000
_KEPT_BLOCKS = 100
_UNCOMPRESSED_ROWS = 2_000_000  # compression takes a quarter of a load's time, and only a larger table needs it
_TRANSIENT = re.compile(r"ABORTED|MEMORY_LIMIT\w+|TIMEOUT\w+|NOT_ENOUGH_SPACE|CANNOT_\w+_FILE\w*|\w+_EXCEPTION|")
_numbers = count(1)


class DefinitionRefused(Exception):
    """The engine cannot hold a table as it is defined. chsim 0.1.0 accepted some that ClickHouse does not."""

    def __init__(self, table: Mirrored) -> None:
        self.definition = table.definition


@contextmanager
def attaching(table: Mirrored) -> Iterator[None]:
    """Turn the errors that a MergeTree table's definition causes into DefinitionRefused."""
    try:
        yield
    except ClickHouseError as error:
        if not table.parts or _TRANSIENT.fullmatch(error.name):
            raise
        raise DefinitionRefused(table) from error


@dataclass(frozen=True, slots=True)
class PartFolder:
    path: str
    size: int


def batches(parts: Sequence[Part]) -> Iterator[list[Part]]:
    """Group parts for reading, whole and narrowed ones apart.

    This bounds the memory of a load by the size of a batch or of the largest part.
    """
    batch: list[Part] = []
    rows = 0
    for part in sorted(parts, key=lambda part: part.is_narrowed):
        is_full = rows + part.rows > _BATCH_ROWS or len(batch) == _BATCH_PARTS
        if batch and (is_full or part.is_narrowed != batch[0].is_narrowed):
            yield batch
            batch, rows = [], 0
        batch.append(part)
        rows += part.rows
    if batch:
        yield batch


class Scratch:
    """The table in which the engine writes the parts of one name. It stays while it is small, for the next insert."""

    def __init__(self) -> None:
        self._definition = self._name = self._folder = ""
        self._blocks = self._rows = 0

    @contextmanager
    def holding(
        self, connection: Connection, table: Mirrored, parts: Sequence[tuple[Part, pa.Table]], *, alone: bool = False
    ) -> Iterator[tuple[str, list[str]]]:
        """Insert the rows of each part, and yield the table's name and the parts' folders.

        With `alone`, the table has no other parts.
        """
        names = [name for name in table.schema.names if name in parts[0][1].column_names]
        definition = _narrowed(table, names)
        if sum(part.rows for part in table.listed) <= _UNCOMPRESSED_ROWS:
            definition += ", default_compression_codec = 'NONE'"
        if alone or definition != self._definition:
            self.drop(connection)
            name = f"{SCRATCH_DATABASE}.`{next(_numbers)}`"
            statement, self._folder = _attachment(name, table.kind, definition)
            with attaching(table):
                connection.query(f"CREATE DATABASE IF NOT EXISTS {SCRATCH_DATABASE} ENGINE = Atomic; {statement}")
            self._name = name
        self._definition = ""  # after a failure, the next block number is not known
        try:
            insert_blocks(connection, self._name, [rows.select(names) for _, rows in parts], table.schema)
            numbered = enumerate(parts, self._blocks + 1)
            yield self._name, [f"{self._folder}/{part.name.partition_id}_{n}_{n}_0" for n, (part, _) in numbered]
            self._blocks += len(parts)
            self._rows += sum(rows.num_rows for _, rows in parts)
            if not alone and self._blocks < _KEPT_BLOCKS and self._rows < LARGE_ROWS:
                self._definition = definition
        finally:
            if not self._definition:
                self.drop(connection)

    def drop(self, connection: Connection) -> None:
        name, self._name, self._definition, self._blocks, self._rows = self._name, "", "", 0, 0
        if name:
            connection.query(f"DROP TABLE {name}")


def write_parts(
    connection: Connection,
    scratch: Scratch,
    table: Mirrored,
    parts: Sequence[Part],
    rows: Sequence[pa.Table],
    *,
    keeps_masks: bool,
) -> Iterator[tuple[Part, PartFolder]]:
    """Write parts of a table, given the same columns of each. Raises the engine's errors.

    Unless it `keeps_masks`, masked rows are left out, because only a mutation can make the engine write a mask.
    """
    plain, masked = [], []
    for part, each in zip(parts, rows, strict=True):
        if not part.is_masked:
            plain.append((part, each))
        elif not keeps_masks and (kept := existing(each, table.schema)).num_rows:
            plain.append((part, kept))
        else:
            masked.append((part, each))
    if plain:
        with scratch.holding(connection, table, plain) as (_, written):
            yield from _keep(connection, table, plain, written)
    for part, each in masked:
        with scratch.holding(connection, table, [(part, each)], alone=True) as (name, written):
            bits = np.packbits(each[ROW_EXISTS].to_numpy(), bitorder="little").tobytes().hex()
            byte = f"reinterpretAsUInt8(substring(x'{bits}', intDiv(_part_offset, 8) + 1, 1))"
            connection.query(f"DELETE FROM {name} WHERE NOT bitTest({byte}, _part_offset % 8)")
            yield from _keep(connection, table, [(part, each)], [f"{written[0]}_2"])


def attach_statement(
    connection: Connection, name: str, table: Mirrored, paths: Mapping[PartName, str]
) -> tuple[str, str]:
    """Link parts into a new data folder. Return the statement that attaches the table, and that folder."""
    statement, folder = _attachment(name, table.kind, table.definition)
    connection.link({f"{folder}/{part}": path for part, path in paths.items()})
    return statement, folder


def _attachment(name: str, kind: str, definition: str) -> tuple[str, str]:
    """ATTACH accepts existing parts, and definitions that need a setting to be created."""
    identity = uuid.UUID(int=next(_numbers))
    return f"ATTACH {kind} {name} UUID '{identity}' {definition}", f"data/store/000/{identity}"


def _narrowed(table: Mirrored, names: Sequence[str]) -> str:
    """Return the table's definition without its other stored columns."""
    if not (others := set(table.schema.names) - set(names)):
        return table.definition
    tree = parse(f"CREATE TABLE t {table.definition}")
    columns = children(tree["columns_list"], "columns")
    columns[:] = [column for column in columns if column["name"] not in others]
    return to_sql(tree).removeprefix("CREATE TABLE t ")


def _keep(
    connection: Connection, table: Mirrored, parts: Sequence[tuple[Part, pa.Table]], written: Sequence[str]
) -> Iterator[tuple[Part, PartFolder]]:
    paths = [f"parts/{next(_numbers)}" for _ in parts]
    found = connection.link(dict(zip(paths, written, strict=True)))
    for (part, given), path, (rows, size) in zip(parts, paths, found, strict=True):
        if rows != given.num_rows:
            raise DefinitionRefused(table)  # the engine puts these rows into other partitions
        if part.uuid:
            connection.set_part_uuid(path, part.uuid)
        yield part, PartFolder(path, size)
