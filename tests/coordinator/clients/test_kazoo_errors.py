"""Error codes that our server never sends, and timeouts that it does not grant."""

import pytest

from coordinator.api import Create, MultiFailed, RequestRefused, SessionLost
from coordinator.clients.kazoo_client import KazooCoordinator
from coordinator.core.codes import ErrorCode
from coordinator.core.processor import Processor, Step
from coordinator.core.requests import CloseSession, MultiRefused, Ping, ReadResults, Reply
from coordinator.service.server import CoordinatorServer

pytestmark = pytest.mark.real_time

HARDWARE_ERRORS = (-4, -5, -7, -9, -112, -118, -119)
UNKNOWN_CODES = (-116, -999)
CREATES = [Create("/a"), Create("/b")]


@pytest.fixture
async def address(tmp_path):
    server = CoordinatorServer("127.0.0.1:0", tmp_path, tick_ms=200)
    await server.start()
    yield server.address
    await server.stop()


@pytest.fixture
async def session(address):
    session = await KazooCoordinator(address, multi_read=True).connect()
    yield session
    await session.close()


@pytest.fixture
def respond(monkeypatch):
    """Make the server send this response to all requests."""
    handle = Processor.handle

    def respond(code, body=None):
        def replaced(self, peer, request, *times):
            if isinstance(request, Ping | CloseSession):
                return handle(self, peer, request, *times)
            return Step(Reply(self.zxid, code, body))

        monkeypatch.setattr(Processor, "handle", replaced)

    return respond


@pytest.mark.parametrize("code", HARDWARE_ERRORS + UNKNOWN_CODES)
async def test_a_hardware_error_or_an_unknown_code_ends_the_session(session, respond, code):
    respond(code)
    with pytest.raises(SessionLost):
        await session.multi(CREATES)
    assert not session.alive


@pytest.mark.parametrize("code", [ErrorCode.OPERATION_TIMEOUT, ErrorCode.SESSION_EXPIRED])
async def test_it_also_does_so_in_the_results_of_a_multi(session, respond, code):
    respond(0, MultiRefused(2, 1, code))
    with pytest.raises(SessionLost):
        await session.multi(CREATES)
    assert not session.alive


async def test_it_also_does_so_in_the_results_of_a_multi_read(session, respond):
    respond(0, ReadResults((ErrorCode.NO_NODE, ErrorCode.OPERATION_TIMEOUT)))
    with pytest.raises(SessionLost):
        await session.get_many(["/a", "/b"])
    assert not session.alive


@pytest.mark.parametrize("code", [ErrorCode.UNIMPLEMENTED, ErrorCode.OUT_OF_MEMORY])  # kazoo knows only the first
async def test_another_code_is_a_refusal(session, respond, code):
    respond(code)
    with pytest.raises(RequestRefused):
        await session.create("/a")
    respond(0, MultiRefused(2, 1, code))
    with pytest.raises(MultiFailed):
        await session.multi(CREATES)
    assert session.alive


@pytest.mark.parametrize("service", ["address", pytest.param("real_zookeeper", marks=pytest.mark.real)])
@pytest.mark.parametrize(("requested", "granted"), [(3, 3), (60, 4)])
async def test_a_session_reports_the_granted_timeout(address, request, service, requested, granted):
    coordinator = KazooCoordinator(request.getfixturevalue(service), session_timeout_seconds=requested)
    session = await coordinator.connect()
    await session.close()
    assert session.timeout_seconds == granted
