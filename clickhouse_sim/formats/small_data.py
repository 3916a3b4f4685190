"""A fast path that has the SQL engine parse a small INSERT in one query, without a temporary table."""

from __future__ import annotations

import re
from collections.abc import Mapping

import pyarrow as pa

from clickhouse_sim.formats.native.block import blocks_in
from clickhouse_sim.formats.staging import WHOLE_RESULT, definition_of
from replica.api.errors import Aborted, ClickHouseError, TimeoutExceeded
from replica.definition.sql_engine.arrow_export import survives_arrow
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import select_plain_rows
from replica.protocol.quoting import string_literal
from replica.schema import Column, TableSchema

MAX_BYTES = 2**15  # fewer than the 65,409 rows at which a parser starts another chunk
_CHUNK_SETTINGS = re.compile("block_(size|limits|wait)|chunk")
_ROW_FORMATS = re.compile(
    r"(csv|tsv|tabseparated|rowbinary|jsoncompacteachrow)(withnames(andtypes)?)?|jsoneachrow|jsonlines|jsonl|ndjson"
)


def single_chunk(data: bytes, format: str, listed: TableSchema, settings: Mapping[str, str]) -> pa.Table | None:
    """Return the rows that `Staging` would return as its only chunk, or None if it must parse the data itself.

    That includes invalid data, so that the client gets the error of an INSERT, and defaults that read other columns
    or a dictionary.
    """
    if len(data) > MAX_BYTES or any(map(_CHUNK_SETTINGS.search, settings)) or any(map(_needs_table, listed.columns)):
        return None
    structure = ", ".join(definition_of(column, "DEFAULT") for column in listed.columns)
    arguments = f"{string_literal(format)}, {string_literal(structure)}, x'{data.hex()}'"
    try:
        if not _has_one_chunk(data, format.lower()):
            return None
        with connect() as connection:
            return select_plain_rows(connection, f"format({arguments})", listed, {**settings, **WHOLE_RESULT})
    except (Aborted, TimeoutExceeded):
        raise
    except ClickHouseError:
        return None


def _has_one_chunk(data: bytes, format: str) -> bool:
    return len(list(blocks_in(data))) == 1 if format == "native" else bool(_ROW_FORMATS.fullmatch(format))


def _needs_table(column: Column) -> bool:
    """Only an INSERT compares the array lengths of a Nested."""
    return "." in column.name or not survives_arrow(column.type)
