"""A job that moves ids from Redis or PostgreSQL to ClickHouse, assembled from parts such as `flow=list,retry=yes`.

It reads a batch, inserts it and acknowledges it, until the source is empty. A flow is one way to read and to
acknowledge. The source's client is the real library, and is imported only by the flows that use it.
"""

import os
import sys
import threading
import time
from collections import namedtuple
from contextlib import suppress

from tests.verdicts.loader import Http, parts_named

# The first value is the default. The generator draws a repeated value more often.
PARTS = {
    "flow": (
        "outbox",  # PostgreSQL: mark the rows as sent
        "watermark",  # PostgreSQL: store the last id and a batch number
        "window",  # PostgreSQL: the same, but read a range of ids, which may be empty
        "list",  # Redis: LRANGE and LTRIM, or LPOP with progress=before
        "queue",  # Redis: LMOVE to a processing list, then delete that list
        "stream",  # Redis: XREADGROUP and XACK
        "offset",  # Redis: store a position in a list that only grows
    ),
    "progress": (  # when the source learns of a batch
        *["after"] * 3,
        "before",
        "transaction",  # marked before the insert, and committed after it
        "lease",  # hidden for a while before the insert, and marked after it
        "two-steps",  # after the insert: the last id, and then the batch number
        "timer",  # a thread commits the position of the last insert
        "eager-timer",  # a thread commits the position of the last read
    ),
    "recover": (  # what happens to entries that were read and not acknowledged
        "own",  # they are the next batch
        "requeue",  # a start moves them back to the queue
        "claim",  # XAUTOCLAIM takes them once their lease has ended
        "none",
    ),
    "retry": ("no", "yes"),  # redis-py repeats a command after a connection error
    "errors": (  # what an error of the source does
        "exit",
        "reconnect",
        "ignore-ack",  # a failed acknowledgement is skipped, and other errors exit
        "empty-read",  # a window that cannot be read counts as empty, and other errors exit
    ),
    "insert": ("retry", "retry", "exit"),  # what an error of ClickHouse does
    "token": ("none", "rows", "attempt", "batch"),  # what the token identifies
    "table": ("replacing", "plain"),
    "input": (*["fixed"] * 4, "growing"),  # growing has --more-input
}
BATCH_SIZE = 3
ATTEMPTS = 500
BACKOFF_SECONDS = 0.02
TIMER_SECONDS = 1.0
LEASE_SECONDS = 0.3
TIMERS = ("timer", "eager-timer")

# `receipt` is what the acknowledgement needs, and `number` counts the batches of a watermark.
Batch = namedtuple("Batch", ["ids", "receipt", "number"], defaults=[None, None])


class Postgres:
    """A connection in autocommit mode that is opened again after an error."""

    def __init__(self, parts, environment):
        import psycopg

        self.Error = psycopg.OperationalError
        # Each negotiation and prepared statement would be one more request for verify to fault.
        self.connect = lambda: psycopg.connect(
            environment["PG_DSN"],
            autocommit=True,
            prepare_threshold=None,
            sslmode="disable",
            gssencmode="disable",
            options=f"-c search_path={environment['CHSIM_RUN_ID']}",
        )
        self.connection = None
        self.lock = threading.Lock()  # the timer shares the connection

    def query(self, sql, *parameters):
        with self.lock:
            try:
                if self.connection is None:
                    self.connection = self.connect()
                cursor = self.connection.execute(sql, parameters or None)
                return cursor.fetchall() if cursor.description else []
            except self.Error:
                self.close()
                raise

    def ids(self, sql, *parameters):
        return sorted(row[0] for row in self.query(sql, *parameters))

    def close(self):
        if self.connection is not None:
            self.connection.close()
            self.connection = None


class Redis:
    def __init__(self, parts, environment):
        import redis
        from redis.backoff import NoBackoff
        from redis.retry import Retry

        self.Error = redis.ConnectionError
        self.prefix = environment["CHSIM_RUN_ID"]
        retry = Retry(NoBackoff(), retries=2 if parts["retry"] == "yes" else 0)
        # HELLO and CLIENT SETINFO would be three more requests for verify to fault.
        self.client = redis.Redis.from_url(environment["REDIS_URL"], retry=retry, protocol=2, driver_info=None)

    def key(self, name):
        return f"{self.prefix}:{name}"

    def close(self):
        self.client.close()


class Flow:
    """`read` returns the next Batch, or None at the end of the input. `acknowledge` records it in the source."""

    def __init__(self, parts, source):
        self.parts, self.source = parts, source

    def start(self):
        """Prepare for the first read, also after a reconnection."""

    def commit(self):
        """Store the progress that is only in memory."""


