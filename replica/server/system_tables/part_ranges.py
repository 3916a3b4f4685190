"""The columns of system.parts that follow from a part's rows. A part is read once, when one is first asked for.

ClickHouse keeps them in the part's min-max index and `ttl.txt` (IMergeTreeDataPart.cpp, `getMinMaxDate`).
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa

from replica.api.errors import ClickHouseError
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.metadata.ttl import placement_rules
from replica.replication.state.stored_table import StoredTable
from replica.schema import Column, Kind
from replica.storage.parts.current_rows import batches_as_current
from replica.storage.parts.part_files import BATCH_ROWS
from replica.storage.parts.part_store import PartState, StoredPart
from replica.storage.parts.row_mask import ROW_EXISTS
from replica.storage.runtime.environment import PartCodec, PartFiles

RANGE_COLUMNS = frozenset(
    (
        *("min_date", "max_date", "min_time", "max_time"),
        *(f"{kind}_ttl_info.{field}" for kind in ("move", "recompression") for field in ("expression", "min", "max")),
    )
)

_PLACEMENT = re.compile(r"\b(TO DISK|TO VOLUME|RECOMPRESS)\b")
_TICKS = {"s": 1, "ms": 10**3, "us": 10**6, "ns": 10**9}


async def ranges_of(table: StoredTable, part: StoredPart, *, strict: bool) -> Mapping[str, Any] | None:
    """Return the values that are not 0 or empty, or None to leave out an inactive part that cannot be read.

    A corrupted part must not look as if it were from 1970: it raises ClickHouseError if `strict`, or else has NULLs.
    """
    structure, ttl, environment = table.structure, table.definition.ttl, table.environment
    if not part.rows or (_time_column(structure) is None and not _PLACEMENT.search(ttl)):
        return {}
    if part.ranges is None or part.ranges[0] != ttl:
        try:
            job = partial(_ranges, await table.store.files(part.name), structure, ttl, environment.codec)
            part.ranges = ttl, await environment.workers.run("scan", job)
        except ClickHouseError as problem:
            if not strict:
                return dict.fromkeys(RANGE_COLUMNS)
            if part.state is not PartState.ACTIVE:
                return None
            raise type(problem)(
                f"Cannot read the dates of part {part.name} of {table.full_name}: {problem.message}. Run CHECK TABLE"
            ) from None
    return part.ranges[1]


def _time_column(structure: TableStructure) -> Column | None:
    """Return the only Date that the partition key reads or, if it reads none, the only DateTime or DateTime64.

    ClickHouse: MergeTreeData.cpp, `checkPartitionKeyAndInitMinMax`.
    """
    names = {name for each in structure.partition_key.key.expressions for name in each.columns}
    columns = [each for each in structure.schema.columns if each.name in names]
    found = [each for each in columns if each.type.text == "Date"]
    found = found or [each for each in columns if each.type.text.startswith("DateTime")]
    return found[0] if len(found) == 1 else None


def _ranges(files: PartFiles, structure: TableStructure, ttl: str, codec: PartCodec) -> dict[str, Any]:
    schema, column = structure.schema, _time_column(structure)
    rules = placement_rules(ttl, schema)
    names = [column.name] if column and not rules else schema.stored.names
    rows = pa.concat_tables(batches_as_current(files, schema, codec, [*names, ROW_EXISTS], BATCH_ROWS))
    row: dict[str, Any] = {}
    if column is not None:
        values = rows[column.name]
        if column.type.kind is Kind.DATE:
            days = values.cast(pa.int32()).to_numpy()
            row.update(min_date=int(days.min()), max_date=int(days.max()))
        else:
            ticks = values.cast(pa.int64()).to_numpy()
            seconds = np.sign(ticks) * (np.abs(ticks) // _TICKS[values.type.unit])
            row.update(min_time=int(seconds.min()) % 2**32, max_time=int(seconds.max()) % 2**32)
    for kind, rule in rules:
        times = np.clip(rule.times(rows), 0, 2**32 - 1)
        for field, value in (("expression", rule.name), ("min", int(times.min())), ("max", int(times.max()))):
            row.setdefault(f"{kind}_ttl_info.{field}", []).append(value)
    return row
