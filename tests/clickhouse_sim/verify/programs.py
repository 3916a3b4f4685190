"""Schemas and clients for the programs that the tests verify."""

import json

from tests.support.paths import ROOT

EXAMPLES = ROOT / "examples"
TABLE = (EXAMPLES / "schema.sql").read_text()
PRELUDE = """
import os, sys, time, uuid
from urllib.request import urlopen
import common
from common import BATCHES, EVENTS, insert
common.urlopen = lambda url, data, timeout: urlopen(url, data)  # a busy machine can exceed the examples' timeout
def sql(text): return urlopen(os.environ["CLICKHOUSE_URL"], text.encode()).read().decode().strip()
def retry(rows, **settings):
    while insert(rows, **settings): pass
"""
NATIVE = """
from clickhouse_driver import Client, errors
client = Client(os.environ["CLICKHOUSE_HOST"], int(os.environ["CLICKHOUSE_NATIVE_PORT"]))
def insert(rows, **settings):
    try: client.execute(f"INSERT INTO events ({', '.join(rows[0])}) VALUES", list(rows), settings=settings)
    except (errors.Error, EOFError, OSError) as error: return error
"""
STAGING = "".join(
    f"CREATE TABLE {name} (id UInt64, name String) ENGINE = ReplicatedMergeTree ORDER BY id;"
    for name in ("events", "stage")
)
PIPELINE = """
from urllib.parse import urlencode
def once(text, **settings):
    url = os.environ["CLICKHOUSE_URL"] + "/?" + urlencode({"async_insert": 0, **settings})
    return urlopen(url, text.encode()).read().decode().strip()
def attempts(action, limit=100):
    for left in reversed(range(limit)):
        try: return action()
        except OSError:
            if not left: raise
def run(text, **settings): return attempts(lambda: once(text, **settings))
def values(table, ids): return f"INSERT INTO {table} (id, name) VALUES " + ", ".join(f"({n}, 'n{n}')" for n in ids)
def put(table, *ids, **settings): run(values(table, ids), **settings)
COPY = "INSERT INTO events SELECT * FROM stage ORDER BY ALL"
"""
PASSED = ("exactly once", None)


def events(engine, columns="name String"):
    return f"CREATE TABLE events (id UInt64, {columns}) ENGINE = Replicated{engine} ORDER BY id"


def finding(result):
    """Return the verdict and the kind of its cause, after checking the exit code."""
    report = json.loads(result.stdout)
    verdict = report["verdict"]
    assert result.exit_code == {"exactly once": 0, "lost": 1, "duplicated": 1, "wrong rows": 1}.get(verdict, 3)
    (kind,) = {run["cause"] and run["cause"]["kind"] for run in report["runs"] if run["verdict"] == verdict}
    return verdict, kind


def failures(result):
    """Return the runs that did not pass."""
    return [run for run in json.loads(result.stdout)["runs"] if run["cause"]]
