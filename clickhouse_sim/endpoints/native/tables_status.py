"""Report to another server which tables exist here, so that it can choose a replica (`TablesStatus.cpp`)."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

from clickhouse_sim.endpoints.native.protocol import ServerPacket
from clickhouse_sim.formats.native.binary import Reader, strings, varints
from clickhouse_sim.formats.native.revisions import Since
from clickhouse_sim.sql.query.sources.system_views import is_built_in
from clickhouse_sim.sql.servers import Replica
from clickhouse_sim.sql.text.references import TableName
from replica.api.commands import DescribeTable
from replica.api.errors import LimitExceeded, UnknownDatabase, UnknownTable

_MAX_TABLES = 10_000
_COLUMNS = ["database", "table", "absolute_delay", "is_readonly"]


def read_status_request(reader: Reader) -> list[TableName]:
    if (count := reader.varint()) > _MAX_TABLES:
        raise LimitExceeded(f"Cannot report the status of {count:,} tables: ask for at most {_MAX_TABLES:,}")
    return list(dict.fromkeys(TableName(reader.string(), reader.string()) for _ in range(count)))


def status_response(replica: Replica, names: Sequence[TableName], database: str, revision: int) -> bytes:
    """A missing table is left out. `database` applies to a name without one. Blocks."""
    rows = replica.scan("system", "replicas", _COLUMNS).to_pylist()
    replicated = {TableName(row["database"], row["table"]): row for row in rows}
    entries = []
    for name in names:
        full_name, entry = TableName(name.database or database, name.table), strings(name.database, name.table)
        if row := replicated.get(full_name):
            read_only = (row["is_readonly"],) if revision >= Since.READ_ONLY_STATUS else ()
            entries.append(entry + varints(True, row["absolute_delay"], *read_only))
            continue
        with suppress(UnknownTable, UnknownDatabase):
            if not is_built_in(full_name):
                replica.execute(DescribeTable(full_name.database, full_name.table))
            entries.append(entry + varints(False))
    return varints(ServerPacket.TABLES_STATUS_RESPONSE, len(entries)) + b"".join(entries)
