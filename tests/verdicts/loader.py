"""A loader that is assembled from the parts in its arguments, such as `flow=staging token=rows`.

`generator.py` describes the parts. It starts thousands of times, so it imports little and runs with `python -S -I`.
"""

import os
import socket
import sys
import time

PARTS = dict(argument.split("=") for argument in sys.argv[1:])
STATE = os.environ["CHSIM_STATE_DIR"]
BATCHES = {"one": [[1, 2, 3, 4]], "two": [[1, 2], [3, 4]], "reordered": [[1, 2], [3, 4]], "split": [[1, 2, 3, 4]]}
ATTEMPTS = {"persist": 2000, "trust-unknown": 2000, "drop-after-3": 3, "exit-after-3": 3, "ignore": 1, "exit": 1}
DELETES = {
    "lightweight": "DELETE FROM events WHERE {}",
    "awaited": "ALTER TABLE events DELETE WHERE {} SETTINGS mutations_sync = 2",
    "background": "ALTER TABLE events DELETE WHERE {}",
}
failures = 0


class Failed(Exception):
    pass


def send(sql, **settings):
    """Send a statement once, and return the response."""
    global failures
    query = "&".join(f"{name}={value}" for name, value in settings.items())
    request = f"POST /?{query} HTTP/1.0\r\nContent-Length: {len(sql)}\r\n\r\n{sql}"
    try:
        with socket.socket() as connection:
            connection.connect((os.environ["CLICKHOUSE_HOST"].encode(), int(os.environ["CLICKHOUSE_PORT"])))
            connection.sendall(request.encode())
            head, _, body = connection.makefile("rb").read().decode().partition("\r\n\r\n")
    except OSError as error:
        head, body = "", repr(error)
    if head.split()[1:2] != ["200"]:
        failures += 1
        raise Failed(body)
    return body


def count(name):
    """Return the next number of a sequence that survives a restart. A random id would differ between runs."""
    with open(f"{STATE}/{name}", "ab") as file:
        file.write(b".")
        return file.tell()


def retried(action, policy):
    for _ in range(ATTEMPTS[policy]):
        try:
            return action()
        except Failed as error:
            if policy == "trust-unknown" and "UNKNOWN_STATUS_OF_INSERT" in str(error):
                return ""
            last = error
            time.sleep(0.002)
    if policy in ("drop-after-3", "ignore"):
        return ""
    sys.exit(f"giving up: {last}")


def unit(scope):
    """Return a decorator that applies the retry policy if `scope` is what this loader repeats."""

    def decorate(action):
        if PARTS["scope"] != scope:
            return action
        return lambda *arguments: retried(lambda: action(*arguments), PARTS["retry"])

    return decorate


def write(sql, rows):
    """`rows` names what is written."""
    settings = {"async_insert": int(PARTS["mode"] != "sync"), "wait_for_async_insert": int(PARTS["mode"] != "queued")}
    if PARTS["wait"].startswith("quorum"):
        settings["insert_quorum"] = PARTS["wait"][-1]
    tokens = {
        "rows": rows,
        "job": f"{rows}-job{job_number}",
        "attempt": f"{rows}-{count('attempts')}",
        "file": "input",
    }
    if PARTS["token"] != "none":
        settings["insert_deduplication_token"] = tokens[PARTS["token"]]
    send(sql, **settings)


def values(ids, name):
    return ", ".join(f"({each}, '{name}')" for each in ids)


@unit("statement")
def insert(table, ids, name="new"):
    if failures and PARTS["batching"] == "reordered":
        ids = ids[::-1]
    for piece in [ids[:2], ids[2:]] if failures and PARTS["batching"] == "split" else [ids]:
        if piece:
            write(f"INSERT INTO {table} VALUES {values(piece, name)}", "ids" + "".join(map(str, sorted(piece))))


@unit("statement")
def copy():
    write("INSERT INTO events SELECT * FROM stage" + " ORDER BY ALL" * (PARTS["copy"] == "ordered"), "stage")


@unit("statement")
def execute(sql):
    return send(sql, allow_nondeterministic_mutations=1)


def sync(table):
    if PARTS["wait"].startswith("sync"):
        execute("SYSTEM SYNC REPLICA " + "ON CLUSTER default " * (PARTS["wait"] == "sync-all") + table)


def step(*actions):
    unit("step")(lambda: [each() for each in actions])()


def fill(table, name="new"):
    for batch in BATCHES[PARTS["batching"]]:
        step(lambda batch=batch: insert(table, batch, name))


def from_stage(*actions):
    fill("stage")
    step(lambda: sync("stage"), *actions)
    step(lambda: execute("TRUNCATE TABLE stage"))


def poll(source):
    """Insert the rows of the source that the table lacks."""
    sync("events")
    if PARTS["flow"] == "watermark":
        watermark = int(execute("SELECT max(id) FROM events") or 0)
        insert("events", [each for each in source if each > watermark])
    else:
        stored = execute("SELECT id FROM events").split()
        insert("events", [each for each in source if str(each) not in stored])


def delete(condition):
    execute(DELETES[PARTS["delete"]].format(condition))


@unit("job")
def job():
    global job_number
    job_number = count("jobs")
    match PARTS["flow"]:
        case "direct":
            fill("events")
        case "staging":
            from_stage(copy)
        case "watermark" | "missing-ids":
            for batch in BATCHES[PARTS["batching"]]:
                step(lambda batch=batch: poll(range(1, batch[-1] + 1)))
        case "delete-insert":
            step(lambda: delete("id <= 4"))
            fill("events")
        case "merge":
            from_stage(lambda: delete("id IN (SELECT id FROM stage)"), copy)
        case "exchange":
            from_stage(lambda: execute("EXCHANGE TABLES events AND stage ON CLUSTER default"))
        case "replace":
            from_stage(lambda: execute("ALTER TABLE events REPLACE PARTITION tuple() FROM stage"))
        case "update-set" | "update-append":
            fill("events", "ne")
            name = "'new'" if PARTS["flow"] == "update-set" else "concat(name, 'w')"
            step(lambda: execute(f"ALTER TABLE events UPDATE name = {name} WHERE 1"))


if PARTS["flow"] in ("delete-insert", "merge", "exchange", "replace") and count("starts") == 1:
    retried(lambda: send(f"INSERT INTO events VALUES {values([1, 2], 'old')}", async_insert=0), "persist")
    failures = 0
job()
