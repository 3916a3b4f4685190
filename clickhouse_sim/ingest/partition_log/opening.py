"""Open a partition log from a database address."""

from __future__ import annotations

import logging
import os
import re
import time
from uuid import uuid4

from clickhouse_sim.access.redaction import redacted
from clickhouse_sim.ingest.partition_log.errors import BadSetting
from clickhouse_sim.ingest.partition_log.log import PartitionLog
from clickhouse_sim.ingest.partition_log.settings import BrokerSettings, settings_from
from clickhouse_sim.ingest.partition_log.sqlite_storage import SqliteStorage
from clickhouse_sim.ingest.partition_log.storage import LogStorage

_POSTGRES = ("postgresql://", "postgres://")
_OTHER_ADDRESS = re.compile(r"://|(^|\s)(host|dbname|password)=")


def is_postgres(database: str) -> bool:
    """Check whether `database` is a PostgreSQL address."""
    return database.startswith(_POSTGRES)


def open_storage(database: str) -> LogStorage:
    """Open a `postgresql://` address or an SQLite file, which is created if missing.

    Raises BadSetting, also if the extra `postgres` is missing, StorageUnavailable or StorageUnsuitable.
    """
    if is_postgres(database):
        try:
            from clickhouse_sim.ingest.partition_log.postgres_storage import PostgresStorage
        except ImportError as problem:
            raise BadSetting(
                f"A partition log in PostgreSQL needs the extra `postgres` ({' '.join(str(problem).split())}). "
                "Install it with: pip install 'clickhouse-sim[postgres]'"
            ) from None
        return PostgresStorage(database)
    if not database or "\0" in database or _OTHER_ADDRESS.search(database):
        raise BadSetting(
            f"{redacted(database)!r} is not a valid database. Use the path of an SQLite file or postgresql://…"
        )
    return SqliteStorage(database)


def open_log(database: str, settings: BrokerSettings | None = None) -> PartitionLog:
    """Open a log on the database. `settings` defaults to the environment's. Raises like `open_storage`."""
    settings = settings or settings_from(os.environ)
    warn = logging.getLogger(__name__).warning
    return PartitionLog(open_storage(database), now=time.monotonic, new_id=uuid4, settings=settings, warn=warn)
