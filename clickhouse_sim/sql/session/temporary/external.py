"""External data: tables that a client sends with one query (ClickHouse: ExternalTable.cpp)."""

from __future__ import annotations

import io
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

import pyarrow as pa

from clickhouse_sim.formats.insert_data import read_insert_data, read_native_blocks
from clickhouse_sim.formats.native.block import Block
from clickhouse_sim.sql.session.query_settings import engine_settings
from clickhouse_sim.sql.session.session import ContextChange, Session, checked_changes
from clickhouse_sim.sql.session.temporary.names import TEMPORARY_DATABASE
from replica.api.commands import ColumnDefinition, CreateMemoryTable
from replica.api.errors import BadArguments, ClickHouseError
from replica.definition.metadata.table_structure import compile_schema
from replica.definition.sql_engine.engine import connect
from replica.definition.sql_engine.rows import describe
from replica.protocol.quoting import backquote, string_literal
from replica.schema import TableSchema
from replica.storage.runtime.insert_memory import INSERT_MEMORY, Reservation


@dataclass(frozen=True, slots=True)
class ExternalTable:
    """`structure` is `name Type, …`. `data` is text in the `format`, or Native blocks."""

    name: str
    structure: str
    data: bytes | Sequence[Block]
    format: str = "Native"

    @classmethod
    def of_blocks(cls, name: str, blocks: Sequence[Block]) -> ExternalTable:
        """Raises BadArguments."""
        structures = {", ".join(f"{backquote(c.name)} {c.type}" for c in each.columns) for each in blocks}
        if len(structures) > 1:
            raise BadArguments(f"All blocks of the external table {name} must have the same columns")
        return cls(name, structures.pop(), [each for each in blocks if each.rows])

    def definition(self) -> CreateMemoryTable:
        with connect() as connection:
            columns = describe(connection, f"SELECT * FROM null({string_literal(self.structure)})")
        return CreateMemoryTable(TEMPORARY_DATABASE, self.name, tuple(ColumnDefinition(*each) for each in columns))

    def blocks(self, schema: TableSchema, settings: Mapping[str, str], memory: Reservation) -> Iterator[pa.Table]:
        if not self.data:
            return iter(())
        if isinstance(self.data, bytes):
            source = io.BytesIO(self.data)
            return read_insert_data(source, self.format, schema, (), settings, {}, strict=False, memory=memory)
        return read_native_blocks(iter(self.data), schema, schema, settings, memory)


@contextmanager
def external_tables(tables: Sequence[ExternalTable], session: Session, settings: Mapping[str, str]) -> Iterator[None]:
    """Keep the tables in the session during the block. They hide its own tables. Raises the errors of the data."""
    if not tables:
        yield
        return
    context = ContextChange(settings=checked_changes(settings)).applied_to(session.context)
    parsing = engine_settings(context.effective_settings)
    try:
        with INSERT_MEMORY.reservation() as memory, session.temporary.hidden([each.name for each in tables]):
            for table in tables:
                try:
                    session.temporary.execute(definition := table.definition())
                    schema = compile_schema(definition)
                    with session.temporary.insert(TEMPORARY_DATABASE, table.name, schema.arrow_schema) as sink:
                        for block in memory.kept(table.blocks(schema, parsing, memory)):
                            sink.send(block)
                except ClickHouseError as error:
                    raise type(error)(f"External table {table.name}: {error.message}") from None
            session.note_temporary_tables()
            yield
    finally:
        session.note_temporary_tables()
