"""Sessions, running queries, peers, ports and the health check, without a server."""

import asyncio
import socket
from contextlib import nullcontext
from types import SimpleNamespace

import pyarrow as pa
import pytest

from clickhouse_sim.cluster import client_ports
from clickhouse_sim.cluster.errors import ClusterError
from clickhouse_sim.endpoints.http.application import replicas_status
from clickhouse_sim.endpoints.http.listener import HttpListener
from clickhouse_sim.endpoints.http.sessions import NamedSessions
from clickhouse_sim.endpoints.native.listener import NativeListener
from clickhouse_sim.endpoints.peers import listed_peers
from clickhouse_sim.endpoints.running_queries import RunningQueries
from clickhouse_sim.sql.session.cancellation import Cancellation
from clickhouse_sim.sql.session.context import Context
from replica.api.errors import SessionIsLocked, SessionNotFound, TooManySimultaneousQueries
from replica.storage.runtime.clock import WallClock
from replica.storage.telemetry.query_log import QueryLog


def test_a_session_expires_only_while_idle():
    now = 0
    sessions = NamedSessions(lambda: now)
    with sessions.use("a", 30) as first:
        now = 100
        with pytest.raises(SessionIsLocked), sessions.use("a"):
            pass
    now = 129
    with sessions.use("a", 2, must_exist=True) as second:
        assert second is first
    now = 131
    with pytest.raises(SessionNotFound), sessions.use("a", must_exist=True):
        pass


def test_queries_beyond_the_limit_are_refused():
    queries = RunningQueries(1)
    for first, second in ("ab", "ba"):
        with queries.register(first, Cancellation()), pytest.raises(TooManySimultaneousQueries):
            queries.register(second, Cancellation()).__enter__()


def test_a_listed_peer_is_down_when_it_refuses_connections():
    with socket.socket() as peer:
        peer.bind(("127.0.0.1", 0))
        peers = {"r2": f"127.0.0.1:{peer.getsockname()[1]}"}
        assert listed_peers(peers) == {"r2": ""}
        peer.listen()
        assert listed_peers(peers) == peers


@pytest.mark.parametrize(("name", "first"), [("http", 8123), ("native", 9000)])
@pytest.mark.parametrize(("taken", "ports"), [((), [0, 1, 2]), ((1,), [0]), ((0,), [])])
def test_consecutive_ports_are_assigned_only_if_all_are_free(tmp_path, monkeypatch, name, first, taken, ports):
    monkeypatch.delenv(f"CHSIM_{name.upper()}_PORT")
    monkeypatch.setattr(client_ports, "_is_free", lambda port: port - first not in taken)
    client_ports.assign_ports([tmp_path / name for name in "abc"])
    assert [int(file.read_text()) - first for file in sorted(tmp_path.glob(f"*/{name}_port"))] == ports


def test_a_port_is_kept_unless_it_is_taken(tmp_path):
    with client_ports.listen_on_own_port(tmp_path) as first, client_ports.listen_on_own_port(tmp_path) as second:
        address = second.getsockname()
        assert first.getsockname() != address
    with client_ports.listen_on_own_port(tmp_path) as third:
        assert third.getsockname() == address


@pytest.mark.parametrize("listener", [HttpListener, NativeListener])
def test_another_interface_needs_a_password(tmp_path, monkeypatch, listener):
    monkeypatch.delenv("CHSIM_SECRET", raising=False)
    with pytest.raises(ClusterError, match="needs a password"):
        listener(tmp_path, ("0.0.0.0", 0))


@pytest.mark.parametrize(("own", "other", "relative"), [(400, 100, 300), (400, 101, 299), (400, 900, 0), (100, 0, 0)])
def test_a_replica_is_unhealthy_when_far_behind_another(own, other, relative):
    def connect(delay):
        row = {"database": b"d", "table": b"t", "zookeeper_path": b"/t", "is_readonly": 0, "absolute_delay": delay}
        return nullcontext(SimpleNamespace(scan=lambda *_: pa.Table.from_pylist([row])))

    servers = SimpleNamespace(local=lambda: own, members=lambda: [own, other], connect=connect)
    assert replicas_status(servers) == (relative < 300, f"d.t:\tAbsolute delay: {own}. Relative delay: {relative}.\n")


@pytest.mark.real_time
async def test_reports_do_not_pile_up_in_a_log_that_is_never_read() -> None:
    log = QueryLog(WallClock())
    queries = RunningQueries(1, log)
    for number in range(100):
        with queries.register(str(number), Cancellation()) as progress:
            progress.received("SELECT 1", Context(query_id=str(number)))
        await asyncio.sleep(0)
    assert 0 < len(log._posted) < 32
    assert [each.query.query_id for each in log.entries()] == list(map(str, range(100)))
