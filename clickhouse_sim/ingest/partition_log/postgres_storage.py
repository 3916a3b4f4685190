"""Partition log storage in PostgreSQL, shared by any number of brokers.

The tables are in the schema `partition_log`. A push calls the stored procedure `log_push_one_v1`, and `log_now()`
is the clock of all brokers.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any

import psycopg
import psycopg.conninfo

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.ingest.partition_log.errors import BadSetting, StorageUnavailable, StorageUnsuitable
from clickhouse_sim.ingest.partition_log.postgres_pool import Connections
from clickhouse_sim.ingest.partition_log.postgres_schema import FOREIGN_SCHEMA
from clickhouse_sim.ingest.partition_log.postgres_transaction import PostgresTransaction
from clickhouse_sim.ingest.partition_log.sql_transaction import SqlStorage
from clickhouse_sim.ingest.partition_log.storage import (
    LogTransaction,
)


class PostgresStorage(SqlStorage):
    """A thread-safe `LogStorage` at a `postgresql://` address. Broken connections are replaced.

    Raises BadSetting for an invalid address, StorageUnavailable if it cannot connect, and StorageUnsuitable if the
    schema belongs to another program or a newer release.
    """

    def __init__(self, address: str) -> None:
        _check_address(address)
        self.address = address
        with self._translated_errors():
            self._connections = Connections(address)

    @contextmanager
    def transaction(self) -> Iterator[LogTransaction]:
        with self._translated_errors(), ExitStack() as scope:
            yield PostgresTransaction(self._connections, scope)

    def close(self) -> None:
        """Close the connections. Idempotent."""
        self._connections.close()

    def _rows(self, statement: str, parameters: Sequence[object]) -> list[tuple[Any, ...]]:
        return self._connections.rows(statement, parameters)

    def _time(self) -> int:
        return int(self._rows("SELECT log_now()", ())[0][0])

    def _begun(self) -> AbstractContextManager[None]:
        """Autocommit: a writer that paused with the queue's row uncommitted would block all its partitions."""
        return nullcontext()

    @contextmanager
    def _translated_errors(self) -> Iterator[None]:
        """Translate psycopg errors. The address is omitted because it may contain a password."""
        try:
            yield
        except (psycopg.errors.UndefinedTable, psycopg.errors.UndefinedFunction, psycopg.errors.UndefinedColumn):
            raise StorageUnsuitable(FOREIGN_SCHEMA) from None
        except psycopg.Error as problem:
            reason = " ".join(str(problem).split()) or type(problem).__name__
            raise StorageUnavailable(f"The PostgreSQL request failed or was not confirmed: {reason}") from problem


def _check_address(address: str) -> None:
    """Raises BadSetting. libpq's messages quote the address, or pieces of a password that it took for a host."""
    advice = "Percent-encode special characters in the password."
    try:
        psycopg.conninfo.conninfo_to_dict(address)
    except psycopg.ProgrammingError as problem:
        reason = re.sub(r'".*"', HIDDEN, str(problem).strip(), flags=re.DOTALL)
        raise BadSetting(f"Invalid PostgreSQL address: {reason}. {advice}") from None
    if re.match(r"\w+://[^?]*[@/][^?]*@", address):
        raise BadSetting(f"Invalid PostgreSQL address: it has an @ after the start of the host name. {advice}")
