"""What a verification owns on one server. Each claim is stored there before its object is created.

The ledger is a table in a database of its own. Creating that database is also the lock against a second verification.
"""

from __future__ import annotations

import secrets
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from enum import StrEnum
from functools import partial
from typing import NamedTuple

from clickhouse_sim.sql.query.mirror.definitions import quoted
from clickhouse_sim.sql.text.references import TableName
from clickhouse_sim.verify.backends.proxy.catalog import Catalog, Table, has_definition
from clickhouse_sim.verify.reading.connection import Server, literals
from clickhouse_sim.verify.statements.description import Refusal
from replica.api.errors import ClickHouseError, NetworkError, UnknownDatabase, UnknownTable
from replica.protocol.quoting import backquote, string_literal

PREFIX = "_chsim_verify"

_CLAIMS, _WAKE_UP = "claims_v1_", "wake_up"
_PENDING, _RELEASED = "", "released"
_CREATION_SECONDS = 600  # a CREATE may wait so long in the DDL queue
_EXACT_DETACHED_TABLES = (25, 8)  # in 24.8, system.detached_tables also lists the dropped ones


class Object(StrEnum):
    OWNER = "OWNER"
    DATABASE = "DATABASE"
    TABLE = "TABLE"
    FUNCTION = "FUNCTION"
    PATH = "PATH"


class Claim(NamedTuple):
    kind: str
    name: str
    database: str = ""


def table_claim(name: TableName) -> Claim:
    return Claim(Object.TABLE, name.table, name.database)


def ledger_database(database: str) -> str:
    """Take the value of `--database`."""
    return f"{PREFIX}_{database}" if database else PREFIX


def ledger_tables(server: Server) -> list[TableName]:
    where = f"startsWith(database, '{PREFIX}') AND startsWith(name, '{_CLAIMS}')"
    return [TableName(*row) for row in server.rows(f"SELECT database, name FROM system.tables WHERE {where}")]


