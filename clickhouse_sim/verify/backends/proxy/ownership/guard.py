"""Admit only the statements whose effects stay within what the verification owns, and claim what they create.

Before a write, the guard asks the servers what it can reach: the views of its tables, the destinations of views,
Buffer and Distributed tables, and the replicas of each. All of these must be owned.
"""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.sql.session.context import name_at
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.backends.proxy.catalog import (
    EXTERNAL_ENGINES,
    PASSING_ENGINES,
    STORING_ENGINES,
    Catalog,
    Table,
    has_definition,
)
from clickhouse_sim.verify.backends.proxy.ownership.ledger import PREFIX, Claim, Ledger, Object, table_claim
from clickhouse_sim.verify.backends.proxy.ownership.replication import Replication
from clickhouse_sim.verify.reading.connection import CATALOGS, literals
from clickhouse_sim.verify.statements.description import (
    Description,
    Refusal,
    constant,
    describe,
    destinations,
    engines_in,
    tables_in,
)
from replica.definition.sql_engine.syntax import Node, children, settings_of, string_of, walk
from replica.protocol.quoting import backquote, string_literal

_TRUSTED_SECONDS = 0.5  # to ask before every insert of a series would slow a loader down
_LOCAL_DATABASES = ("Atomic", "Ordinary", "Memory")
_VIEW_DATABASES = (*_LOCAL_DATABASES, "Replicated")  # to list the others, the server would connect to them
_HARMLESS_SYSTEM = re.compile(r"FLUSH_LOGS|FLUSH_ASYNC_INSERT_QUEUE|(CLEAR|DROP)_QUERY_CACHE")
_TABLE_SYSTEM = re.compile(r"(START|STOP|SYNC|FLUSH|WAIT|REFRESH)_\w+|RESTART_REPLICA|RELOAD_DICTIONARY")
_WRITING_FUNCTIONS = ("executable", "generateserialid")
# Another value changes what a statement means, or lets it outlive its request.
_FIXED_SETTINGS = {"dialect": "clickhouse", "database": "", "run_query_in_background": "0", "table_disk": "0"}


