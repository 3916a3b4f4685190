"""Databases for the tests of the partition log: SQLite, and PostgreSQL of this machine, each with its clock."""

from __future__ import annotations

from pathlib import Path

import psycopg

from clickhouse_sim.ingest.partition_log.postgres_schema import SCHEMA
from clickhouse_sim.ingest.partition_log.postgres_storage import PostgresStorage
from clickhouse_sim.ingest.partition_log.sqlite_storage import SqliteStorage
from clickhouse_sim.ingest.partition_log.storage import LogStorage

START = 1_800_000_000.0


class SqliteDatabase:
    """One file and one clock; any number of storages on it."""

    def __init__(self, folder: Path) -> None:
        self.address = str(folder / "log.sqlite")
        self.seconds = START
        self._open: list[LogStorage] = []

    def storage(self) -> LogStorage:
        self._open.append(SqliteStorage(self.address, lambda: int(self.seconds * 1_000_000)))
        return self._open[-1]

    def set_clock(self, seconds: float) -> None:
        self.seconds = seconds

    def close(self) -> None:
        for storage in self._open:
            storage.close()


class PostgresDatabase:
    """One database of a running server, whose `log_now()` reads a table."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.seconds = START
        self._open: list[LogStorage] = []
        PostgresStorage(address).close()
        self._execute("CREATE TABLE test_clock (now BIGINT)")
        self._execute("INSERT INTO test_clock VALUES (0)")
        self._execute(
            "CREATE OR REPLACE FUNCTION log_now() RETURNS BIGINT LANGUAGE sql VOLATILE AS "
            "$$ SELECT now FROM test_clock $$"
        )
        self.set_clock(START)

    def storage(self) -> LogStorage:
        self._open.append(PostgresStorage(self.address))
        return self._open[-1]

    def set_clock(self, seconds: float) -> None:
        self.seconds = seconds
        self._execute(f"UPDATE test_clock SET now = {int(seconds * 1_000_000)}")

    def close(self) -> None:
        for storage in self._open:
            storage.close()

    def _execute(self, statement: str) -> None:
        with psycopg.connect(self.address, autocommit=True, options=f"-c search_path={SCHEMA}") as connection:
            connection.execute(statement)


def emptied(address: str) -> None:
    """Take a database back from whoever still has it, and the log out of it: sooner done than a new one."""
    with psycopg.connect(address, autocommit=True) as connection:
        others = "datname = current_database() AND pid <> pg_backend_pid()"
        connection.execute(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {others}")
        connection.execute("SET client_min_messages = warning")
        connection.execute(f"DROP SCHEMA IF EXISTS {SCHEMA} CASCADE")
