"""Common migrations lose or duplicate a concurrent writer's rows on ClickHouse 26.11, and their remedies do not."""

import re
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from datetime import datetime
from itertools import count

import pytest
from clickhouse_driver import Client, errors

from benchmarks.clickhouse_server import HttpConnection
from benchmarks.processes import NotMeasured
from clickhouse_sim.sql.text.script import split_script
from tests.support.clickhouse_26 import replicas, require_reference
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

JANUARY, FEBRUARY = "2024-01-31", "2024-02-01"
STUCK_SECONDS = 30
"""Only ends a test whose writer hangs. No result depends on it."""
DATABASES = map("migration{}".format, count())


class Database:
    """A database whose tables all have the same columns. Each event has its own id and the amount 1."""

    def __init__(self, server):
        self.server = server
        self.name = next(DATABASES)
        server.query(f"CREATE DATABASE {self.name}")

    def sql(self, text):
        return self.server.query(text, settings={"database": self.name})

    def create(self, table, engine="MergeTree", order="id"):
        self.sql(
            f"CREATE TABLE {table} (id UInt64, day Date, amount UInt64) "
            f"ENGINE = Replicated{engine}('/{self.name}/{table}', '{{replica}}') "
            f"PARTITION BY toYYYYMM(day) ORDER BY ({order})"
        )

    def copies(self, table):
        """Return how many times each event counts in `table`, which may end with FINAL or WHERE."""
        lines = self.sql(f"SELECT id, sum(amount) FROM {table} GROUP BY id").splitlines()
        return Counter({int(event): int(amount) for event, amount in map(str.split, lines)})


class Writer:
    """A thread that inserts one event after another into `events`, synchronously and without retries."""

    def __init__(self, database):
        self.day = JANUARY
        """The day of the events whose inserts begin from now on."""
        self.acknowledged = []
        self._database = database
        self._changed = threading.Condition()
        self._begun = 0  # the id of the latest insert; it is in flight while len(acknowledged) is less
        self._is_paused = False
        self._is_stopped = False

    @contextmanager
    def running(self):
        """Insert until the block ends, and raise the error of an insert that failed."""
        with ThreadPoolExecutor(1) as threads:
            inserting = threads.submit(self._insert_until_stopped)
            try:
                yield self
            finally:
                self._request_stop()
                inserting.result()

    def next_insert(self):
        """Wait until an insert that begins after this call is acknowledged, and return its id."""
        with self._changed:
            event = self._begun + 1
            self._wait_for_acknowledgement(event)
        return event

    @contextmanager
    def paused(self):
        """Wait for the insert in flight, and begin no other until the block ends."""
        with self._changed:
            self._is_paused = True
            self._wait_for_acknowledgement(self._begun)
        try:
            yield
        finally:
            with self._changed:
                self._is_paused = False
                self._changed.notify_all()

    def finish(self):
        """Stop after one more insert, and return the copies that a table with each event once has."""
        self.next_insert()
        with self._changed:
            self._request_stop()
            self._wait_for_acknowledgement(self._begun)
        return Counter(self.acknowledged)

    def _request_stop(self):
        with self._changed:
            self._is_stopped = True
            self._changed.notify_all()

    def _wait_for_acknowledgement(self, event):
        is_acknowledged = self._changed.wait_for(lambda: len(self.acknowledged) >= event, STUCK_SECONDS)
        assert is_acknowledged, f"The insert of event {event} was not acknowledged"

    def _insert_until_stopped(self):
        with closing(HttpConnection(self._database.server.http_port)) as connection:
            while True:
                with self._changed:
                    self._changed.wait_for(lambda: self._is_stopped or not self._is_paused)
                    if self._is_stopped:
                        return
                    self._begun += 1
                    event, day = self._begun, self.day
                insert = f"INSERT INTO {self._database.name}.events VALUES ({event}, '{day}', 1)"
                connection.query(insert, settings={"async_insert": 0})
                with self._changed:
                    self.acknowledged.append(event)
                    self._changed.notify_all()


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    require_reference()
    with replicas(tmp_path_factory.mktemp("reference"), count=1) as (server,):
        yield server


@pytest.fixture
def database(server):
    database = Database(server)
    database.create("events")
    return database


