"""Fill a table before it replaces another. ClickHouse: InterpreterCreateQuery.cpp, `doCreateOrReplaceTable`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace

from clickhouse_sim.sql.run import has_table
from clickhouse_sim.sql.servers import Member, Replica, Servers
from replica.api.commands import CreateTable, DropTable, RenameTable, TableDefinition
from replica.api.errors import ClickHouseError
from replica.protocol.macros import with_names_in_path


@contextmanager
def replacement(
    table: TableDefinition, uuid: str, servers: Servers, members: Sequence[Member]
) -> Iterator[TableDefinition]:
    """Create the table under a temporary name on the running members, and swap it in if the block succeeds."""
    name = (table.database, table.table)
    table = with_names_in_path(table) if isinstance(table, CreateTable) else table
    table = replace(table, table=f"_tmp_replace_{uuid}", uuid=table.uuid or uuid, or_replace=False, must_exist=False)
    with ExitStack() as stack:
        replicas = [stack.enter_context(servers.connect(each)) for each in members if each.address]
        for replica in replicas:
            stack.callback(_drop, replica, table)
            replica.execute(table)
        yield table
        for replica in replicas:
            replica.execute(RenameTable(table.database, table.table, *name, exchange=has_table(replica, *name)))


def _drop(replica: Replica, table: TableDefinition) -> None:
    with suppress(ClickHouseError):  # a leftover must not hide the statement's own result
        replica.execute(DropTable(table.database, table.table, if_exists=True))
