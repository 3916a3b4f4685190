"""Sources for the programs that `chsim verify` tests: real Redis, PostgreSQL and NATS servers, and a mock of Kafka.

Each listens on a free loopback port, and its data is removed when it stops. The tests of a process share the server
of a fixture, so each test needs keys, schemas, streams or topics of its own.

Every pytest run loads this module, also without the `test` extra, so it imports no client library.
"""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from importlib.util import find_spec
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from benchmarks.postgres_server import postgres_binaries, postgres_server
from benchmarks.processes import LOOPBACK, NotInstalled, Process, free_ports

# The mock lives as long as the client that created it. Reading stdin ends that client when the parent dies.
_KAFKA_MOCK = """
import sys
from confluent_kafka import Producer

producer = Producer({"test.mock.num.brokers": 1, "enable.metrics.push": False, "log_level": 3})
[broker] = producer.list_topics(timeout=60).brokers.values()
print(f"{broker.host}:{broker.port}", flush=True)
sys.stdin.read()
"""


@contextmanager
def running_redis() -> Iterator[str]:
    """Start Redis without persistence, and yield its URL. Raises NotInstalled."""
    program = _installed("redis-server", peer="redis")
    [port] = free_ports(1)
    with TemporaryDirectory(prefix="chsim-redis-") as folder:
        command = [program, "--bind", LOOPBACK, "--port", str(port), "--dir", folder, "--save", ""]
        with _serving(command, Path(folder), port, request=b"PING\r\n", response=b"+PONG"):
            yield f"redis://{LOOPBACK}:{port}/0"


@contextmanager
def running_postgres() -> Iterator[str]:
    """Start PostgreSQL for 100 connections, and yield a URL that psql and psycopg accept. Raises NotInstalled."""
    binaries = postgres_binaries()
    if binaries is None:
        raise NotInstalled("PostgreSQL is not installed here: ./scripts/peers postgres")
    [port] = free_ports(1)
    settings = f"-c listen_addresses={LOOPBACK} -c port={port} -c max_connections=100 -c fsync=off"
    with postgres_server(binaries, settings):
        yield f"postgresql://log@{LOOPBACK}:{port}/postgres"


@contextmanager
def running_nats() -> Iterator[str]:
    """Start NATS with JetStream, and yield its URL. Raises NotInstalled."""
    program = _installed("nats-server", peer="nats")
    [port] = free_ports(1)
    with TemporaryDirectory(prefix="chsim-nats-") as folder:
        command = [program, "--addr", LOOPBACK, "--port", str(port), "--jetstream", "--store_dir", folder]
        with _serving(command, Path(folder), port, request=b"", response=b"INFO "):
            yield f"nats://{LOOPBACK}:{port}"


@contextmanager
def running_kafka_mock() -> Iterator[str]:
    """Start librdkafka's mock cluster with one broker, and yield its `host:port`. Raises NotInstalled.

    The mock creates a topic with four partitions on first use. Its rebalances are not Kafka's.
    """
    if find_spec("confluent_kafka") is None:
        raise NotInstalled("confluent-kafka is not installed here: pip install confluent-kafka")
    command = [sys.executable, "-c", _KAFKA_MOCK]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as mock:
        try:
            address = mock.stdout.readline().strip()
            assert address, "librdkafka's mock cluster did not start; its error is on stderr"
            yield address
        finally:
            mock.kill()


def _installed(name: str, peer: str) -> str:
    # Debian puts nats-server in /usr/sbin, which only root has on PATH.
    path = shutil.which(name) or shutil.which(name, path="/usr/sbin")
    if path is None:
        raise NotInstalled(f"{name} is not installed here: ./scripts/peers {peer}")
    return path


@contextmanager
def _serving(command: Sequence[str], folder: Path, port: int, request: bytes, response: bytes) -> Iterator[None]:
    """Run a server, and enter once its response to `request` begins with `response`."""

    def responds() -> bool:
        try:
            with socket.create_connection((LOOPBACK, port), timeout=5) as connection:
                connection.sendall(request)
                return connection.recv(len(response), socket.MSG_WAITALL) == response
        except OSError:
            return False

    server = Process(command, folder / "server.log")
    try:
        server.wait_until(responds, f"{os.path.basename(command[0])} responds")
        yield
    finally:
        server.kill()


def _started_or_skipped(server: AbstractContextManager[str]) -> Iterator[str]:
    with ExitStack() as stack:
        try:
            address = stack.enter_context(server)
        except NotInstalled as missing:
            pytest.skip(str(missing))
        yield address


@pytest.fixture(scope="session")
def redis_url() -> Iterator[str]:
    yield from _started_or_skipped(running_redis())


@pytest.fixture(scope="session")
def postgres_dsn() -> Iterator[str]:
    yield from _started_or_skipped(running_postgres())


@pytest.fixture(scope="session")
def nats_url() -> Iterator[str]:
    yield from _started_or_skipped(running_nats())


@pytest.fixture(scope="session")
def kafka_brokers() -> Iterator[str]:
    yield from _started_or_skipped(running_kafka_mock())
