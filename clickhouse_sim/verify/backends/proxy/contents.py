"""Read the owned tables on every server, in a form that can be compared between runs."""

from __future__ import annotations

import io
import json
import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace

from clickhouse_sim.formats.insert_data import read_insert_data
from clickhouse_sim.sql.query.sources.sources import GivenSource
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.backends.proxy.catalog import Table
from clickhouse_sim.verify.backends.proxy.ownership.ledger import Ledger
from clickhouse_sim.verify.history.tables import Contents, Roles, Rows, Tables
from clickhouse_sim.verify.reading.column_roles import column_roles, key_sources
from clickhouse_sim.verify.reading.connection import Server
from clickhouse_sim.verify.reading.rows import read_rows, rows_in, select_values
from clickhouse_sim.verify.reading.stated import ONE_SELECT
from clickhouse_sim.verify.report import Difference
from clickhouse_sim.verify.statements.description import describe, engines_in
from replica.api.errors import BadArguments, NotImplementedInModel
from replica.definition.sql_engine.syntax import children, walk
from replica.protocol.quoting import string_literal
from replica.schema import Column, TableSchema

_INSERT_ENTRY = re.compile(r"^source replica: (.+)\n(?:.*\n){0,4}get\n([^_]+)_", re.MULTILINE)


def read_tables(ledgers: Sequence[Ledger]) -> Tables:
    contents: dict[str, Contents] = {}
    views, partition_columns, forwarding = {}, {}, set()
    for catalog, table in ((ledger.tables, table) for ledger in ledgers for table in ledger.tables.values()):
        views[str(table.name)] = shown = catalog.shown(catalog.chain(table.name)[-1].name)
        if table.engine in ("Buffer", "Distributed"):
            forwarding.add(str(table.name))
        if not table.is_stored:
            continue
        types, roles = _stored_types(table), _roles(table)
        unmerged = Contents(tuple(types), {}, roles) if table.merging_mode else None
        whole = contents.setdefault(shown, Contents(tuple(types), {}, roles, unmerged))
        for part, suffix in ((whole, " FINAL" if unmerged else ""), (whole.unmerged, "")):
            if part:
                rows = rows_in(table.server.query(select_values(table.name, types) + suffix), roles)
                part.copies.setdefault(table.server.name if table.path else "", Counter()).update(rows)
        defaults = {column.name: column.default or "" for column in table.columns}
        partition_columns[shown] = key_sources(table.partition_key, defaults)
    return Tables(contents, views, tuple(sorted(forwarding)), partition_columns)


def read_definitions(ledgers: Sequence[Ledger]) -> Iterator[str]:
    """Yield the CREATE statements of the owned tables and views, and of all functions."""
    for ledger in ledgers:
        yield from (table.definition for table in ledger.tables.values())
        if ledger.server.version >= (21, 10):  # the first with CREATE FUNCTION
            yield from ledger.server.column("SELECT create_query FROM system.functions WHERE create_query != ''")


def copied_rows(chain: Sequence[Table], *, is_deduplicated: bool) -> Difference | None:
    """Take a table that CREATE … ON CLUSTER has just filled. Return its rows if several replicas inserted some."""
    if not (chain and (table := chain[-1]).path):
        return None
    log = table.server.column(
        f"SELECT value FROM system.zookeeper WHERE path = {string_literal(table.path + '/log')}"
    )
    inserts = {(found[1], found[2] if is_deduplicated else "") for found in map(_INSERT_ENTRY.search, log) if found}
    # With deduplication, each replica may have been the first in another partition.
    if (copies := max(Counter(partition for _, partition in inserts).values(), default=0)) < 2:
        return None
    rows = table.count()
    expected = rows // copies
    return Difference(str(chain[0].name), (), tuple(_stored_types(table)), expected, rows, 0, rows - expected)


def _stored_types(table: Table) -> dict[str, str]:
    return {column.name: column.type for column in table.columns if column.default_kind not in ("ALIAS", "EPHEMERAL")}


def _roles(table: Table) -> Roles:
    if not table.merging_mode:
        return Roles()
    arguments = children(engines_in(table.tree)[0], "arguments")
    # In the old syntax, the keys and the granularity come first.
    start = max((at + 1 for at, node in enumerate(arguments) if node["type"] == "Literal"), default=0)
    columns = [
        node["name"] for argument in arguments[start:] for node in walk(argument) if node["type"] == "Identifier"
    ]
    return column_roles(
        table.merging_mode, columns, f"{table.sorting_key} {table.partition_key}", _stored_types(table)
    )