class Outbox(Flow):
    NEXT = f"SELECT id FROM input WHERE NOT sent AND leased_until < now() ORDER BY id LIMIT {BATCH_SIZE}"

    def read(self):
        sql = self.NEXT
        if self.parts["progress"] == "transaction":
            self.source.query("BEGIN")
            # With SKIP LOCKED, a restart could end before the server has noticed the death of its predecessor.
            sql = f"UPDATE input SET sent = true WHERE id IN ({sql} FOR UPDATE) RETURNING id"
        elif self.parts["progress"] == "lease":
            until = f"now() + interval '{LEASE_SECONDS} seconds'"
            sql = f"UPDATE input SET leased_until = {until} WHERE id IN ({sql}) RETURNING id"
        ids = self.source.ids(sql)
        return Batch(ids) if ids else None

    def acknowledge(self, batch):
        if self.parts["progress"] == "transaction":
            self.source.query("COMMIT")
        else:
            self.source.query("UPDATE input SET sent = true WHERE id = ANY(%s)", batch.ids)


class Cursor(Flow):
    """A flow that leaves the input as it is and stores a position. A batch's receipt is the position after it."""

    def __init__(self, parts, source):
        super().__init__(parts, source)
        self.has_timer = parts["progress"] in TIMERS
        self.position = 0  # with a timer, where the next read begins
        self.uncommitted = None  # with a timer, the batch that the next commit acknowledges

    def start(self):
        if self.has_timer:
            self.position, _ = self.load()

    def read(self):
        if not self.has_timer:
            return self.read_after(*self.load())
        batch = self.read_after(self.position, 0)
        if batch:
            self.position = batch.receipt
            if self.parts["progress"] == "eager-timer":
                self.uncommitted = batch
        return batch

    def acknowledge(self, batch):
        if self.has_timer:
            self.uncommitted = batch
        else:
            self.save(batch)

    def commit(self):
        if self.uncommitted:
            self.save(self.uncommitted)


class Watermark(Cursor):
    def load(self):
        return self.source.query("SELECT last_id, batch FROM progress")[0]

    def read_after(self, position, number):
        ids = self.source.ids(f"SELECT id FROM input WHERE id > %s ORDER BY id LIMIT {BATCH_SIZE}", position)
        return Batch(ids, ids[-1], number) if ids else None

    def save(self, batch):
        if self.parts["progress"] == "two-steps":
            self.source.query("UPDATE progress SET last_id = %s", batch.receipt)
            self.source.query("UPDATE progress SET batch = %s", batch.number + 1)
        else:
            self.source.query("UPDATE progress SET last_id = %s, batch = %s", batch.receipt, batch.number + 1)


class Window(Watermark):
    def start(self):
        [self.newest] = self.source.ids("SELECT max(id) FROM input")

    def read_after(self, position, number):
        if position >= self.newest:
            return None
        end = min(position + BATCH_SIZE, self.newest)
        try:
            ids = self.source.ids("SELECT id FROM input WHERE id > %s AND id <= %s", position, end)
        except self.source.Error:
            if self.parts["errors"] != "empty-read":
                raise
            ids = []
        return Batch(ids, end, number)


class Offset(Cursor):
    def load(self):
        return int(self.source.client.get(self.source.key("offset")) or 0), 0

    def read_after(self, position, number):
        items = self.source.client.lrange(self.source.key("input"), position, position + BATCH_SIZE - 1)
        return batch_of(items, position + len(items))

    def save(self, batch):
        self.source.client.set(self.source.key("offset"), batch.receipt)


class List(Flow):
    def read(self):
        if self.parts["progress"] == "before":
            return batch_of(self.source.client.lpop(self.source.key("input"), BATCH_SIZE))
        return batch_of(self.source.client.lrange(self.source.key("input"), 0, BATCH_SIZE - 1))

    def acknowledge(self, batch):
        if self.parts["progress"] != "before":
            self.source.client.ltrim(self.source.key("input"), len(batch.ids), -1)


