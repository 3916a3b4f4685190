"""Replicas of ClickHouse 26.11, the reference, on our coordinator, as the cluster `default`."""

import os
import platform
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from benchmarks.our_services import ROOT, OurService
from benchmarks.reference_server import PYTHON, ReferenceServer


def guide_grants():
    return re.findall(r"^(GRANT .*) TO chsim;", (ROOT / "docs/guides/inspector.md").read_text(), re.MULTILINE)


def inspector_user(name="chsim", grants=None):
    """Return the XML of a read-only user, by default the guide's. The reference has no CREATE USER."""
    queries = "".join(f"<query>{grant}</query>" for grant in (guide_grants() if grants is None else grants))
    return (
        f"<profiles><{name}><readonly>2</readonly></{name}></profiles><users><{name}><password>secret</password>"
        f"<networks><ip>127.0.0.1</ip></networks><profile>{name}</profile><grants>{queries}</grants></{name}></users>"
    )


def inspector_url(server):
    return f"http://chsim:secret@127.0.0.1:{server.http_port}"


def require_reference():
    """Skip the test if the reference is not installed. In CI on x86-64, fail instead."""
    if PYTHON.exists():
        return
    reason = "needs ClickHouse 26.11: scripts/peers reference"
    if os.environ.get("CHSIM_REQUIRE_REFERENCE") and platform.machine() == "x86_64":
        pytest.fail(reason)
    pytest.skip(reason)


@contextmanager
def replicas(folder, count=2, config="", users=""):
    """Yield running servers. `config` and `users` are further XML elements for these files. Raises NotInstalled."""
    with (
        OurService.coordinator(folder / "coordinator") as coordinator,
        servers_on(coordinator.address(), folder, count, config, users) as servers,
    ):
        yield servers


@contextmanager
def servers_on(coordinator, folder, count=2, config="", users=""):
    """As `replicas`, for the address of a coordinator that runs."""
    with ExitStack() as stack:
        servers = [ReferenceServer(f"r{n}", folder / f"r{n}", coordinator) for n in range(1, count + 1)]
        hosts = "".join(f"<replica><host>127.0.0.1</host><port>{s.tcp_port}</port></replica>" for s in servers)
        shard = f"<shard><internal_replication>true</internal_replication>{hosts}</shard>"
        for server in servers:
            server.configure(f"<remote_servers><default>{shard}</default></remote_servers>{config}")
            server.configure(users, "users")
            stack.callback(server.kill)
        with ThreadPoolExecutor() as threads:
            list(threads.map(ReferenceServer.start, servers))
        yield servers