def check_query(sql: str) -> None:
    """Raises ClickHouseError."""
    described = describe(sql, Context())
    if described.type != "SelectWithUnion" or "format_ast" in described.tree:
        raise BadArguments(ONE_SELECT)


def query_values(server: Server, sql: str, database: str) -> list[list[object]]:
    parameters = {"default_format": "JSONCompact", "output_format_json_quote_64bit_integers": "0"}
    output = server.query(sql, database=database or server.database, **parameters)
    return list(json.loads(output.decode(errors="replace"))["data"])


class SettledServers:
    """See `stated.Reader`."""

    def __init__(self, ledgers: Sequence[Ledger], database: str, tables: Tables) -> None:
        self._ledgers = {ledger.server.name: ledger for ledger in ledgers}
        self._database = database or ledgers[0].server.database
        self._tables = tables
        self._known = {name: table for ledger in reversed(ledgers) for name, table in ledger.tables.items()}
        self.read: set[str] = set()

    def names(self) -> Iterable[TableName]:
        return self._known

    def schema(self, name: TableName) -> TableSchema:
        table = self._known[name]
        types = _stored_types(table)
        if any(text.startswith("Aggregate") for text in types.values()):
            results = table.server.rows(f"DESCRIBE TABLE ({select_values(name, types)})")
            types = {column: result[1] for column, result in zip(types, results, strict=True)}
        return TableSchema.from_definitions(replace(c, type=types.get(c.name, c.type)) for c in table.columns)

    def behind(self, name: TableName, columns: TableSchema | None = None) -> set[str]:
        return {str(table.name) for table in self._stored([name])}

    def contents(self, name: TableName, wanted: Contents) -> Contents:
        if name not in self._known:
            return replace(wanted, copies={"": Counter()})
        self.read |= self.behind(name)
        schema = TableSchema(tuple(map(self.schema(name).column, wanted.columns)))
        stored = self._tables.contents.get(self._tables.shown(str(name)))
        if stored and {*wanted.columns} <= {*stored.columns}:
            copies = stored.projected(wanted.columns).copies
        else:
            types = _stored_types(self._known[name])
            sql, copies = select_values(name, {column: types[column] for column in wanted.columns}), {}
            for server in (self._ledgers[holder].server for holder in self._holders([name])):
                final = {"final": "1"} if "final" in server.settings else {}
                copies[server.name] = rows_in(server.query(sql, **final), wanted.roles)
        return replace(
            wanted, copies={r: _reformatted(rows, name, schema, wanted.roles) for r, rows in copies.items()}
        )

    def replicas_for(self, sql: str) -> list[str]:
        names = describe(sql, Context(self._database)).sources & self._known.keys()
        self.read.update(*map(self.behind, names))
        return self._holders(names)

    def values(self, sql: str, replica: str) -> list[object]:
        return [value for row in query_values(self._ledgers[replica].server, sql, self._database) for value in row]

    def _stored(self, names: Collection[TableName]) -> list[Table]:
        return [t for ledger in self._ledgers.values() for t in ledger.tables.read_through(names) if t.is_stored]

    def _holders(self, names: Collection[TableName]) -> list[str]:
        """Return the servers that have all rows of these tables."""
        local = {table.server.name for table in self._stored(names) if not table.path and table.count()}
        holders = [
            name for name, ledger in self._ledgers.items() if ledger.tables.keys() >= {*names} and local <= {name}
        ]
        if not holders:
            raise NotImplementedInModel("No single server has all the rows that --assert or --expect reads")
        return holders


def _reformatted(rows: Rows, name: TableName, schema: TableSchema, roles: Roles) -> Rows:
    """Write the values as the embedded engine does, which has read the file. Releases differ, as in 1.50 and 1.5."""
    data = io.BytesIO("".join("\t".join(row) + "\n" for row in rows.elements()).encode())
    plain = TableSchema(tuple(Column(column.name, column.type) for column in schema.columns))
    result: Rows = Counter()
    for block in read_insert_data(data, "TSV", plain, (), {"input_format_tsv_detect_header": "0"}, {}, strict=False):
        result += read_rows(GivenSource({name: (block, plain)}), name, plain, roles, final=False)
    return result