@pytest.fixture
def writer(database):
    """A writer that has already stored an event."""
    with Writer(database).running() as writer:
        writer.next_insert()
        yield writer


VIEW = "CREATE MATERIALIZED VIEW to_target TO target AS SELECT id, day, amount FROM events"
COPY = "INSERT INTO target SELECT id, day, amount FROM events"


@pytest.fixture
def writer_with_view(database):
    """A writer whose events have all reached `target` through a view."""
    database.create("target")
    database.sql(VIEW)
    with Writer(database).running() as writer:
        writer.next_insert()
        yield writer


def assert_lost(event, found, expected):
    assert expected[event] == 1
    assert found[event] == 0
    assert found < expected


def assert_duplicated(event, found, expected):
    assert expected[event] == 1
    assert found[event] == 2
    assert found > expected


@pytest.mark.parametrize("drop", ["DROP VIEW to_target", "DROP VIEW to_target SYNC"])
def test_recreating_a_view_loses_rows(database, writer_with_view, drop):
    database.sql(drop)
    between = writer_with_view.next_insert()
    database.sql(f"{VIEW} WHERE amount > 0")
    expected = writer_with_view.finish()
    assert database.copies("events") == expected
    assert_lost(between, database.copies("target"), expected)


def test_modify_query_passes_each_row_through_one_of_the_queries(database, writer_with_view):
    before = writer_with_view.next_insert()
    database.sql("ALTER TABLE to_target MODIFY QUERY SELECT id, day + 1 AS day, amount FROM events")
    after = writer_with_view.next_insert()
    expected = writer_with_view.finish()
    assert database.copies("target") == expected
    days = database.sql(f"SELECT day FROM target WHERE id IN ({before}, {after}) ORDER BY id")
    assert days.split() == [JANUARY, FEBRUARY]


def test_copy_and_exchange_leaves_rows_in_the_old_table(database, writer):
    database.create("target", order="day, id")
    database.sql(COPY)
    between = writer.next_insert()
    database.sql("EXCHANGE TABLES events AND target")
    expected = writer.finish()
    assert_lost(between, database.copies("events"), expected)
    assert database.copies("target")[between] == 1


def test_copy_and_exchange_is_safe_while_writers_are_paused(database, writer):
    database.create("target", order="day, id")
    with writer.paused():
        database.sql(COPY)
        database.sql("EXCHANGE TABLES events AND target")
    expected = writer.finish()
    assert database.copies("events") == expected


def test_a_backfill_before_the_view_loses_rows(database, writer):
    database.create("target")
    database.sql(COPY)
    between = writer.next_insert()
    database.sql(VIEW)
    expected = writer.finish()
    assert_lost(between, database.copies("target"), expected)


@pytest.mark.parametrize(("engine", "read"), [("MergeTree", "target"), ("SummingMergeTree", "target FINAL")])
def test_a_backfill_after_the_view_duplicates_rows(database, writer, engine, read):
    database.create("target", engine)
    database.sql(VIEW)
    between = writer.next_insert()
    database.sql(COPY)
    expected = writer.finish()
    assert_duplicated(between, database.copies(read), expected)


def test_a_replacing_target_absorbs_the_overlap_of_view_and_backfill(database, writer):
    database.create("target", "ReplacingMergeTree")
    database.sql(VIEW)
    # This wait is part of the remedy: an insert that began before the view existed does not feed it, so the
    # backfill must come after that insert's commit.
    writer.next_insert()
    database.sql(COPY)
    expected = writer.finish()
    assert database.copies("target FINAL") == expected


def test_a_cut_off_divides_the_rows_between_view_and_backfill(database, writer):
    database.create("target", "SummingMergeTree")
    database.sql(f"{VIEW} WHERE day >= '{FEBRUARY}'")
    writer.next_insert()
    writer.day = FEBRUARY
    writer.next_insert()
    database.sql(f"{COPY} WHERE day < '{FEBRUARY}'")
    expected = writer.finish()
    assert database.copies("target FINAL") == expected


def backfill_january(table):
    # GROUP BY on one thread returns one block. Otherwise merges and races could also change the insert's id.
    totals = f"SELECT id, day, sum(amount) FROM events WHERE day < '{FEBRUARY}' GROUP BY id, day"
    return f"INSERT INTO {table} {totals} ORDER BY ALL SETTINGS max_threads = 1"


