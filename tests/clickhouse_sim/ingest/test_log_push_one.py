"""`log_push_one_v1`: the push as a stored procedure of PostgreSQL, called as any program may call it."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

from clickhouse_sim.ingest.partition_log import PushItem, StorageUnavailable, StorageUnsuitable, open_log
from clickhouse_sim.ingest.partition_log.identity import hash_of
from clickhouse_sim.ingest.partition_log.postgres_schema import SCHEMA
from clickhouse_sim.ingest.partition_log.postgres_storage import PostgresStorage

Connect = Callable[[], "psycopg.Connection[tuple[Any, ...]]"]


@pytest.fixture
def connect(postgres: Callable[[], str]) -> Iterator[Connect]:
    """Connections to a database with one empty partition, whose id is 1."""
    address = postgres()
    storage = PostgresStorage(address)
    storage.partition("orders", "Default")
    storage.close()
    opened = []

    def open_one() -> psycopg.Connection[tuple[Any, ...]]:
        options = f"-c search_path={SCHEMA}"
        opened.append(psycopg.connect(address, autocommit=True, options=options))
        return opened[-1]

    yield open_one
    for connection in opened:
        connection.close()


def push(
    connection: psycopg.Connection[tuple[Any, ...]], *ids: str, verified: int | None = -1, window: int = 3600
) -> tuple[object, ...]:
    hashes = b"".join(hash_of(id) for id in ids)
    statement = "SELECT status, base_offset, duplicates FROM log_push_one_v1(1, %s, %s, %s, 'body')"
    found = connection.execute(statement, (hashes, verified, window)).fetchone()
    assert found is not None
    return found


def rows(connection: psycopg.Connection[tuple[Any, ...]]) -> list[int]:
    counts = ["SELECT count(*) FROM log_segments", "SELECT count(*) FROM log_txns"]
    offset = "SELECT last_offset FROM log_partitions WHERE id = 1"
    found = [connection.execute(statement).fetchone() for statement in (*counts, offset)]
    return [row[0] for row in found if row is not None]


def test_a_duplicate_writes_nothing_and_names_the_originals(connect: Connect) -> None:
    sql = connect()
    assert push(sql, "a", "b") == ("queued", 0, None)
    assert push(sql, "c") == ("queued", 2, None)
    before = rows(sql)
    assert push(sql, "x", "b", "y", "c") == ("duplicate", None, [None, 1, None, 2])
    assert rows(sql) == before == [2, 2, 2]


def test_min_picks_the_original_and_window_0_probes_nothing_but_writes_the_sidecar(connect: Connect) -> None:
    sql = connect()
    assert [push(sql, "a", window=0)[1] for _ in range(3)] == [0, 1, 2]
    assert rows(sql) == [3, 3, 2]
    assert push(sql, "a") == ("duplicate", None, [0])


def test_the_span_has_two_lower_bounds(connect: Connect) -> None:
    sql = connect()
    push(sql, "a")
    push(sql, "b")
    assert push(sql, "a", verified=None) == ("duplicate", None, [0])
    assert push(sql, "a", verified=0) == ("queued", 2, None)
    sql.execute("UPDATE log_partitions SET txns_start = 2")
    assert push(sql, "b") == ("queued", 3, None)
    assert push(sql, "a") == ("duplicate", None, [2])


def test_what_is_older_than_the_window_is_no_duplicate(connect: Connect) -> None:
    sql = connect()
    push(sql, "a")
    sql.execute("UPDATE log_txns SET created_at = created_at - 11 * 1000000")
    assert push(sql, "a", window=10) == ("queued", 1, None)
    assert push(sql, "a", window=12) == ("duplicate", None, [0])


def test_time_does_not_go_back_behind_the_last_write(connect: Connect) -> None:
    sql = connect()
    push(sql, "a")
    sql.execute("UPDATE log_partitions SET written_at = 9000000000000000")
    push(sql, "b")
    assert sql.execute("SELECT max(created_at) FROM log_txns").fetchone() == (9_000_000_000_000_000,)


def test_the_probe_waits_for_the_row_lock_so_that_what_was_committed_before_is_seen(connect: Connect) -> None:
    one, other, third = connect(), connect(), connect()
    other.execute("SET lock_timeout = '60s'")
    waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"
    with ThreadPoolExecutor(1) as thread:
        with one.transaction():
            push(one, "a")
            pushed = thread.submit(push, other, "a")
            while third.execute(waiting).fetchone() is None:
                time.sleep(0.01)
        assert pushed.result() == ("duplicate", None, [0])


@pytest.mark.parametrize("hashes", [b"", b"x" * 15, b"x" * 17])
def test_a_segment_whose_hashes_do_not_add_up_is_refused(connect: Connect, hashes: bytes) -> None:
    sql = connect()
    with pytest.raises(psycopg.errors.RaiseException, match="multiple of 16 bytes"):
        sql.execute("SELECT log_push_one_v1(1, %s, -1, 3600, '')", (hashes,))
    with pytest.raises(psycopg.errors.RaiseException, match="partition 7 does not exist"):
        sql.execute("SELECT log_push_one_v1(7, %s, -1, 3600, '')", (b"x" * 16,))
    assert rows(sql) == [0, 0, -1]


def test_a_connection_that_broke_is_made_anew(postgres: Callable[[], str]) -> None:
    address = postgres()
    log = open_log(address)
    (first,) = log.push([PushItem("orders", "a")])
    with psycopg.connect(address, autocommit=True) as other:
        others = "datname = current_database() AND pid <> pg_backend_pid()"
        other.execute(f"SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE {others}")
    with pytest.raises(StorageUnavailable, match="terminating connection"):
        log.push([PushItem("orders", "b")])
    again, new = log.push([PushItem("orders", "a"), PushItem("orders", "b")])
    assert (again.message_id, new.status, new.offset) == (first.message_id, "queued", 1)
    log.close()


def test_the_schema_is_checked_again_after_reconnecting(postgres: Callable[[], str]) -> None:
    address = postgres()
    storage = PostgresStorage(address)
    storage.counts()
    with psycopg.connect(address, autocommit=True) as other:
        other.execute(f"UPDATE {SCHEMA}.format_version SET version = 2")
        others = "datname = current_database() AND pid <> pg_backend_pid()"
        other.execute(f"SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE {others}")
        with pytest.raises(StorageUnavailable):
            storage.counts()
        with pytest.raises(StorageUnsuitable, match="format version 2"):
            storage.counts()
        other.execute(f"UPDATE {SCHEMA}.format_version SET version = 1")
    assert storage.partition("orders", "Default").id == 1
    storage.close()


@pytest.fixture
def encoded(postgres: Callable[[], str]) -> Iterator[Callable[[str], str]]:
    """Makes a database with an encoding, and gives its address."""
    address = postgres()
    with psycopg.connect(address, autocommit=True) as connection:

        def made(encoding: str) -> str:
            locale = "TEMPLATE template0 LC_COLLATE 'C' LC_CTYPE 'C'"
            connection.execute(f"CREATE DATABASE encoded ENCODING '{encoding}' {locale}")
            return address.replace("/postgres?", "/encoded?")

        yield made
        connection.execute("DROP DATABASE encoded WITH (FORCE)")


def test_a_server_that_was_made_without_a_locale_will_do(encoded: Callable[[str], str]) -> None:
    log = open_log(encoded("SQL_ASCII"))
    (receipt,) = log.push([PushItem("größe", "é", "ü", "日本")])
    popped = log.pop("größe")
    assert (popped.partition, popped.deliveries[0].message_id) == ("日本", receipt.message_id)
    log.close()


def test_an_encoding_that_lacks_names_is_refused(encoded: Callable[[str], str]) -> None:
    with pytest.raises(StorageUnsuitable, match="encoded in LATIN1"):
        open_log(encoded("LATIN1"))


def test_another_programs_schema_is_refused(postgres: Callable[[], str]) -> None:
    address = postgres()
    with psycopg.connect(address, autocommit=True) as connection:
        connection.execute(f"CREATE SCHEMA {SCHEMA} CREATE TABLE theirs (n INT)")
    with pytest.raises(StorageUnsuitable, match="another program's"):
        PostgresStorage(address)


def test_an_empty_schema_is_used_without_the_privilege_to_create_schemas(postgres: Callable[[], str]) -> None:
    address = postgres()
    with psycopg.connect(address, autocommit=True) as connection:
        connection.execute(f"CREATE ROLE limited LOGIN; CREATE SCHEMA {SCHEMA} AUTHORIZATION limited")
    log = open_log(address.replace("log@", "limited@"))
    assert log.push([PushItem("orders", "a")])[0].status == "queued"
    log.close()
