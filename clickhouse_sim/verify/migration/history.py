"""Apply the schema and the earlier files once, and return the little of their result that the runs need."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.sql.session.context import cli_profile
from clickhouse_sim.sql.session.session import Session
from clickhouse_sim.sql.text.lexer import tokens
from clickhouse_sim.sql.text.script import is_insert, split_script
from clickhouse_sim.throwaway.cluster import ThrowawayCluster
from clickhouse_sim.throwaway.script import parsed_script, run_parsed
from clickhouse_sim.throwaway.stored_schema import schema_profile
from clickhouse_sim.verify.history.live_rows import quoted_name
from clickhouse_sim.verify.history.tables import Definitions
from clickhouse_sim.verify.migration.batches import as_one_alter, batches
from clickhouse_sim.verify.migration.files import FileStatement
from clickhouse_sim.verify.migration.names import connected, is_about_table, named, only_moves_rows
from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.report import Cause
from clickhouse_sim.verify.statements.definitions import definitions_in
from clickhouse_sim.verify.statements.typical_rows import typical_inserts, with_readers
from replica.api.errors import ClickHouseError, UnknownDatabase, UnknownTable
from replica.api.rows import Scan
from replica.protocol.quoting import backquote

_STORING_ENGINES = ("MergeTree", "Memory", "Join", "Set", "Log")


class Replay:
    """Executes statements in one session of a scratch cluster, as leniently as a server loads its stored tables."""

    def __init__(self, cluster: ThrowawayCluster, database: str) -> None:
        self._cluster = cluster
        self._session = Session(schema_profile(cli_profile(cluster.topology.configured)))
        for host in cluster.replicas.running.values():
            host.server.views.refreshes = False
        self._statements: list[str] = []  # those that have succeeded
        self._failures: list[tuple[FileStatement, ClickHouseError]] = []
        self._database = database or "default"
        self._databases = {"default"}

    def apply_schema(self, statements: Sequence[FileStatement], *, may_wait: bool) -> list[FileStatement]:
        """Raises BadOptions, since the user can correct this file.

        With `may_wait`, return the inserts into tables that do not exist yet, which the history may create.
        """
        waiting = []
        for statement in statements:
            try:
                self._apply(statement.text.with_data)
            except ClickHouseError as error:
                if may_wait and isinstance(error, UnknownTable | UnknownDatabase) and is_insert(statement.text.sql):
                    waiting.append(statement)
                    continue
                raise BadOptions(f"Cannot apply {statement.location}: {error.message} ({error.name})") from None
        return waiting

    def select_database(self, statements: Sequence[FileStatement]) -> None:
        """Use the database of `--database`, as a runner does. If one of the statements creates it, wait for that."""
        created = (_created_database(each.text.sql) for each in statements)
        if self._database not in self._databases and self._database in created:
            return
        self._create_database(self._database)
        self._apply(f"USE {backquote(self._database)}")

    def _create_database(self, name: str) -> None:
        if name not in self._databases:
            self._apply(f"CREATE DATABASE IF NOT EXISTS {backquote(name)}")

    def apply_history(self, statements: Sequence[FileStatement]) -> None:
        """Production has executed these, so the databases that they use exist, and a failure here is ours."""
        for batch in batches(statements):
            if len(batch) == 1 or not self._accepted([as_one_alter(batch)]):
                for statement in batch:
                    self._apply_earlier(statement)

    def _apply_earlier(self, statement: FileStatement) -> None:
        found = named(statement.text.sql)
        try:
            self._apply_in_any_database(statement)
        except ClickHouseError as error:
            if is_about_table(statement.text.sql) and not only_moves_rows(found.statement):
                self._failures.append((statement, error))
            return
        if found.statement and found.statement.tree.get("kind") == "Drop":
            self._failures = [each for each in self._failures if not _has_subjects(each[0], found.subjects)]

    def _apply_in_any_database(self, statement: FileStatement) -> None:
        description = named(statement.text.sql).statement
        if description and description.type == "Create":
            for name in description.targets:
                if name.table:
                    self._create_database(name.database)
        self._apply(statement.text.with_data)

    def _apply(self, sql: str) -> None:
        self._run(sql)
        self._statements.append(sql)
        if created := _created_database(sql):
            self._databases.add(created)
            if created == self._database:
                self._apply(f"USE {backquote(created)}")

    def _run(self, sql: str) -> list[tuple[object, ...]]:
        servers = self._cluster.servers
        return run_parsed(parsed_script(sql, self._session, servers), self._session, servers)

    def gaps(self, new: Sequence[str]) -> Iterator[tuple[str, Cause]]:
        """Yield a gap with its location for the first failure of each object that the runs need."""
        described = [found for found in map(named, (*new, *self._needed(new).values())) if found.statement]
        needed = {name for found in described for name in found.names}
        read = {name.table for found in map(named, new) if found.statement for name in found.statement.sources}
        for statement, error in self._failures:
            found = named(statement.text.sql)
            at_stake = needed & read if _is_policy(statement) else needed  # a policy only hides rows from a read
            if touched := sorted(at_stake & (found.subjects | found.inputs | found.outputs)):
                needed -= set(touched)
                why = (
                    f"verify could not apply this earlier statement, so {touched[0]} may differ from production: "
                    f"{error.message} ({error.name})."
                )
                remedy = (
                    "If it needs a table that no migration creates, put that into a file and give it as --schema."
                )
                if error.name == "NOT_IMPLEMENTED":
                    remedy = "Check by hand that it does not change what the new files do."
                yield statement.location, Cause("history-failed", why, remedy)

    def as_applied(self) -> list[str]:
        """Return the statements so far."""
        return list(self._statements)

    def as_definitions(self, new: Sequence[str]) -> list[str]:
        """Return statements that create what the new ones need as it is now, with the rows that no view has made."""
        needed = self._needed(new)
        definitions, inserts = definitions_in(needed.values()), []
        for table in _entrances(definitions):
            select = f"SELECT hex(formatRowNoNewline('Values', *)) FROM {quoted_name(table)}"
            if self._has_rows(table):
                rows = b", ".join(bytes.fromhex(str(row[0])) for row in self._run(select)).decode(
                    errors="backslashreplace"
                )
                inserts.append(f"INSERT INTO {quoted_name(table)} VALUES {rows}")
        # The others, such as CREATE FUNCTION and SET, are repeated as they were.
        others = [
            sql for sql in self._statements if not (is_about_table(sql) or only_moves_rows(named(sql).statement))
        ]
        return [*others, *_in_order(needed), *inserts]

    def fill(self, new: Sequence[str]) -> list[str]:
        """Insert typical rows into the empty tables that the new statements need, and return those inserts.

        Tables that a view writes come last, and are empty only if no row has passed it. A table that the new
        statements first use as the target of a copy stays empty: it was made for that.
        """
        definitions, inserts = definitions_in(self._needed(new).values()), []
        entrances, copied_into = _entrances(definitions), _first_used_as_target(new)
        sources = {view.source for each in definitions.values() for view in each}
        written = [table for table in _storing(definitions) if table not in entrances]
        nulls = [table for table in definitions if _engine(definitions, table) == "Null" and table in sources]
        read = with_readers(definitions, [found.statement.tree for found in map(named, new) if found.statement])
        had_rows = any(map(self._has_rows, written))
        for table in (*entrances, *(() if had_rows else nulls), *written):
            if table.partition(".")[2] in copied_into or (table not in nulls and self._has_rows(table)):
                continue
            separate = typical_inserts(table, read)
            together = _as_one(separate)  # each insert runs all views
            inserts += self._accepted(together) or (self._accepted(separate) if together != separate else [])
        return inserts

    def _accepted(self, statements: Sequence[str]) -> list[str]:
        """Try each statement, and return those that succeed."""
        accepted = []
        for sql in statements:
            with suppress(ClickHouseError):
                self._run(sql)
                accepted.append(sql)
        return accepted

    def has_rows(self) -> bool:
        return any(map(self._has_rows, _storing(definitions_in(self._definitions().values()))))

    def _has_rows(self, table: str) -> bool:
        try:
            return bool(self._run(f"SELECT 1 FROM {quoted_name(table)} LIMIT 1"))
        except ClickHouseError:  # a Set cannot be read
            return False

    def _needed(self, new: Sequence[str]) -> dict[str, str]:
        """Return the CREATE statement of each object that the new statements name, or that is connected to one."""
        definitions = list(self._definitions().items())
        return dict(definitions[position] for position in connected([sql for _, sql in definitions], new))

    def _definitions(self) -> dict[str, str]:
        servers = self._cluster.servers()
        with servers.connect(servers.local()) as server:
            tables = server.scan(Scan("system", "tables", ["database", "name", "create_table_query"])).to_pylist()
        return {
            f"{table['database']}.{table['name']}": table["create_table_query"]
            for table in tables
            if table["create_table_query"] and not table["name"].startswith(".inner")
        }


def _as_one(inserts: Sequence[str]) -> list[str]:
    """Join the inserts that have the same columns."""
    values: dict[str, list[str]] = {}
    for insert in split_script(";".join(inserts)):
        values.setdefault(insert.sql, []).append(insert.data or "")
    return [f"{sql} {', '.join(rows)}" for sql, rows in values.items()]


def _created_database(sql: str) -> str:
    statement = None if is_about_table(sql) else named(sql).statement
    return statement.targets[0].database if statement and statement.type == "Create" else ""


def _is_policy(statement: FileStatement) -> bool:
    return named(statement.text.sql).statement is None and "POLICY" in (
        token[0].upper() for token in islice(tokens(statement.text.sql), 5)
    )


def _has_subjects(statement: FileStatement, subjects: Collection[str]) -> bool:
    return bool(subjects) and named(statement.text.sql).subjects <= set(subjects)


def _engine(definitions: Definitions, table: str) -> str:
    return next(iter(definitions[table])).engine


def _storing(definitions: Definitions) -> list[str]:
    return [table for table in definitions if _engine(definitions, table).endswith(_STORING_ENGINES)]


def _entrances(definitions: Definitions) -> list[str]:
    """Return the tables with rows that no view writes. Those that feed a view come last, since it may join others."""
    views = [view for each in definitions.values() for view in each if view.source]
    tables = [table for table in _storing(definitions) if all(view.target != table for view in views)]
    return sorted(tables, key=lambda table: any(view.source == table for view in views))


def _first_used_as_target(statements: Sequence[str]) -> set[str]:
    read: set[str] = set()
    targets: set[str] = set()
    for found in map(named, statements):
        if not found.statement:
            continue
        read.update(name.table for name in found.statement.sources)
        if found.statement.kind is Kind.INSERT and found.statement.sources:
            targets |= found.subjects - read
    return targets


def _in_order(definitions: Mapping[str, str]) -> list[str]:
    """Return the statements so that each follows those of the objects that it names."""
    ordered: dict[str, str] = {}
    begun = set()

    def add(name: str) -> None:
        if name not in begun:
            begun.add(name)
            needs = named(definitions[name]).names
            for other in definitions:
                if other.partition(".")[2] in needs:
                    add(other)
            ordered[name] = definitions[name]

    for name in definitions:
        add(name)
    return list(ordered.values())