def begin_february(writer):
    writer.day = FEBRUARY
    writer.next_insert()


def insert_late_rows(writer):
    """Let the writer insert into January again, and return the id of one of those events."""
    writer.day = JANUARY
    late = writer.next_insert()
    begin_february(writer)
    return late


def test_a_late_row_defeats_the_deduplication_of_a_repeated_backfill(database, writer):
    database.create("target", "SummingMergeTree")
    begin_february(writer)
    january = database.copies(f"events WHERE day < '{FEBRUARY}'")
    database.sql(backfill_january("target"))
    writer.next_insert()
    database.sql(backfill_january("target"))
    assert database.copies("target FINAL") == january

    late = insert_late_rows(writer)
    database.sql(backfill_january("target"))
    found = database.copies("target FINAL")
    assert found[late] == 1
    assert found == january + database.copies(f"events WHERE day < '{FEBRUARY}'")


def test_a_backfill_through_replace_partition_can_be_repeated_after_a_late_row(database, writer):
    def backfill():
        database.sql("TRUNCATE TABLE stage")
        database.sql(backfill_january("stage"))
        database.sql("ALTER TABLE target REPLACE PARTITION 202401 FROM stage")

    database.create("target", "SummingMergeTree")
    database.create("stage", "SummingMergeTree")
    begin_february(writer)
    backfill()
    late = insert_late_rows(writer)
    backfill()
    found = database.copies("target FINAL")
    assert found[late] == 1
    assert found == database.copies(f"events WHERE day < '{FEBRUARY}'")


# --- an insert that stays open ---


def native_client(database):
    return Client("127.0.0.1", database.server.tcp_port, database=database.name, settings={"async_insert": 0})


def row(event, day=JANUARY, amount=1):
    return event, datetime.fromisoformat(day).date(), amount


@contextmanager
def open_insert(database):
    """Yield a function that lets the client send event 1, and returns the code of its error, or 0."""
    is_open, may_send = threading.Event(), threading.Event()

    def rows():
        is_open.set()  # the server has sent the columns, so it has found the table and its views
        may_send.wait()
        yield row(1)

    def finish():
        may_send.set()
        return getattr(inserting.exception(), "code", 0)

    with native_client(database) as client, ThreadPoolExecutor(1) as threads:
        inserting = threads.submit(client.execute, "INSERT INTO events VALUES", rows())
        try:
            assert is_open.wait(STUCK_SECONDS)
            yield finish
        finally:
            may_send.set()


@pytest.mark.parametrize(
    ("engine", "statements", "code", "tables"),
    [
        ("Replicated", "CREATE MATERIALIZED VIEW v TO other AS SELECT * FROM events", 0, "events target"),
        ("Replicated", "ALTER TABLE to_target MODIFY QUERY SELECT * FROM events WHERE 0", 0, "events target"),
        ("Replicated", "ALTER TABLE events DELETE WHERE 1 SETTINGS mutations_sync = 2", 0, "events target"),
        ("Replicated", "ALTER TABLE events ADD COLUMN note String; TRUNCATE TABLE target", 0, "events target"),
        ("Replicated", "DROP VIEW to_target", 0, "events target"),
        ("Replicated", "EXCHANGE TABLES events AND other", 0, "other target"),
        ("Replicated", "RENAME TABLE target TO old, other TO target", 0, "events old"),
        ("Replicated", "DROP TABLE target", 242, "events"),
        ("Replicated", "EXCHANGE TABLES events AND other; DROP TABLE other", 242, ""),
        ("", "DROP TABLE target", 0, "events"),
        ("", "EXCHANGE TABLES events AND other; DROP TABLE other", 0, "target"),
    ],
)
def test_an_open_insert_keeps_its_tables_and_views_and_delays_no_statement(server, engine, statements, code, tables):
    database = Database(server)
    for table in ("events", "target", "other"):
        if engine:
            database.create(table)
        else:
            database.sql(f"CREATE TABLE {table} (id UInt64, day Date, amount UInt64) ENGINE = MergeTree ORDER BY id")
    database.sql(VIEW)
    with open_insert(database) as finish:
        for statement in statements.split(";"):
            database.sql(statement)
        assert finish() == code
    stored = database.sql("SHOW TABLES WHERE engine LIKE '%MergeTree'").split()
    assert [table for table in stored if database.copies(table)] == tables.split()


