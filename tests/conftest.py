"""Fixtures for all packages."""

from __future__ import annotations

import gc
import logging
import os
import signal
import socket
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from benchmarks.processes import free_ports
from clickhouse_sim.terminal.garbage import collect_less_often

pytest_plugins = [
    "pytester",
    "tests.support.virtual_time",  # before the plugins that import it
    "tests.support.cluster_fixtures",
    "tests.support.coordinators",
    "tests.support.flavors",
    "tests.support.lag",
    "tests.support.teardown_timeout",
    "tests.support.served_cluster",
    "tests.support.sources",
    "tests.tiers.selection",
    "tests.tiers.durations",
]

# No deadlines: the time that an example takes depends on the machine's load.
settings.register_profile(
    "unseeded", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=False, max_examples=200
)
settings.register_profile(
    "seeded", settings.get_profile("unseeded"), derandomize=True, database=None, max_examples=40
)
settings.load_profile("seeded")

collect_less_often()  # as in our own processes

os.environ["OPENBLAS_NUM_THREADS"] = "1"  # in each child that imports numpy, the unused threads would spin

# Parallel clusters must not compete for port 8123.
os.environ.update(CHSIM_HTTP_PORT="0", CHSIM_HTTP_R1="", CHSIM_HTTP_R2="", CHSIM_HTTP_R3="")
os.environ.update(CHSIM_NATIVE_PORT="0", CHSIM_NATIVE_R1="", CHSIM_NATIVE_R2="", CHSIM_NATIVE_R3="")

_ZOOKEEPER_JARS = Path("/usr/share/java")
_ZOOKEEPER_CONFIG = """\
tickTime=200
dataDir={folder}
clientPort={port}
clientPortAddress=127.0.0.1
admin.enableServer=false
maxClientCnxns=0
4lw.commands.whitelist=*
"""


def pytest_sessionstart() -> None:
    """Keep seeded examples independent of the modules that earlier tests have imported.

    Hypothesis also draws from the constants in those modules, and scanning them takes seconds in each process.
    """
    if settings.default.derandomize and hasattr(providers, "_get_local_constants"):
        providers._get_local_constants = providers.Constants


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """What was not tested, and why."""
    reasons = Counter(report.longrepr[2] for report in terminalreporter.getreports("skipped"))
    for reason, count in reasons.items():
        terminalreporter.write_line(f"{count} × {reason}")


@pytest.fixture(scope="session", autouse=True)
def _ctrl_c_as_in_the_foreground() -> None:
    """A shell lets what it starts in the background ignore it, and that is inherited."""
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture(scope="module", autouse=True)
def _short_collections() -> Iterator[None]:
    """Keep the objects of earlier modules from the collector. Scanning them takes a second each time."""
    gc.collect()
    gc.freeze()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(gc, "unfreeze", lambda: None)  # which every simulation calls
        yield


def _serves(port: int) -> bool:
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=1) as connection:
            connection.sendall(b"isro")  # "null" until it serves
            return connection.recv(4) == b"rw"
    except OSError:
        return False


@pytest.fixture(scope="session")
def java_class_path() -> str:
    """Debian's jars, with a logger that says nothing."""
    jars = [jar for jar in sorted(_ZOOKEEPER_JARS.glob("*.jar")) if not jar.name.startswith("slf4j-")]
    return ":".join(map(str, [*jars, _ZOOKEEPER_JARS / "slf4j-api.jar", _ZOOKEEPER_JARS / "slf4j-nop.jar"]))


@pytest.fixture(scope="session")
def real_zookeeper(tmp_path_factory: pytest.TempPathFactory, java_class_path: str) -> Iterator[str]:
    """The address of an Apache ZooKeeper 3.8 with a tick of 200 ms, started for this test run."""
    folder = tmp_path_factory.mktemp("zookeeper")
    [port] = free_ports(1)
    config = folder / "zoo.cfg"
    config.write_text(_ZOOKEEPER_CONFIG.format(folder=folder / "data", port=port))
    main = "org.apache.zookeeper.server.quorum.QuorumPeerMain"
    with (folder / "output").open("wb") as output:
        server = subprocess.Popen(
            ["java", "-Xmx256m", "-cp", java_class_path, main, str(config)], stdout=output, stderr=output
        )
    try:
        for _ in range(300):
            if _serves(port):
                break
            assert server.poll() is None, (folder / "output").read_text()
            time.sleep(0.1)
        yield f"127.0.0.1:{port}"
    finally:
        server.kill()
        server.wait()


@pytest.fixture(autouse=True)
def _log_after_simulations() -> Iterator[None]:
    """`chsim simulate` switches logging off in its process; other tests want theirs."""
    yield
    logging.disable(logging.NOTSET)