class Guard:
    """`database` is the value of `--database`. One thread at a time may use this."""

    def __init__(self, ledgers: Sequence[Ledger], database: str) -> None:
        self._ledgers = ledgers
        self._database = database
        self.replication = Replication(ledgers)
        self.running_ids: list[str] = []  # of the program's admitted statements that have not ended
        self._trusted_until = 0.0  # so long, inserts rely on the two sets below
        self._refreshed: set[Ledger] = set()
        self._checked: set[tuple[Ledger, TableName]] = set()

    def reset(self) -> None:
        """Call before each run."""
        self.replication.free_paths.clear()
        self._trusted_until = 0.0

    def admit(self, statement: Description, own: Ledger, query_id: str) -> dict[Ledger, list[TableName]]:
        """Return the servers whose tables it may redefine, with the claimed names. Raises ClickHouseError."""
        if statement.context.is_on("replace_running_query"):
            self._check_queries({query_id}, own)
        self._check_expressions(statement)
        if statement.kind in (Kind.READ, Kind.SESSION):
            return {}
        ledgers = self.replication.members(statement.cluster, own) if statement.cluster else [own]
        with self._asking(is_insert=statement.kind is Kind.INSERT):
            claims = {ledger: list(self._claims(statement, ledger)) for ledger in ledgers}
        for ledger, claimed in claims.items():
            ledger.claim(claimed)
        if statement.kind is not Kind.DDL and statement.type != "Alter":
            return {}
        return {
            ledger: [name for name in statement.targets if table_claim(name) in claims[ledger]] for ledger in claims
        }

    def admit_flush(self, table: Table, ledger: Ledger) -> None:
        """Call before verify itself makes a table pass its rows on. Raises ClickHouseError."""
        with self._asking(is_insert=False):
            self._check_tables([table.name], [ledger])

    @contextmanager
    def _asking(self, *, is_insert: bool) -> Iterator[None]:
        """Only an insert that closely follows another admitted insert reuses the responses of the servers."""
        trusted_until, self._trusted_until = self._trusted_until, 0.0
        is_trusted = is_insert and time.monotonic() < trusted_until
        if not is_trusted:
            self._refreshed.clear()
            self._checked.clear()
        yield
        if is_insert:
            self._trusted_until = trusted_until if is_trusted else time.monotonic() + _TRUSTED_SECONDS

    def _owned(self, ledger: Ledger) -> Catalog:
        if ledger not in self._refreshed:  # another client may have replaced a table, or added a view
            ledger.refresh()
            self._refreshed.add(ledger)
        return ledger.tables

    def _claims(self, statement: Description, ledger: Ledger) -> Iterator[Claim]:
        """Check a write on one server, and yield what it may create or redefine there. Raises Refusal."""
        tree, targets = statement.tree, statement.targets
        if tree.get("attach") or tree.get("kind") == "Detach":
            raise Refusal("verify cannot keep track of detached tables")
        if "function_name" in tree:
            yield self._function(name_at(tree, "function_name"), ledger)
        elif statement.type == "KillQuery":
            self._check_kill(statement, ledger)
        elif statement.type == "System":
            self._check_system(tree["query_type"], targets)
        elif "table_function" in tree:
            self._check_external(f"the function {tree['table_function']['name']}", tree["table_function"]["name"])
        elif not targets:
            raise Refusal("it names no table")
        for name in targets:
            if name.table:
                yield from self._one_table(statement, name, ledger)
            else:
                yield from self._whole_database(statement, name.database, ledger)
        for command in statement.alterations:
            if "FREEZE" in command["command_type"] or command.get("move_destination_type") == "SHARD":
                raise Refusal("it leaves data outside its table")
            self._check_tables(tables_in(command.get("select", {}), statement.context.database), [ledger])

    def _one_table(self, statement: Description, name: TableName, ledger: Ledger) -> Iterator[Claim]:
        """Check one table that a statement writes to, and claim it if its definition may change."""
        if statement.type == "Create" and statement.tree.get("is_temporary"):
            self._check_definition(statement.tree, name, statement, ledger)
            return  # it ends with its session, so it needs no claim
        self._check_tables([name], [ledger])
        if statement.type == "Create":
            self._check_definition(statement.tree, name, statement, ledger)
        if statement.fills_table:
            self._check_waiting_views(name, ledger)
        is_altered = statement.type in ("Alter", "CreateIndex", "DropIndex") and name in ledger.tables
        if statement.type in ("Create", "Rename") or is_altered:
            yield table_claim(name)

    def _check_expressions(self, statement: Description) -> None:
        settings = [*statement.context.settings.items()]
        for node in walk(statement.tree):
            settings += settings_of(node).items()
            if self._database and node["type"] == "Function" and node["name"].lower() in _WRITING_FUNCTIONS:
                raise Refusal(f"{node['name']} can write outside {self._database}")
        for name, value in settings:
            consumes = self._database and name == "stream_like_engine_allow_direct_select"
            if consumes or value != _FIXED_SETTINGS.get(name, value) or (name == "disk" and "(" in value):
                raise Refusal(f"with the setting {name}, verify cannot know what it changes")

    def _check_tables(self, names: Iterable[TableName], ledgers: Iterable[Ledger]) -> None:
        """Raise Refusal unless each table is owned with all that it reaches, or could be created."""
        for name, ledger in ((name, ledger) for name in names for ledger in ledgers):
            self._check_scope(name.database, str(name))
            if table := self._find(name, ledger):
                self._check_reach(table, ledger)
                continue
            if "." in name.table:
                raise Refusal(f"the dot in the name {name.table} is ambiguous")
            if _exists(name, ledger):
                raise Refusal(f"this verification did not create {name}")
            if _is_detached(name, ledger):
                raise Refusal(f"the server has a detached table {name}. Use another name, or a new --database")
            _check_database_engines(_database_engine(name.database, ledger))

    def _find(self, name: TableName, ledger: Ledger) -> Table | None:
        if name not in self._owned(ledger) and ledger.is_pending(name):
            ledger.refresh()  # its CREATE may have ended late
        return ledger.tables.get(name)

    def _check_reach(self, table: Table, ledger: Ledger) -> None:
        if (ledger, table.name) in self._checked:
            return
        self._checked.add((ledger, table.name))
        self.replication.check_table(table)
        following = [(name, ledger) for name in table.dependents]
        for other in self._ledgers if table.engine == "Distributed" else [ledger]:
            following += [(name, other) for name in table.destinations]
        for name, other in following:
            if reached := self._find(name, other):
                self._check_reach(reached, other)
            # The account may not see the tables of another database.
            elif self._database not in ("", name.database) or _exists(name, other):
                raise _reaches_foreign(table.name, name, other)

    def _check_waiting_views(self, name: TableName, ledger: Ledger) -> None:
        """Raise Refusal if a new table of this name would feed a view that is not owned.

        A view outlives its source. The server lists it as a dependent only once the name has a table again.
        """
        local = ledger.server.column(f"SELECT name FROM system.databases WHERE engine IN {literals(_VIEW_DATABASES)}")
        where = f"database IN {literals(local)} AND engine = 'MaterializedView'"
        databases = ledger.server.column(f"SELECT DISTINCT database FROM system.tables WHERE {where}")
        for view in Catalog.read(ledger.server, databases).values():
            if name.table in view.definition and view.trigger == name:
                if not (own := self._find(view.name, ledger)):
                    raise _reaches_foreign(name, view.name, ledger)
                self._check_reach(own, ledger)

    def _check_scope(self, database: str, name: str) -> None:
        if self._database not in ("", database):
            raise Refusal(
                f"{name} is outside the database {self._database}. The schema and the program must use that of "
                "--database, which CLICKHOUSE_DATABASE names"
            )
        if database in CATALOGS or database.startswith(PREFIX):
            raise Refusal(f"the program did not create {name}")

    def _whole_database(self, statement: Description, database: str, ledger: Ledger) -> Iterator[Claim]:
        exists = _database_engine(database, ledger)
        if statement.type == "Create" and exists:
            return  # it fails or does nothing
        self._check_scope(database, database)
        if statement.type == "Create":
            _check_database_engines(engine["name"] for engine in engines_in(statement.tree))
            if ledger.server.is_legacy and database not in ledger.names(Object.DATABASE):
                ledger.create_database(database)  # only this reveals a detached one
                ledger.server.query(f"DROP DATABASE {backquote(database)}")
            yield Claim(Object.DATABASE, database)
        elif statement.type == "Rename":
            raise Refusal("verify cannot keep track of a renamed database")
        elif exists and database not in ledger.names(Object.DATABASE):
            raise Refusal(f"this verification did not create the database {database}")
        else:
            self._check_tables(Catalog.read(ledger.server, [database]), [ledger])

    def _check_definition(self, tree: Node, name: TableName, statement: Description, ledger: Ledger) -> None:
        """Refuse a CREATE whose table, view or dictionary could reach anything that is not owned."""
        current = statement.context.database
        if tree.get("has_uuid_clause") or tree.get("has_inner_uuid_clause"):
            raise Refusal("a given UUID may be that of another table")
        if tree.get("as_table") and not engines_in(tree):  # it gets the other table's engine
            original = TableName(tree.get("as_database") or current, tree["as_table"])
            if table := Catalog.read(ledger.server, [original.database]).get(original):
                self._check_definition(table.tree, name, statement, ledger)
        if call := tree.get("as_table_function"):
            self._check_external(f"the function {call['name']}", call["name"])
        for engine in engines_in(tree):
            self._check_engine(engine, name, current, ledger)
        for database in {current, name.database}:  # releases differ in which one an unqualified name means
            self._check_tables(destinations(tree, database), self._ledgers)
            if tree.get("is_materialized_view"):
                self._check_view_sources(tables_in(tree["select"], database), ledger)
        _check_dictionary_source(tree.get("dictionary", {}), statement)

    def _check_engine(self, engine: Node, name: TableName, database: str, ledger: Ledger) -> None:
        """Check where an engine keeps or sends the rows of the table `name`. `database` is the current one."""
        kind, arguments = engine["name"], [constant(node, database) for node in children(engine, "arguments")]
        is_local = STORING_ENGINES.fullmatch(kind) or PASSING_ENGINES.fullmatch(kind)
        if not is_local or (kind == "EmbeddedRocksDB" and arguments[1:]):
            self._check_external(f"the engine {kind}", kind)
        elif kind.startswith("Replicated"):
            self.replication.claim_path(engine, name, ledger)
        elif kind == "Distributed":
            self.replication.members(next(iter(arguments), None) or "", ledger)

    def _check_view_sources(self, names: Sequence[TableName], ledger: Ledger) -> None:
        """Raise Refusal if a new materialized view reads a table that is not owned.

        A view takes part in the inserts into its source. Releases differ in which of its tables that can be.
        """
        for name in names:
            is_outside = self._database not in ("", name.database)
            if is_outside or (not self._find(name, ledger) and _exists(name, ledger)):
                raise Refusal(
                    f"the materialized view reads {name}, which this verification did not create. Let the schema "
                    "copy that table with CREATE TABLE … AS SELECT, and read the copy"
                )
        self._check_tables(names, [ledger])

    def _check_external(self, what: str, name: str) -> None:
        if name in ("null", "numbers", "zeros", "values", "generateRandom", "merge", "view"):
            return
        if not re.fullmatch(EXTERNAL_ENGINES.pattern, name, re.IGNORECASE):
            raise Refusal(f"{what} may write to tables that this verification did not create")
        if self._database:
            raise Refusal(f"{what} can write outside {self._database}, and needs an empty server without --database")

    def _function(self, name: str, ledger: Ledger) -> Claim:
        self._check_scope("", f"the function {name}")
        exists = ledger.server.rows(f"SELECT name FROM system.functions WHERE name = {string_literal(name)}")
        if exists and name not in ledger.names(Object.FUNCTION):
            raise Refusal(f"this verification did not create the function {name}")
        return Claim(Object.FUNCTION, name)

    def _check_system(self, action: str, targets: Sequence[TableName]) -> None:
        if _HARMLESS_SYSTEM.fullmatch(action) or (action == "RELOAD_DICTIONARIES" and not self._database):
            return
        if not (targets and _TABLE_SYSTEM.fullmatch(action)):
            raise Refusal("it can affect more than one table")

    def _check_kill(self, statement: Description, ledger: Ledger) -> None:
        if statement.tree["kill_type"] == "Mutation":  # it is removed for all replicas
            self._check_tables([table.name for table in self._owned(ledger).values() if table.path], [ledger])
        if not self._database:
            return
        condition, current = statement.tree.get("where_expression", {}), statement.context.database
        if statement.tree["kill_type"] != "Query":
            if _allowed_values(condition, "database", current) != {self._database}:
                raise Refusal(f"its condition lacks database = '{self._database}'")
        elif not (ids := _allowed_values(condition, "query_id", current)):
            raise Refusal("its condition lacks query_id = '…'")
        else:
            self._check_queries(ids, ledger)

    def _check_queries(self, ids: set[str], ledger: Ledger) -> None:
        unknown = ids.difference(self.running_ids)
        if unknown and ledger.server.rows(f"SELECT 1 FROM system.processes WHERE query_id IN {literals(unknown)}"):
            raise Refusal("it would cancel a query that the program did not start")