@pytest.mark.parametrize(
    ("statement", "code"),
    [
        ("DROP VIEW to_target SYNC", 0),
        ("DETACH TABLE to_target SYNC", 0),
        ("DROP TABLE target SYNC", 242),
        ("CREATE MATERIALIZED VIEW v ENGINE = MergeTree ORDER BY id POPULATE AS SELECT * FROM events", 0),
        ("KILL QUERY WHERE query_kind = 'Insert' SYNC", 394),
    ],
)
def test_some_statements_wait_for_an_open_insert(database, statement, code):
    database.create("target")
    database.sql(VIEW)
    is_waiting = f"SELECT count() FROM system.processes WHERE elapsed > 1 AND query LIKE '{statement[:10]}%'"
    with ThreadPoolExecutor(1) as threads, open_insert(database) as finish:
        waiting = threads.submit(database.sql, statement)
        while database.sql(is_waiting) == "0":
            assert not waiting.done()
            time.sleep(0.1)
        assert finish() == code
        waiting.result()


# --- the examples, beside writers whose inserts are nearly always open ---


class BusyWriters:
    """Each client reads its source for `seconds` while its insert is open, and retries until that is acknowledged."""

    def __init__(self, database, seconds, day=lambda: JANUARY):
        self.acknowledged = []
        self.may_insert = threading.Semaphore(len(seconds))
        self._database = database
        self._seconds = seconds
        self._day = day
        self._events = count(100)
        self._is_stopped = threading.Event()

    @contextmanager
    def running(self):
        with ThreadPoolExecutor(len(self._seconds)) as threads:
            clients = [threads.submit(self._insert_until_stopped, seconds) for seconds in self._seconds]
            try:
                self._await_further_inserts(clients)
                yield self
                self._await_further_inserts(clients)
            finally:
                self._is_stopped.set()
        for client in clients:
            client.result()

    @contextmanager
    def paused(self):
        for _ in self._seconds:
            self.may_insert.acquire()
        try:
            yield
        finally:
            self.may_insert.release(len(self._seconds))

    def _await_further_inserts(self, clients):
        wanted = len(self.acknowledged) + 2 * len(clients)
        while len(self.acknowledged) < wanted and not any(client.done() for client in clients):
            time.sleep(0.01)

    def _insert_until_stopped(self, seconds):
        with native_client(self._database) as client:
            while not self._is_stopped.wait(0.001):  # lets `paused` take the semaphore
                with self.may_insert:
                    event = next(self._events)
                    self._insert(client, event, seconds)
                    self.acknowledged.append(event)

    def _insert(self, client, event, seconds):
        made = []

        def rows():
            made[:] = made or [row(event, self._day(), amount=10)]
            time.sleep(seconds)
            yield from made

        for _ in range(100):
            with suppress(errors.ServerException):
                return client.execute("INSERT INTO events VALUES", rows())
        pytest.fail(f"Event {event} was never acknowledged")


def example(name):
    return (ROOT / "examples/migrations" / f"{name}.sql").read_text()


def apply(database, script):
    """The reference has no ON CLUSTER, so each table names its path, and a KILL without a match needs a setting."""
    for statement in split_script(script):
        sql = statement.sql.replace(" ON CLUSTER default", "") + f" {statement.data or ''}"
        sql = re.sub(r"Replicated\w*MergeTree", rf"\g<0>('/examples/{uuid.uuid4()}', '{{replica}}')", sql)
        database.server.query(sql, settings={"database": database.name, "kill_throw_if_noop": 0})


def with_example_schema(server):
    database = Database(server)
    apply(database, example("schema"))
    return database


def missing(database, table, writers):
    return set(writers.acknowledged) - database.copies(table).keys()


def assert_totals_are_right(database, writers):
    assert not missing(database, "events", writers)
    sums = [database.sql(f"SELECT sum(amount) FROM {table}") for table in ("events", "totals")]
    assert sums == [str(75 + 10 * len(writers.acknowledged))] * 2


