"""Partition log storage in PostgreSQL, shared by any number of brokers.

The tables are in the schema `partition_log`. A push calls the stored procedure `log_push_one_v1`, and `log_now()`
is the clock of all brokers.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import psycopg
import psycopg.conninfo

from clickhouse_sim.access.redaction import HIDDEN
from clickhouse_sim.ingest.partition_log.errors import BadSetting, StorageUnavailable, StorageUnsuitable
from clickhouse_sim.ingest.partition_log.messages import QueueOptions
from clickhouse_sim.ingest.partition_log.postgres_pool import Connections
from clickhouse_sim.ingest.partition_log.postgres_schema import FOREIGN_SCHEMA, SCHEMA
from clickhouse_sim.ingest.partition_log.postgres_transaction import PostgresTransaction
from clickhouse_sim.ingest.partition_log.sql_transaction import SqlQuestions
from clickhouse_sim.ingest.partition_log.storage import (
    Hydration,
    LogTransaction,
    PartitionState,
    StorageCounts,
)

__all__ = ["SCHEMA", "PostgresStorage"]


class PostgresStorage:
    """A thread-safe `LogStorage` at a `postgresql://` address. Broken connections are replaced.

    Raises BadSetting for an invalid address, StorageUnavailable if it cannot connect, and StorageUnsuitable if the
    schema belongs to another program or a newer release.
    """

    def __init__(self, address: str) -> None:
        _check_address(address)
        self.address = address
        with self._translated_errors():
            self._connections = Connections(address)
        self._rows = self._connections.rows
        self._questions = SqlQuestions(self._rows)

    @contextmanager
    def transaction(self) -> Iterator[LogTransaction]:
        with self._translated_errors(), ExitStack() as scope:
            yield PostgresTransaction(self._connections, scope)

    def partition(self, queue: str, partition: str) -> PartitionState:
        with self._translated_errors():
            found = self._questions.partition(queue, partition)
            if found is None:
                # Autocommit: a writer that paused with the queue's row uncommitted would block all its partitions.
                self._questions.make_partition(queue, partition)
                found = self._questions.partition(queue, partition)
        assert found is not None
        return found

    def hydration(self, partition_id: int, slack_seconds: int, after: int = -1) -> Hydration:
        with self._translated_errors():
            return self._questions.hydration(partition_id, slack_seconds, after)

    def configure(self, queue: str, options: QueueOptions) -> None:
        with self._translated_errors():
            self._questions.configure(queue, options)

    def partitions(self, queue: str | None = None, partition: str | None = None) -> list[int]:
        with self._translated_errors():
            return self._questions.partitions(queue, partition)

    def waiting(self, queue: str, partition: str | None, group: str) -> list[int]:
        with self._translated_errors():
            ((now,),) = self._rows("SELECT log_now()", ())
            return self._questions.waiting(queue, partition, group, now)

    def counts(self) -> StorageCounts:
        with self._translated_errors():
            return self._questions.counts()

    def close(self) -> None:
        """Close the connections. Idempotent."""
        self._connections.close()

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
