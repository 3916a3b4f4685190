"""A loader that is assembled from the parts in its argument, such as `flow=staging,token=rows`.

`Program` reaches the outside only through a transport: `Http` here, or a run of the reference model.
The file starts thousands of times, so it imports little and runs with `python -S -I`. A second argument names
a library to import first, as most real loaders do.
"""

import os
import sys
from _socket import socket  # the module `socket` would double the start time

# The first value is the default. The generator draws a repeated value more often.
PARTS = {
    "flow": (
        *["direct"] * 4,
        *["staging"] * 2,  # fill `stage`, INSERT SELECT, TRUNCATE
        "exchange",  # the same with EXCHANGE
        "replace",  # the same with REPLACE PARTITION
        "watermark",  # insert the rows above max(id)
        "missing-ids",  # insert the rows that a SELECT does not find
        "delete-insert",  # DELETE old versions of the rows, then insert
        "update-set",  # insert, then UPDATE to a constant
        "update-append",  # insert, then UPDATE from the old value
    ),
    "retry": (*["persist"] * 6, "exit", "exit-after-3", "drop-after-3", "ignore"),
    "scope": ("statement", "statement", "step", "job"),  # what is retried
    "errors": (  # the exceptions to the retry policy
        *["none"] * 3,
        "exit-unlisted",
        "skip-bad-input",
        "skip-unlisted",
        "skip-4xx",
        "skip-4xx-but-408",
        "skip-400",
        "skip-proxy",
        "trust-319",
        "trust-timeouts",
    ),
    "progress": ("off", "off", "off", "read-body", "read-status"),  # with progress headers, how errors are found
    "result": (*["whole"] * 3, "partial"),  # partial also uses the rows of a response that breaks off
    "resend": (*["same"] * 3, "reordered", "halves", "halves-on-241", "missing"),  # a batch after an error
    "token": ("none", "none", "rows", "rows", "batch", "job", "attempt", "file"),  # what the token identifies
    "middle": (*["same"] * 6, "halves", "unchecked", "new-token", "no-deduplication"),  # the path of one batch
    "checkpoint": (*["none"] * 5, "after", "after", "before", "lock"),  # when a step is recorded, or only a lock
    "timeout": (*["no"] * 5, "yes"),
    "wait": ("none", "sync", "sync-all", "quorum2", "quorum3"),  # before a read; sync-all is ON CLUSTER
    "quorum": ("parallel", "sequential"),
    "checks": ("ignored", "awaited"),  # before a read, those of parts whose commit is unknown
    "copy": ("ordered", "unordered"),
    "truncate": ("after", "around", "cluster"),  # cluster is also before and after
    "delete": ("lightweight", "awaited", "background"),
    "mode": (*["sync"] * 4, *["default"] * 3, "queued"),  # the default is asynchronous; queued does not wait
    "daemon": (
        *["no"] * 20,
        "waiting",  # does nothing after its job
        "polling",  # repeats its job
        "flushing",  # keeps the last batch until SIGTERM
    ),
    "table": ("plain", "plain", "plain", "partitioned", "partitioned", "replacing"),
    "restart": ("no", "yes"),  # a scheduler restarts the loader
}
BATCHES = [[1, 2, 3, 4], [5, 6, 7, 8], [9, 10, 11, 12], [13, 14, 15, 16]]
MIDDLE = 2
TIMEOUT_SECONDS = 1.0
ATTEMPTS = {"persist": 50, "exit": 1, "exit-after-3": 3, "drop-after-3": 3, "ignore": 1}
LISTED_CODES = (159, 242, 252, 319, 999)
BAD_INPUT_CODES = (6, 27, 53, 62, 117)
PART_CHECKS = "SELECT sum(parts_to_check) FROM system.replicas"
DELETES = {
    "lightweight": "DELETE FROM events WHERE id <= 16",
    "awaited": "ALTER TABLE events DELETE WHERE id <= 16 SETTINGS mutations_sync = 2",
    "background": "ALTER TABLE events DELETE WHERE id <= 16",
}