class Queue(Flow):
    def start(self):
        if self.parts["recover"] == "requeue":
            while self.source.client.lmove(self.source.key("processing"), self.source.key("input"), "RIGHT", "LEFT"):
                pass

    def read(self):
        if self.parts["recover"] != "own":
            return self.move()
        if batch := self.processing():
            return batch
        self.move()
        return self.processing()  # a repeated move has moved more than it returns

    def move(self):
        transaction = self.source.client.pipeline()
        for _ in range(BATCH_SIZE):
            transaction.lmove(self.source.key("input"), self.source.key("processing"), "LEFT", "RIGHT")
        return batch_of([item for item in transaction.execute() if item is not None])

    def processing(self):
        return batch_of(self.source.client.lrange(self.source.key("processing"), 0, -1))

    def acknowledge(self, batch):
        self.source.client.delete(self.source.key("processing"))


class Stream(Flow):
    def read(self):
        entries = self.pending() or self.read_group(">")
        if not entries and self.parts["retry"] == "yes":
            entries = self.pending()  # the reply to the first attempt may have had the last entries
        return batch_of([fields[b"id"] for _, fields in entries], [entry_id for entry_id, _ in entries])

    def pending(self):
        if self.parts["recover"] == "own":
            return self.read_group("0")
        if self.parts["recover"] == "claim":
            idle = int(LEASE_SECONDS * 1000)
            return self.source.client.xautoclaim(self.source.key("input"), "sink", "worker", idle, count=BATCH_SIZE)[
                1
            ]
        return []

    def read_group(self, position):
        reply = self.source.client.xreadgroup("sink", "worker", {self.source.key("input"): position}, BATCH_SIZE)
        return reply[0][1] if reply else []

    def acknowledge(self, batch):
        self.source.client.xack(self.source.key("input"), "sink", *batch.receipt)


def batch_of(items, receipt=None):
    return Batch([int(item) for item in items], receipt) if items else None


FLOWS = {
    "outbox": (Postgres, Outbox),
    "watermark": (Postgres, Watermark),
    "window": (Postgres, Window),
    "list": (Redis, List),
    "queue": (Redis, Queue),
    "stream": (Redis, Stream),
    "offset": (Redis, Offset),
}


class GaveUp(Exception):
    pass


def insert(parts, clickhouse, batch):
    if not batch.ids:
        return
    sql = "INSERT INTO events VALUES " + ", ".join(f"({each}, 'new')" for each in batch.ids)
    for _ in range(ATTEMPTS):
        try:
            status, problem = clickhouse.send(sql, insert_settings(parts, batch), None)
            if status == 200:
                return
        except OSError as error:
            problem = repr(error)
        if parts["insert"] == "exit":
            break
        time.sleep(BACKOFF_SECONDS)
    raise GaveUp(problem)


def insert_settings(parts, batch):
    settings = {"async_insert": "0"}
    if parts["token"] != "none":
        settings["insert_deduplication_token"] = {
            "rows": f"{batch.ids[0]}-{batch.ids[-1]}",
            "attempt": os.urandom(8).hex(),
            "batch": f"batch{batch.number}",
        }[parts["token"]]
    return settings


class Program:
    """One start of the loader. `clickhouse` has the `send` of `Http`."""

    def __init__(self, parts, environment, clickhouse):
        self.parts, self.clickhouse = parts, clickhouse
        source, flow = FLOWS[parts["flow"]]
        self.source = source(parts, environment)
        self.flow = flow(parts, self.source)

    def run(self):
        """Return None on success, or else the message with which the program exits."""
        for _ in range(ATTEMPTS):
            try:
                return self.drain()
            except GaveUp as error:
                return f"the insert failed: {error}"
            except self.source.Error as error:
                problem = f"the source failed: {error}"
            if self.parts["errors"] != "reconnect":
                break
            time.sleep(BACKOFF_SECONDS)
        return problem

    def drain(self):
        self.flow.start()
        while batch := self.flow.read():
            if self.parts["progress"] == "before":
                self.acknowledge(batch)
                insert(self.parts, self.clickhouse, batch)
            else:
                insert(self.parts, self.clickhouse, batch)
                self.acknowledge(batch)
        self.flow.commit()

    def acknowledge(self, batch):
        try:
            self.flow.acknowledge(batch)
        except self.source.Error:
            if self.parts["errors"] != "ignore-ack":
                raise

    def tick(self):
        """Do the timer's work once. The next tick repeats a commit that fails."""
        with suppress(self.source.Error):
            self.flow.commit()

    def run_timer(self):
        while True:
            time.sleep(TIMER_SECONDS)
            self.tick()


if __name__ == "__main__":
    program = Program(parts_named(sys.argv[1], PARTS), os.environ, Http(is_daemon=False))
    if program.parts["progress"] in TIMERS:
        threading.Thread(target=program.run_timer, daemon=True).start()
    sys.exit(program.run())
