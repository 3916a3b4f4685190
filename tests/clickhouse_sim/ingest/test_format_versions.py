"""Unversioned databases open as version 1. Newer ones are refused and left unchanged."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from clickhouse_sim.ingest.gateway import DedupeIdentityLedgerError, SqliteIdentityLedger
from clickhouse_sim.ingest.partition_log import PushItem, StorageUnsuitable, open_log
from clickhouse_sim.ingest.partition_log.storage import StorageCounts

DUMP = Path(__file__).parents[2] / "data/released/9ab3d30-partition-log.sql"
NEWER = "format version 2, but this release .* up to version 1"


def is_new_in_log(path: Path | str) -> bool:
    with closing(open_log(str(path))) as log:
        return log.push([PushItem("q", "a")])[0].status == "queued"


def is_new_in_ledger(path: Path) -> bool:
    with closing(SqliteIdentityLedger(path, 5)) as ledger:
        return ledger.claim("a", 0)


@pytest.mark.parametrize(
    ("is_new", "error"), [(is_new_in_log, StorageUnsuitable), (is_new_in_ledger, DedupeIdentityLedgerError)]
)
def test_sqlite(tmp_path: Path, is_new: Callable[[Path], bool], error: type[Exception]) -> None:
    path = tmp_path / "file"
    assert is_new(path)
    with closing(sqlite3.connect(path)) as connection:
        assert connection.execute("PRAGMA user_version").fetchone() == (1,)
        connection.execute("PRAGMA user_version = 0")
        assert not is_new(path)
        connection.executescript("PRAGMA user_version = 2; PRAGMA journal_mode = DELETE; DROP TABLE IF EXISTS ledger")
    before = path.read_bytes()
    with pytest.raises(error, match=NEWER):
        is_new(path)
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [before]


def test_a_newer_postgres_schema_is_refused(postgres: Callable[[], str]) -> None:
    address = postgres()
    assert is_new_in_log(address)
    with psycopg.connect(address, autocommit=True) as admin:
        admin.execute(
            "UPDATE partition_log.format_version SET version = version + 1; DROP TABLE partition_log.queues"
        )
        with pytest.raises(StorageUnsuitable, match=NEWER):
            open_log(address)
        state = "SELECT version, to_regclass('partition_log.queues') FROM partition_log.format_version"
        assert admin.execute(state).fetchall() == [(2, None)]


def test_the_released_postgres_schema_opens_intact(postgres: Callable[[], str]) -> None:
    address = postgres()
    with psycopg.connect(address, autocommit=True, client_encoding="utf8") as admin:
        admin.execute(DUMP.read_text("utf-8"))
        # Resume a minute after the last write, whatever today's date is.
        admin.execute(
            """CREATE OR REPLACE FUNCTION partition_log.log_now() RETURNS BIGINT LANGUAGE sql
                AS 'SELECT max(written_at) + 60000000 FROM partition_log.log_partitions'"""
        )
    with closing(open_log(address)) as log:
        log.retain()
        assert log.stats().storage == StorageCounts(queues=2, partitions=3, messages=14, sidecar_rows=6)
        assert [each.offset for each in log.pop("orders", "eu", group="billing", batch=9).deliveries] == [2, 4, 5]
        for name in ("eu", "süd"):
            stored = log.pop("orders", name, batch=9).deliveries
            assert [each.payload for each in stored] == [{"n": n, "to": name} for n in range(6)]
            *repeats, new = log.push([PushItem("orders", f"order-{n}", None, name) for n in range(7)])
            assert [each.message_id for each in repeats] == [each.message_id for each in stored]
            assert (new.status, new.offset) == ("queued", 6)
        log.push([PushItem("audit", "a", 3)])  # deduplication is off in this queue
        assert [each.payload for each in log.pop("audit", batch=9).deliveries] == [1, 2, 3]
    assert is_new_in_log(address)
