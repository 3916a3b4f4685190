"""Servers to verify against, and the backend without a program."""

from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import Mock

import pytest

from clickhouse_sim.verify.backends.authority import Authority
from clickhouse_sim.verify.backends.proxy.backend import ServerBackend
from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.observation import Exit
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.reading.connection import CATALOGS, Server

with_on_cluster = pytest.mark.parametrize("servers", ["real", "current"], indirect=True)  # the reference lacks it

PLAIN = "CREATE TABLE events (id UInt64, name String) ENGINE = MergeTree ORDER BY id;"
_RETRY = """
def run(*arguments, **settings):
    for _ in range(50):
        try: return once(*arguments, **settings)
        except Exception as error: last = error
    raise last
def put(table, *ids, send=run, **settings):
    return send(f"INSERT INTO {table} (id, name) VALUES", [(n, f"n{n}") for n in ids], **settings)
"""
CLIENTS = {
    "http": """
from urllib.parse import urlencode
def once(text, rows=(), **settings):
    body = f"{text} {', '.join(map(repr, rows))}".encode()
    return urlopen(os.environ["CLICKHOUSE_URL"] + "/?" + urlencode(settings), body).read().decode().split()
"""
    + _RETRY,
    "native": """
from clickhouse_driver import Client
client = Client(os.environ["CLICKHOUSE_HOST"], int(os.environ["CLICKHOUSE_NATIVE_PORT"]), compression=True)
def once(text, rows=None, **settings):
    result = client.execute(text, rows, settings=settings)
    return [] if rows else [str(value) for row in result for value in row]
"""
    + _RETRY,
}


class Deployment:
    """`one` and `both` are options. On exit, only the database `prod`, which a test may create, must be left."""

    def __init__(self, urls):
        self.urls = urls
        self.servers = [Server.at(url, "") for url in urls]
        self.one, self.both = f"--against {urls[0]}", " ".join(f"--against {url}" for url in urls)
        self.sql = self.servers[0].column

    def __enter__(self):
        return self

    def __exit__(self, *_):
        left = []
        for server in self.servers:
            server.log_in()
            databases = set(server.column("SELECT name FROM system.databases")) - {"default", "embedded", *CATALOGS}
            drops = [f"DROP TABLE `{name}`" for name in server.column("SHOW TABLES")]
            for sql in drops + [f"DROP DATABASE `{name}`" for name in databases]:
                server.query(sql if server.is_legacy else f"{sql} SYNC")
                left.append(sql)
        assert set(left) <= {"DROP DATABASE `prod`"}


class Run:
    """A run without faults, whose program is the test. `proxy` sends statements through the load balancer."""

    def __init__(self, backend):
        self.backend = backend
        self.reset()
        self.proxy = Server.at(backend.environment()["CLICKHOUSE_URL"], "")
        self.native_port = int(backend.environment()["CLICKHOUSE_NATIVE_PORT"])

    def reset(self):
        self.history = self.backend.reset(Conditions(), None, Mock())
        self.backend.start()

    def finish(self):
        return self.backend.finish(Exit(0), None)


@contextmanager
def started(urls, schema=PLAIN, database=""):
    options = Options((), against=tuple(urls), database=database)
    with TemporaryDirectory() as folder, closing(ServerBackend(options, schema, Authority(Path(folder)))) as backend:
        yield Run(backend)