def parts_named(name, known=PARTS):
    """Return the value of every part. Raises ValueError for an unknown part or value."""
    parts = {part: values[0] for part, values in known.items()}
    for part, _, value in (each.partition("=") for each in name.split(",")):
        if value not in known.get(part, ()):
            raise ValueError(f"There is no part {part}={value}. See PARTS in the loaders under tests/verdicts.")
        parts[part] = value
    return parts


class Failed(Exception):
    """`status` is None without a response, and `code` is None unless ClickHouse wrote the error."""

    def __init__(self, text, status=None, is_timeout=False):
        super().__init__(text)
        self.status, self.is_timeout = status, is_timeout
        number = text.partition("Code: ")[2].partition(".")[0]
        self.code = int(number) if number.isdigit() else None


class BrokenOff(ConnectionError):
    """The argument is the part of the body that arrived."""


class GaveUp(Exception):
    pass


class Program:
    """One start of the loader. A job is a list of steps, and a step is a write with its sync and its read."""

    def __init__(self, parts, transport):
        self.parts, self.transport = parts, transport
        self.errors = {}  # the first error of each batch
        self.job_id = ""

    def run(self):
        """Return None on success, or else the message with which the program exits."""
        has_lock = self.parts["checkpoint"] == "lock"
        if has_lock:
            if self.transport.load("lock") == "held":
                return "another copy is running"
            self.transport.save("lock", "held")
        problem = None
        try:
            self.serve()
        except GaveUp as error:
            problem = f"giving up: {error}"
        if has_lock:
            self.transport.save("lock", "free")
        return problem

    def serve(self):
        self.unit("job", self.job)
        while self.parts["daemon"] != "no" and not self.transport.is_stopped():
            if self.parts["daemon"] == "polling":
                self.unit("job", self.job)

    def job(self):
        self.job_id = self.transport.unique()
        checkpoint = self.parts["checkpoint"]
        done = int(self.transport.load("offset") or 0) if checkpoint in ("before", "after") else 0
        for number, step in enumerate(self.steps()[done:], done + 1):
            if checkpoint == "before":
                self.transport.save("offset", str(number))
            self.unit("step", step)
            if checkpoint == "after":
                self.transport.save("offset", str(number))

    def steps(self):
        flow, numbers = self.parts["flow"], range(len(BATCHES))

        def fill(table, name="new"):
            return [lambda number=number: self.insert(table, number, BATCHES[number], name) for number in numbers]

        def statement(sql):
            return [lambda: self.execute(sql)]

        if flow == "direct":
            return fill("events")
        if flow in ("watermark", "missing-ids"):
            return [lambda number=number: self.insert_new_rows(number) for number in numbers]
        if flow == "delete-insert":
            return statement(DELETES[self.parts["delete"]]) + fill("events")
        if flow in ("update-set", "update-append"):
            name = "'new'" if flow == "update-set" else "concat(name, 'w')"
            return fill("events", "ne") + statement(f"ALTER TABLE events UPDATE name = {name} WHERE 1")
        on_cluster = " ON CLUSTER default" if self.parts["truncate"] == "cluster" else ""
        truncate = statement(f"TRUNCATE TABLE stage{on_cluster}")
        steps = [*fill("stage"), self.publish, *truncate]
        return steps if self.parts["truncate"] == "after" else truncate + steps

    def publish(self):
        if self.parts["flow"] == "exchange":
            self.execute("EXCHANGE TABLES events AND stage ON CLUSTER default")
            return
        self.sync("stage")
        if self.parts["flow"] == "replace":
            self.execute("ALTER TABLE events REPLACE PARTITION tuple() FROM stage")
        else:
            sql = "INSERT INTO events SELECT * FROM stage"
            if self.parts["copy"] == "ordered":
                sql += " ORDER BY ALL"
            self.unit("statement", lambda: self.send(sql, self.insert_settings("stage", "stage")))

    def insert_new_rows(self, number):
        self.sync("events")
        source = range(1, BATCHES[number][-1] + 1)
        if self.parts["flow"] == "watermark":
            watermark = max(numbers_in(self.execute("SELECT max(id) FROM events")), default=0)
            ids = [each for each in source if each > watermark]
        else:
            stored = numbers_in(self.execute("SELECT id FROM events"))
            ids = [each for each in source if each not in stored]
        self.insert("events", number, ids, "new")

    def insert(self, table, number, ids, name):
        special = self.parts["middle"] if number == MIDDLE else "same"
        if self.parts["daemon"] == "flushing" and number == len(BATCHES) - 1:
            while not self.transport.is_stopped():
                pass

        def attempt():
            try:
                for piece in filter(None, self.pieces(table, ids, self.errors.get(number), special)):
                    settings = self.insert_settings(f"batch{number}", "-".join(map(str, sorted(piece))))
                    if special == "new-token":
                        settings["insert_deduplication_token"] = self.transport.unique()
                    elif special == "no-deduplication":
                        settings["deduplicate_insert"] = "disable"
                    values = ", ".join(f"({each}, '{name}')" for each in piece)
                    self.send(f"INSERT INTO {table} VALUES {values}", settings)
            except Failed as error:
                self.errors.setdefault(number, error)
                if special != "unchecked":
                    raise

        self.unit("statement", attempt)

    def pieces(self, table, ids, error, special):
        """Return the ids of each insert of a batch. `error` is that of an earlier attempt."""
        resend = self.parts["resend"] if error else "same"
        if resend == "reordered":
            ids = ids[::-1]
        elif resend == "missing":
            self.await_checks(self.send)
            self.send(f"SYSTEM SYNC REPLICA {table}")
            stored = numbers_in(self.send(f"SELECT id FROM {table}"))
            ids = [each for each in ids if each not in stored]
        if special == "halves" or resend == "halves" or (resend == "halves-on-241" and error.code == 241):
            return [ids[: len(ids) // 2], ids[len(ids) // 2 :]]
        return [ids]

    def insert_settings(self, batch, rows):
        settings = {
            "sync": {"async_insert": "0"},
            "default": {},
            "queued": {"async_insert": "1", "wait_for_async_insert": "0"},
        }[self.parts["mode"]]
        if self.parts["wait"].startswith("quorum"):
            settings["insert_quorum"] = self.parts["wait"][-1]
        if self.parts["quorum"] == "sequential":
            settings |= {"insert_quorum_parallel": "0", "async_insert": "0"}
        if self.parts["token"] != "none":
            settings["insert_deduplication_token"] = {
                "rows": rows,
                "batch": batch,
                "job": f"{rows}-{self.job_id}",
                "attempt": self.transport.unique(),
                "file": "input",
            }[self.parts["token"]]
        return settings

    def await_checks(self, send):
        while self.parts["checks"] == "awaited" and any(numbers_in(send(PART_CHECKS))):
            pass

    def sync(self, table):
        self.await_checks(self.execute)
        if self.parts["wait"].startswith("sync"):
            on_cluster = "ON CLUSTER default " if self.parts["wait"] == "sync-all" else ""
            self.execute(f"SYSTEM SYNC REPLICA {on_cluster}{table}")

    def execute(self, sql):
        return self.unit("statement", lambda: self.send(sql))

    def send(self, sql, settings=()):
        """Send a statement once, and return the body of its response."""
        settings = dict(settings)
        if self.parts["progress"] != "off":
            settings["send_progress_in_http_headers"] = "1"
        timeout = TIMEOUT_SECONDS if self.parts["timeout"] == "yes" else None
        try:
            status, body = self.transport.send(sql, settings, timeout)
        except OSError as error:
            if isinstance(error, BrokenOff) and self.parts["result"] == "partial":
                return error.args[0]
            raise Failed(repr(error), is_timeout=isinstance(error, TimeoutError)) from None
        if status != 200 or (self.parts["progress"] == "read-body" and "DB::Exception" in body):
            raise Failed(body, status)
        return body

    def unit(self, scope, action):
        """Run `action`, with the retry policy if `scope` is what this loader repeats."""
        if scope != self.parts["scope"]:
            return action()
        for _ in range(ATTEMPTS[self.parts["retry"]]):
            try:
                return action()
            except Failed as error:
                if self.skips(error):
                    return ""
                last = error
                if self.parts["errors"] == "exit-unlisted" and error.code not in (None, *LISTED_CODES):
                    raise GaveUp(error) from None
        if self.parts["retry"] in ("drop-after-3", "ignore"):
            return ""
        raise GaveUp(last)

    def skips(self, error):
        """Return True if the loader takes the error for bad input or for a success."""
        is_4xx = 400 <= (error.status or 0) < 500
        return {
            "skip-bad-input": error.code in BAD_INPUT_CODES,
            "skip-unlisted": error.code not in (None, *LISTED_CODES),
            "skip-4xx": is_4xx,
            "skip-4xx-but-408": is_4xx and error.status != 408,
            "skip-400": error.status == 400,
            "skip-proxy": error.status is not None and error.code is None,
            "trust-319": error.code == 319,
            "trust-timeouts": error.is_timeout or error.status == 504,
        }.get(self.parts["errors"], False)


def numbers_in(body):
    return [int(line) for line in body.splitlines() if line.isdigit()]


def without_chunks(rest):
    body = ""
    while not rest.startswith("0\r\n"):
        size, separator, rest = rest.partition("\r\n")
        if not separator:
            raise BrokenOff(body)
        body, rest = body + rest[: int(size, 16)], rest[int(size, 16) + 2 :]
    return body


class Http:
    """The transport of a process that `chsim verify` has started."""

    def __init__(self, is_daemon):
        self.has_signal = False
        if is_daemon:
            import signal

            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
            self.wait_for_signal = lambda: signal.sigtimedwait([signal.SIGTERM], 0.2)

    def send(self, sql, settings, timeout):
        """Return the status and the body. Raises OSError if there is no response."""
        query = "&".join(f"{name}={value}" for name, value in settings.items())
        connection, response = socket(), b""
        try:
            connection.settimeout(timeout)
            connection.connect((os.environ["CLICKHOUSE_HOST"].encode(), int(os.environ["CLICKHOUSE_PORT"])))
            headers = f"Host: localhost\r\nConnection: close\r\nContent-Length: {len(sql)}"
            connection.sendall(f"POST /?{query} HTTP/1.1\r\n{headers}\r\n\r\n{sql}".encode())
            while received := connection.recv(65536):
                response += received
        finally:
            connection.close()
        head, separator, body = response.decode("latin-1").partition("\r\n\r\n")
        if not separator:
            raise ConnectionError("closed without a response")
        return int(head.split()[1]), without_chunks(body) if "chunked" in head else body

    def load(self, name):
        try:
            with open(f"{os.environ['CHSIM_STATE_DIR']}/{name}") as file:
                return file.read()
        except FileNotFoundError:
            return ""

    def save(self, name, text):
        path = f"{os.environ['CHSIM_STATE_DIR']}/{name}"
        with open(f"{path}.new", "w") as file:
            file.write(text)
        os.replace(f"{path}.new", path)

    def unique(self):
        return os.urandom(8).hex()

    def is_stopped(self):
        """Wait for one polling interval, and return True once SIGTERM has arrived."""
        self.has_signal = self.has_signal or self.wait_for_signal() is not None
        return self.has_signal


if __name__ == "__main__":
    for library in sys.argv[2:]:
        __import__(library)
    chosen = parts_named(sys.argv[1])
    sys.exit(Program(chosen, Http(chosen["daemon"] != "no")).run())