BUSY = (1.0, 0.1, 0.0)
ROUNDS = range(5)


@pytest.mark.parametrize("_", ROUNDS)
def test_the_example_with_a_view_and_a_backfill_holds(server, _):
    database = with_example_schema(server)
    with BusyWriters(database, BUSY).running() as writers:
        apply(database, example("view_then_backfill"))
    assert database.copies("large_events FINAL") == database.copies("events WHERE amount >= 10")
    assert_totals_are_right(database, writers)


def test_without_its_kill_that_example_misses_an_open_insert(server):
    database = with_example_schema(server)
    script = re.sub("(?m)^KILL QUERY.*", "", example("view_then_backfill")).replace(">= 10", ">= 1")
    database.sql("TRUNCATE TABLE events")
    with open_insert(database) as finish:
        apply(database, script)
        assert finish() == 0
    assert (database.copies("events"), database.copies("large_events")) == ({1: 1}, {})


@pytest.mark.parametrize("_", ROUNDS)
def test_the_example_with_modify_query_holds(server, _):
    database = with_example_schema(server)
    with BusyWriters(database, BUSY).running() as writers:
        apply(database, example("modify_query"))
    assert_totals_are_right(database, writers)


@pytest.mark.parametrize("_", ROUNDS)
def test_an_update_after_modify_query_and_a_wait_reaches_every_old_row(server, _):
    database = Database(server)
    for table in ("events", "target"):
        database.create(table)
    database.sql(VIEW)
    running = "SELECT query_id FROM system.processes WHERE query_kind = 'Insert'"
    with BusyWriters(database, BUSY).running() as writers:
        database.sql("ALTER TABLE to_target MODIFY QUERY SELECT id, day, amount * 100 AS amount FROM events")
        older = set(database.sql(running).split())
        while older & set(database.sql(running).split()):
            time.sleep(0.05)
        database.sql("ALTER TABLE target UPDATE amount = amount * 100 WHERE amount < 100 SETTINGS mutations_sync = 2")
    assert database.copies("target") == dict.fromkeys(writers.acknowledged, 1000)


@pytest.mark.parametrize("_", ROUNDS)
def test_the_example_with_a_cut_off_fails_until_it_can_hold(server, _):
    """February begins in a few seconds, and the file is applied again and again."""
    database = with_example_schema(server)
    database.sql("ALTER TABLE events DROP PARTITION tuple()")
    cut_off = int(time.time()) + 4
    script = example("cut_off").replace("'2024-02-01 00:00:00'", f"toDateTime({cut_off})")
    refusals = []
    with BusyWriters(database, BUSY, lambda: JANUARY if time.time() < cut_off else FEBRUARY).running() as writers:
        while True:
            try:
                apply(database, script)
                break
            except NotMeasured as error:
                refusals.append(str(error))
                assert "Apply this again" in refusals[-1]
    assert refusals
    assert database.sql("SELECT sum(events), uniqExact(day) FROM counts") == f"{len(writers.acknowledged)}\t2"


@pytest.mark.parametrize("_", ROUNDS)
def test_the_example_with_a_swap_holds_while_the_writers_are_paused(server, _):
    database = with_example_schema(server)
    with BusyWriters(database, BUSY).running() as writers, writers.paused():
        apply(database, example("swap"))
    assert_totals_are_right(database, writers)


@pytest.mark.parametrize(
    "swap", ["EXCHANGE TABLES events AND other", "RENAME TABLE to_target TO v; RENAME TABLE v TO to_target"]
)
def test_an_insert_within_a_swap_misses_the_views(server, swap):
    """About one swap in a hundred meets such an insert. So no view can forward every row to a table's successor."""
    database = Database(server)
    for table in ("events", "target", "other"):
        database.sql(f"CREATE TABLE {table} (id UInt64, day Date, amount UInt64) ENGINE = MergeTree ORDER BY id")
    database.sql(VIEW)
    with BusyWriters(database, (0, 0, 0)).running() as writers:
        for _ in range(200):
            for _ in range(50):
                apply(database, swap)
            acknowledged = set(writers.acknowledged)
            if acknowledged - database.copies("target").keys():
                return
    pytest.fail("No insert has missed the view")
