"""Create the `partition_log` schema in PostgreSQL, or check that this release can use the existing one."""

from __future__ import annotations

from typing import Any

import psycopg

from clickhouse_sim.ingest.format_version import version_problem
from clickhouse_sim.ingest.partition_log.errors import StorageUnsuitable
from clickhouse_sim.ingest.partition_log.postgres_functions import FUNCTIONS
from clickhouse_sim.ingest.partition_log.sql_transaction import tables

Connection = psycopg.Connection[tuple[Any, ...]]

SCHEMA = "partition_log"
FORMAT_VERSION = 1
"""Stored in the table `format_version`. A schema without that table has version 1."""
FOREIGN_SCHEMA = f"The schema {SCHEMA} is incomplete or holds another program's objects. Use another database."

_CREATION_LOCK = 0x706C6F67
"""Advisory lock that lets only one broker create the tables."""
_ENCODINGS = ("UTF8", "SQL_ASCII")
"""The encodings that can store any name. SQL_ASCII stores bytes unchanged."""
_REQUIRED = {"queues", "log_partitions", "log_segments", "log_txns", "log_consumers", "log_push_one_v1"}


def prepare_schema(connection: Connection) -> None:
    """Create the tables if the schema is missing or empty. Raises StorageUnsuitable without changing anything."""
    encoding = connection.info.parameter_status("server_encoding")
    if encoding not in _ENCODINGS:
        raise StorageUnsuitable(f"The database is encoded in {encoding}. Use a database with encoding UTF8.")
    if not _objects(connection):
        with connection.transaction():
            connection.execute("SELECT pg_advisory_xact_lock(%s)", (_CREATION_LOCK,))
            if not _objects(connection):
                _create(connection)
    objects = _objects(connection)
    if "format_version" in objects:
        ((found,),) = connection.execute(f"SELECT coalesce(max(version), 0) FROM {SCHEMA}.format_version")
        if not isinstance(found, int):
            raise StorageUnsuitable(FOREIGN_SCHEMA)
        if problem := version_problem(f"The schema {SCHEMA}", found, FORMAT_VERSION):
            raise StorageUnsuitable(problem)
    if not objects >= _REQUIRED:
        raise StorageUnsuitable(FOREIGN_SCHEMA)


def _objects(connection: Connection) -> set[str]:
    found = connection.execute(
        """SELECT relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = %s
            UNION SELECT proname FROM pg_proc JOIN pg_namespace n ON n.oid = pronamespace WHERE nspname = %s""",
        (SCHEMA, SCHEMA),
    )
    return {name for (name,) in found}


def _create(connection: Connection) -> None:
    # CREATE SCHEMA IF NOT EXISTS needs the CREATE privilege on the database even if the schema exists.
    if not connection.execute("SELECT 1 FROM pg_namespace WHERE nspname = %s", (SCHEMA,)).fetchone():
        connection.execute(f"CREATE SCHEMA {SCHEMA}")
    for statement in (*tables("BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY", "BYTEA"), *FUNCTIONS):
        connection.execute(statement)
    connection.execute(f"CREATE TABLE format_version AS SELECT {FORMAT_VERSION} AS version")
