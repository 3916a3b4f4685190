"""What the tests of the partition log share."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path
from uuid import UUID

import pytest

from benchmarks.postgres_server import postgres_binaries, postgres_server
from clickhouse_sim.ingest.partition_log import BrokerSettings, PartitionLog
from tests.clickhouse_sim.ingest.partition_log_databases import (
    PostgresDatabase,
    SqliteDatabase,
    emptied,
)

Database = SqliteDatabase | PostgresDatabase


@pytest.fixture(scope="session")
def postgres() -> Iterator[Callable[[], str]]:
    """Empties the one database of a server that all tests share, and gives its address."""
    binaries = postgres_binaries()
    if binaries is None:
        pytest.skip("PostgreSQL is not installed here: apt-get install postgresql, or ./scripts/peers postgres")
    with postgres_server(binaries, "-c fsync=off") as address:

        def empty_database() -> str:
            emptied(address)
            return address

        yield empty_database


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.slow)])
def database(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Database]:
    """An empty database with a clock that the test sets."""
    made: Database
    if request.param == "sqlite":
        made = SqliteDatabase(tmp_path)
    else:
        made = PostgresDatabase(request.getfixturevalue("postgres")())
    yield made
    made.close()


class Brokers:
    """Makes logs on one database; `now` is the clock of all of them, in seconds."""

    def __init__(self, database: Database) -> None:
        self.database = database
        self.now = 0.0
        self.warnings: list[str] = []
        self._ids = count(1)

    def log(self, *, cache: bool = True, cache_bytes: int = 1 << 29) -> PartitionLog:
        return PartitionLog(
            self.database.storage(),
            now=lambda: self.now,
            new_id=lambda: UUID(int=next(self._ids)),
            settings=BrokerSettings(cache, cache_bytes),
            warn=self.warnings.append,
        )

    def pass_time(self, seconds: float) -> None:
        """On the clocks of all."""
        self.now += seconds
        self.database.set_clock(self.database.seconds + seconds)


@pytest.fixture
def brokers(database: Database) -> Brokers:
    return Brokers(database)


@pytest.fixture(params=[True, False], ids=["cache", "no cache"])
def log(request: pytest.FixtureRequest, brokers: Brokers) -> PartitionLog:
    return brokers.log(cache=request.param)
