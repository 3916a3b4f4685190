"""OPTIMIZE TABLE."""

from __future__ import annotations

from dataclasses import dataclass, replace

from clickhouse_sim.sql.query.columns import matched_columns
from clickhouse_sim.sql.servers import Replica
from clickhouse_sim.sql.session.context import Context
from clickhouse_sim.sql.session.query_settings import amount
from clickhouse_sim.sql.statements.alter.partitions import alter_sync, inactive_timeout, parse_partition
from clickhouse_sim.sql.statements.insert.target import schema_of
from replica.api.commands import OptimizeTable
from replica.api.errors import BadArguments, NotImplementedInModel
from replica.definition.sql_engine.syntax import Node, children, to_sql, walk
from replica.schema import TableSchema


@dataclass(frozen=True, slots=True)
class Optimization:
    """`all_but` holds the exceptions of DEDUPLICATE BY *, and `matchers` any other list that must be expanded."""

    command: OptimizeTable
    all_but: tuple[str, ...] | None = None
    matchers: str = ""

    def over(self, schema: TableSchema) -> OptimizeTable:
        """Return the command with its column list expanded. Raises NoSuchColumnInTable and BadArguments."""
        if self.matchers:
            return replace(self.command, deduplicate_by=matched_columns(self.matchers, schema))
        if self.all_but is None:
            return self.command
        excepted = [schema.column(name).name for name in self.all_but]
        columns = tuple(name for name in schema.ordinary.names if name not in excepted)
        if not columns:
            raise BadArguments("DEDUPLICATE BY * EXCEPT leaves no column to compare rows by")
        return replace(self.command, deduplicate_by=columns)


def parse_optimize(tree: Node, context: Context) -> Optimization:
    """Raises NotImplementedInModel and BadArguments."""
    if clauses := [key for key in ("dry_run", "manifest") if tree.get(key)]:
        raise NotImplementedInModel(f"{clauses[0].upper().replace('_', ' ')} is not supported in OPTIMIZE TABLE")
    partition = parse_partition(tree["partition"]) if "partition" in tree else ("", "")
    final, deduplicate = bool(tree.get("final")), bool(tree.get("deduplicate"))
    command = OptimizeTable(
        *context.table_of(tree),
        *partition,
        final,
        deduplicate,
        cleanup=bool(tree.get("cleanup")),
        alter_sync=alter_sync(context),
        receive_timeout=amount(context.settings.get("receive_timeout", "0")),
        inactive_timeout=inactive_timeout(context),
        skip_merged_partitions=context.is_on("optimize_skip_merged_partitions"),
    )
    listed = children(tree, "deduplicate_by_columns")
    nodes = [node for each in listed for node in walk(each)]
    names = tuple(node["name"] for node in nodes if node["type"] == "Identifier")
    if len(names) == len(nodes):
        return Optimization(replace(command, deduplicate_by=names))
    if [each["type"] for each in listed] == ["Asterisk"] and not any("pattern" in node for node in nodes):
        return Optimization(command, names)
    return Optimization(command, matchers=", ".join(map(to_sql, listed)))


OPTIMIZE_COLUMNS = ("partition_id", "new_part", "reason")


def optimize_command(statement: Optimization, client: Replica) -> OptimizeTable:
    command = statement.command
    if statement.all_but is None and not statement.matchers:
        return command
    return statement.over(schema_of(client, command.database, command.table))
