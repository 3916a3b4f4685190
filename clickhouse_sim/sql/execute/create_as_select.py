"""Create a table or view with the rows of a SELECT, so that a failure leaves no half-filled table.

ClickHouse: InterpreterCreateQuery.cpp, `doCreateOrReplaceTable` and `fillTableIfNeeded`.
"""

from __future__ import annotations

import io
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass, replace

import pyarrow as pa

from clickhouse_sim.sql.execute.implied import SomeServers, is_replicated, one_per_log, one_per_shard
from clickhouse_sim.sql.execute.results import DdlOutcome, Executed, ExecutedOnCluster, PendingInsert, Result
from clickhouse_sim.sql.execute.temporary_routing import is_temporary
from clickhouse_sim.sql.query.columns import select_columns
from clickhouse_sim.sql.servers import Member, Replica, Servers, has_table
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.statements.insert.insert import InsertSelect, inserted_blocks, parse_insert
from replica.api.commands import CreateTable, Definition, DropTable, InsertOptions, RenameTable, TableDefinition
from replica.api.commands.tables import REPLACEMENT_PREFIX
from replica.api.errors import ClickHouseError, TableAlreadyExists
from replica.definition.metadata.releases import ATOMIC_CREATE, is_before
from replica.definition.sql_engine.syntax import parse
from replica.protocol.macros import with_names_in_path
from replica.schema import TableSchema
from replica.storage.runtime.insert_memory import Reservation

BlocksByShard = Mapping[str, list[pa.Table]]


@dataclass(frozen=True, slots=True)
class FilledTable:
    """A `definition` to create on `servers`, with the rows that `select` reads from `cluster`.

    `create` executes the definition under its own name.
    """

    definition: Definition
    select: str
    context: Context
    cluster: Servers
    servers: Servers
    create: Callable[[], Result]

    def run(
        self, cancellation: Cancellation, memory: Reservation, new_uuid: Callable[[], object]
    ) -> Iterator[Result]:
        definition, servers = self.definition, self.servers
        with self.cluster.connect(self.cluster.local()) as replica:
            selected = select_columns(self.select, self.context, replica)
        schema = TableSchema.from_definitions(getattr(definition, "columns", ()) or selected)
        insert = parse_insert({"select": parse(self.select)}, self.context)
        assert isinstance(insert, InsertSelect)

        # Older ClickHouse creates the table first, and leaves it after a failure.
        if is_before(self.context.profile.release, ATOMIC_CREATE) and not definition.or_replace:
            yield self.create()
            yield from _fill(definition, servers, insert.options, self._read(insert, schema, cancellation, memory))
            return

        # Read first: a failing SELECT then creates nothing, and OR REPLACE may read the table that it replaces.
        blocks = self._read(insert, schema, cancellation, memory)
        members, lacking = servers.members(), _lacking(definition, servers)
        running = [each for each in members if each.address]
        # If the name decides that the statement fails, `create` has the error.
        can_take_name = not definition.must_exist if len(lacking) == len(running) else definition.or_replace
        if not can_take_name or is_temporary(definition) or not isinstance(definition, TableDefinition):
            yield self.create()
            with _dropped_on_failure(definition, servers, lacking):
                yield from _fill(definition, servers, insert.options, blocks)
            return
        with _under_temporary_name(definition, str(new_uuid()), servers, members) as temporary:
            yield from _fill(temporary, servers, insert.options, blocks)
        if self.context.profile.ddl_on_cluster:
            outcomes = [DdlOutcome(each.name, None) for each in running]
            yield ExecutedOnCluster(definition, outcomes, [each.name for each in members if not each.address])
        else:
            yield Executed(definition, [])

    def _read(
        self, insert: InsertSelect, schema: TableSchema, cancellation: Cancellation, memory: Reservation
    ) -> BlocksByShard:
        """Run the SELECT on one server of each shard, which fills its own table, as under ON CLUSTER."""
        blocks = {}
        for member in one_per_shard(self.servers):
            source = SomeServers(self.cluster, member, self.cluster.members())
            with closing(inserted_blocks(insert, schema, source, io.BytesIO(), cancellation, memory)) as rows:
                blocks[member.shard] = memory.kept(rows)
        return blocks


def _fill(
    definition: Definition, servers: Servers, options: InsertOptions, blocks: BlocksByShard
) -> Iterator[PendingInsert]:
    """Insert into one replica of each replication log, or into every copy of a table that is not replicated."""
    name, options = (definition.database, definition.table), replace(options, async_insert=False)
    with servers.connect(servers.local()) as replica:
        members = one_per_log(servers, *name) if is_replicated(replica, *name) else servers.members()
    for member in members:
        if member.address:
            with servers.connect(member) as replica:
                yield PendingInsert(replica, *name, options, iter(blocks[member.shard]))


@contextmanager
def _under_temporary_name(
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
def _dropped_on_failure(created: Definition, servers: Servers, members: Sequence[Member]) -> Iterator[None]:
    """Drop a view or table from the members if the block, which fills it, does not finish."""
    try:
        yield
    except BaseException:
        for member in members:
            with suppress(ClickHouseError), servers.connect(member) as replica:
                _drop(replica, created)
        raise


def _lacking(definition: Definition, servers: Servers) -> list[Member]:
    """Return the running members on which the name is free."""

    def lacks(member: Member) -> bool:
        with servers.connect(member) as replica:
            return not has_table(replica, definition.database, definition.table)

    return [member for member in servers.members() if member.address and lacks(member)]


def _drop(replica: Replica, table: Definition) -> None:
    with suppress(ClickHouseError):  # a leftover must not hide the statement's own result
        replica.execute(DropTable(table.database, table.table, if_exists=True))