def _check_dictionary_source(dictionary: Node, statement: Description) -> None:
    for pair in walk(dictionary):
        is_query = pair.get("first", "").endswith("query")
        if is_query and describe(string_of(pair["second"]) or "?", statement.context).kind is not Kind.READ:
            raise Refusal("the query of its source is not a SELECT")


def _allowed_values(condition: Node, column: str, database: str) -> set[str]:
    """Return the values to which a conjunction of equalities limits a column, or none if it does not."""
    if any("alias" in node for node in walk(condition)):
        return set()
    match condition.get("name"), children(condition, "arguments"):
        case "and", terms:
            return {value for term in terms for value in _allowed_values(term, column, database)}
        case "equals", [{"type": "Identifier", "name": name}, value] if name == column:
            return set() if value["type"] == "Identifier" else set(filter(None, [constant(value, database)]))
    return set()


def _exists(name: TableName, ledger: Ledger) -> bool:
    where = f"database = {string_literal(name.database)} AND name = {string_literal(name.table)}"
    return bool(ledger.server.rows(f"SELECT name FROM system.tables WHERE {where}"))


def _is_detached(name: TableName, ledger: Ledger) -> bool:
    """Return True if an old server has a detached table of this name.

    Old ClickHouse cannot list detached tables, and overwrites one in CREATE or RENAME. Later releases refuse that.
    """
    return ledger.server.is_legacy and has_definition(ledger.server, name)


def _reaches_foreign(source: TableName, reached: TableName, ledger: Ledger) -> Refusal:
    return Refusal(
        f"{source} passes its rows to {reached} on {ledger.server.name}, which this verification did not create. "
        f"Use another database name in --database and in your SQL, or detach {reached} there"
    )


def _database_engine(database: str, ledger: Ledger) -> list[str]:
    return ledger.server.column(f"SELECT engine FROM system.databases WHERE name = {string_literal(database)}")


def _check_database_engines(engines: Iterable[str]) -> None:
    for engine in engines:
        if engine not in _LOCAL_DATABASES:
            raise Refusal(f"the database engine {engine} reaches other servers")