class Ledger:
    """`tables` are the owned tables, and `others` the rest of their databases. Methods raise ClickHouseError."""

    def __init__(self, server: Server, database: str) -> None:
        self.server = server
        self.table = TableName(ledger_database(database), _CLAIMS + secrets.token_hex(8))
        self.tables = Catalog()
        self.others: set[TableName] = set()
        self.last_write = 0  # as a Unix time, after `load`
        self._marks: dict[Claim, str] = {}  # for a table that exists, its identity
        self._identities: set[str] = set()  # also of the tables that the program has dropped
        self._claimed_at: dict[Claim, int] | None = None  # only after `load`
        self._rows = 0

    def lock(self) -> None:
        """Raises DatabaseAlreadyExists if another verification has the lock."""
        self.server.query(f"CREATE DATABASE {backquote(self.table.database)}")

    def open(self, owner: str) -> None:
        columns = "number UInt64, at UInt32, kind String, name String, parent String, mark String"
        self.server.query(f"CREATE TABLE {quoted(self.table)} ({columns}) ENGINE = Log")
        self.claim([Claim(Object.OWNER, owner)])

    def load(self) -> None:
        """Read the ledger of another process."""
        self._claimed_at = {}
        for table in (name for name in ledger_tables(self.server) if name.database == self.table.database):
            self.table = table
            for _, at, kind, name, parent, mark in self.server.rows(f"SELECT * FROM {quoted(table)} ORDER BY number"):
                claim = Claim(kind, name, parent)
                self._apply({claim: mark})
                self._claimed_at[claim] = self.last_write = int(at)
        self.refresh()

    def names(self, kind: Object) -> set[str]:
        return {claim.name for claim in self._marks if claim.kind == kind}

    def is_pending(self, name: TableName) -> bool:
        return self._marks.get(table_claim(name)) == _PENDING

    def claim(self, claims: Iterable[Claim]) -> None:
        """Call before a statement that may create or replace these objects, which must be absent or owned."""
        self._write(dict.fromkeys(claims, _PENDING))

    def release(self, claims: Iterable[Claim]) -> None:
        self._write(dict.fromkeys(claims, _RELEASED))

    def create_database(self, name: str) -> None:
        """Claim and create a database. Raises Refusal if a detached one has that name."""
        self.claim(claims := [Claim(Object.DATABASE, name)])
        try:
            self.server.query(f"CREATE DATABASE {backquote(name)}")
            # An old ClickHouse release cannot list detached databases, and attaches one instead of failing.
            if self.server.is_legacy and Catalog.read(self.server, [name]):
                self.server.query(f"DETACH DATABASE {backquote(name)}")
                raise Refusal(f"the server has a detached database {name}. Use another name")
        except ClickHouseError as error:
            self.release(() if isinstance(error, NetworkError) else claims)
            raise

    def confirm(self, names: Collection[TableName], *, may_follow: bool = False) -> None:
        """Record which tables that statement has left. With `may_follow`, the DDL queue may still execute it."""
        self._apply(dict.fromkeys(map(table_claim, names), _PENDING))  # a concurrent statement may have ended first
        self.refresh()
        marks = {
            table_claim(name): self.tables[name].identity if name in self.tables else _RELEASED for name in names
        }
        self._write({} if may_follow else marks)

    def refresh(self) -> None:
        databases = self.names(Object.DATABASE) | {claim.database for claim in self._marks if claim.database}
        everything = Catalog.read(self.server, databases) if databases else Catalog()
        self.tables = everything.only(partial(self._owns, everything))
        self.others = everything.keys() - self.tables.keys()

    def _owns(self, catalog: Catalog, table: Table) -> bool:
        claim = table_claim(table.name)
        if table.identity in self._identities:
            return True
        if not self.is_pending(table.name):
            return False
        if self._claimed_at is None:
            return True
        # The owner died before it saw this table, so it may be another client's. Rows are never dropped on a guess.
        is_recent = -1 <= table.modified - self._claimed_at[claim] <= _CREATION_SECONDS
        return is_recent and not any(stored.is_stored and stored.count() for stored in catalog.chain(table.name))

    def paths_of_others(self) -> Iterator[str]:
        for table in ledger_tables(self.server):
            if table != self.table:
                with suppress(UnknownTable, UnknownDatabase):  # that verification has just ended
                    yield from self.server.column(f"SELECT name FROM {quoted(table)} WHERE kind = '{Object.PATH}'")

    def wake_up(self) -> None:
        """Make an old server look at its replication queues now.

        Old ClickHouse sleeps for 10 s after a stopped queue. A new table wakes its BackgroundProcessingPool.
        """
        if self.server.is_legacy:
            name = quoted(TableName(self.table.database, _WAKE_UP))
            self.server.query(f"CREATE TABLE IF NOT EXISTS {name} (x UInt8) ENGINE = MergeTree ORDER BY x")
            self.server.query(f"DROP TABLE {name}")

    # --- removal -------------------------------------------------------------------------------------------------

    def removals(self, kept_database: str = "") -> list[str]:
        """Return the statements that drop the owned objects. A database with a foreign table stays."""
        tables = [table for table in self.tables.values() if not table.name.table.startswith(".inner")]
        # DROP flushes a Buffer. Without its destination, the rows cannot go on to a foreign view or replica.
        tables.sort(key=lambda table: (table.engine == "Buffer", table.is_stored))
        statements = [
            self._drop("DICTIONARY" if "DICTIONARY" in table.definition.split()[:2] else "TABLE", quoted(table.name))
            for table in tables
        ]
        statements += [f"DROP FUNCTION IF EXISTS {backquote(name)}" for name in sorted(self.names(Object.FUNCTION))]
        databases = self.names(Object.DATABASE) - {kept_database, *(name.database for name in self.others)}
        if databases:
            databases -= {name.database for name in self._detached_tables(databases)}
        return statements + [self._drop("DATABASE", backquote(name)) for name in sorted(databases)]

    def _detached_tables(self, databases: Collection[str]) -> list[TableName]:
        """List the detached tables of these databases.

        Without a condition, 24.8 to 25.8 fail if the server has an external database, such as PostgreSQL.
        """
        sql = f"SELECT database, table FROM system.detached_tables WHERE database IN {literals(databases)}"
        try:
            listed = [TableName(*row) for row in self.server.rows(sql)]
        except UnknownTable:  # before 24.7
            return []
        if self.server.version >= _EXACT_DETACHED_TABLES:
            return listed
        return [name for name in listed if has_definition(self.server, name)]

    def own_removals(self) -> list[str]:
        """Return the statements that drop the ledger itself."""
        own = {self.table, TableName(self.table.database, _WAKE_UP)}
        if Catalog.read(self.server, [self.table.database]).keys() - own:
            return [self._drop("TABLE", quoted(name)) for name in sorted(own)]
        return [self._drop("DATABASE", backquote(self.table.database))]

    def clear(self, kept_database: str) -> None:
        """Remove what a run has created. The ZooKeeper paths stay reserved."""
        self._drop_objects(kept_database)
        kept = {Claim(Object.DATABASE, name) for name in (kept_database, *(table.database for table in self.others))}
        self.release(claim for claim in self._marks.keys() - kept if claim.kind not in (Object.OWNER, Object.PATH))

    def close(self) -> list[str]:
        """Remove everything, and return the statements that did so."""
        return [*self._drop_objects(""), *self._drop_in_any_order(self.own_removals())]

    def _drop_objects(self, kept_database: str) -> list[str]:
        self.refresh()
        done = self._drop_in_any_order([sql for sql in self.removals() if not sql.startswith("DROP DATABASE")])
        self._finish_delayed_drops()
        self.refresh()
        done += self._drop_in_any_order(self.removals(kept_database))
        self._identities.clear()
        return list(dict.fromkeys(done))

    def _drop_in_any_order(self, statements: list[str]) -> list[str]:
        """Run DROP statements, and repeat the failed ones while others succeed.

        A table cannot be dropped before a dictionary that reads it, and the other way round.
        """
        errors = {}
        for sql in statements:
            try:
                self.server.query(sql)
            except NetworkError:
                raise
            except ClickHouseError as error:
                errors[sql] = error
        if errors and len(errors) == len(statements):
            raise errors[statements[0]]
        if errors:
            self._drop_in_any_order(list(errors))
        return statements

    def _finish_delayed_drops(self) -> None:
        """Remove the owned tables that are dropped but still kept, by UNDROP and another DROP.

        After DROP without SYNC, a table keeps its znodes for eight minutes (DatabaseCatalog.cpp).
        """
        uuids = self._identities - {table.identity for table in self.tables.values()}
        if self.server.is_legacy or not uuids:
            return
        sql = f"SELECT database, table, uuid FROM system.dropped_tables WHERE toString(uuid) IN {literals(uuids)}"
        with suppress(UnknownTable):  # before 23.3
            for database, table, uuid in self.server.rows(sql):
                with suppress(ClickHouseError):  # the server has begun to remove it
                    if database in self.names(Object.DATABASE):
                        self.server.query(f"CREATE DATABASE IF NOT EXISTS {backquote(database)}")
                    name = quoted(TableName(database, table))
                    self.server.query(f"UNDROP TABLE {name} UUID {string_literal(uuid)}")
                    self.server.query(self._drop("TABLE", name))

    def _drop(self, kind: str, name: str) -> str:
        return f"DROP {kind} IF EXISTS {name}{'' if self.server.is_legacy else ' SYNC'}"

    def _write(self, marks: Mapping[Claim, str]) -> None:
        self._rows += 1
        fields = (", ".join(map(string_literal, (*claim, mark))) for claim, mark in marks.items())
        if values := ", ".join(f"({self._rows}, toUInt32(now()), {text})" for text in fields):
            self.server.query(f"INSERT INTO {quoted(self.table)} VALUES {values}")
        self._apply(marks)

    def _apply(self, marks: Mapping[Claim, str]) -> None:
        self._marks = {claim: mark for claim, mark in {**self._marks, **marks}.items() if mark != _RELEASED}
        self._identities |= set(marks.values()) - {_PENDING, _RELEASED}
