"""Fill a table before it gets its name. ClickHouse: InterpreterCreateQuery.cpp, `doCreateOrReplaceTable`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace

from clickhouse_sim.sql.servers import Member, Replica, Servers, has_table
from replica.api.commands import CreateTable, Definition, DropTable, RenameTable, TableDefinition
from replica.api.commands.tables import REPLACEMENT_PREFIX
from replica.api.errors import ClickHouseError, TableAlreadyExists
from replica.protocol.macros import with_names_in_path


@contextmanager
def replacement(
    table: TableDefinition, uuid: str, servers: Servers, members: Sequence[Member]
) -> Iterator[TableDefinition]:
    """Create the table under a temporary name on the running members, and swap it in if the block succeeds."""
    name, statement = (table.database, table.table), table
    table = with_names_in_path(table) if isinstance(table, CreateTable) else table
    table = replace(
        table, table=REPLACEMENT_PREFIX + uuid, uuid=table.uuid or uuid, or_replace=False, must_exist=False
    )
    with ExitStack() as stack:
        replicas = [stack.enter_context(servers.connect(each)) for each in members if each.address]
        for replica in replicas:
            stack.callback(_drop, replica, table)
            replica.execute(table)
        yield table
        for replica in replicas:
            exchange = statement.or_replace and has_table(replica, *name)
            try:
                replica.execute(RenameTable(table.database, table.table, *name, exchange=exchange))
            except TableAlreadyExists:  # another client came first
                if not statement.if_not_exists:
                    raise


@contextmanager
def dropped_on_failure(created: Definition, servers: Servers, members: Sequence[Member]) -> Iterator[None]:
    """Drop a view or table from the members if the block, which fills it, does not finish."""
    try:
        yield
    except BaseException:
        for member in members:
            with suppress(ClickHouseError), servers.connect(member) as replica:
                _drop(replica, created)
        raise


def lacking(definition: Definition, servers: Servers) -> list[Member]:
    """Return the running members on which the name is free."""

    def lacks(member: Member) -> bool:
        with servers.connect(member) as replica:
            return not has_table(replica, definition.database, definition.table)

    return [member for member in servers.members() if member.address and lacks(member)]


def _drop(replica: Replica, table: Definition) -> None:
    with suppress(ClickHouseError):  # a leftover must not hide the statement's own result
        replica.execute(DropTable(table.database, table.table, if_exists=True))
