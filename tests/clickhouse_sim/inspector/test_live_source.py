"""Reading a running coordinator: only reads, at a bounded rate, with ACLs, a chroot and TLS."""

import asyncio
import ssl
from contextlib import closing, suppress

import pytest
import trustme
from kazoo.client import KazooClient
from kazoo.security import make_digest_acl

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources import capture
from clickhouse_sim.inspector.sources.readers import MAX_IN_FLIGHT, PacedReader, SnapshotReader
from coordinator.core.processor import Processor
from coordinator.service.server import CoordinatorServer
from tests.support.inspected import Tree, chsim, get

pytestmark = pytest.mark.real_time


def populate(address):
    with closing(KazooClient(address, timeout=60)) as client:
        client.start(60)
        client.ensure_path("/prod")
        transaction = client.transaction()
        for path, node in sorted((Tree("/prod/t", age=1).behind().nodes | Tree("/private").nodes).items()):
            transaction.create(path, node.data)
        for name in ("", "/log", "/metadata", "/replicas", "/max_log_ptr"):
            transaction.create(f"/prod/database{name}")
        transaction.commit()
        client.set_acls("/private", [make_digest_acl("me", "secret", all=True)])
        client.stop()


@pytest.fixture
async def address(tmp_path):
    server = CoordinatorServer("127.0.0.1:0", tmp_path / "coordinator")
    await server.start()
    await asyncio.to_thread(populate, server.address)
    yield server.address
    await server.stop()


async def run(*arguments, **environment):
    return await asyncio.to_thread(chsim, *arguments, **environment)


async def test_commands_only_read(address, monkeypatch, tmp_path):
    requests, handle = [], Processor.handle

    def spy(self, peer, request, *times):
        requests.append(request)
        return handle(self, peer, request, *times)

    monkeypatch.setattr(Processor, "handle", spy)
    monkeypatch.chdir(tmp_path)
    for command in ("why", "check /prod", "queue", "log", "znodes --depth 9", "snapshot -o s"):
        assert (await run(*command.split(), "--zookeeper", address)).exit_code == 0, command
    assert {type(each).__name__ for each in requests} - {"Ping", "CloseSession"} == {
        "Exists",
        "GetData",
        "GetChildren",
    }
    assert not any(getattr(each, "watch", False) for each in requests)
    assert sorted(each.name for each in tmp_path.iterdir()) == ["coordinator", "s"]


async def test_a_protected_znode_is_reported_and_does_not_hide_the_rest(address, tmp_path):
    await run("snapshot", "--zookeeper", address, "-o", tmp_path / "s")
    for source in (f"--zookeeper={address}", f"--snapshot={tmp_path}/s"):
        queue = await run("queue", source)
        assert "all_1_1_0" in queue.stdout
        assert "Cannot search /private for tables: not permitted" in queue.stderr
        assert (await run("check", source)).exit_code == 3


async def test_digest(address):
    assert (
        "2 tables and 4 replicas: no findings"
        in (await run("check", "--zookeeper", address, CHSIM_ZOOKEEPER_DIGEST="me:secret")).stderr
    )
    assert (await run("check", "--zookeeper", address, "--digest", "me:wrong")).exit_code == 3


@pytest.mark.parametrize(("chroot", "code"), [("/prod", 0), ("/prod/t", 0), ("/prod/database", 3), ("/nope", 69)])
async def test_chroot(address, chroot, code):
    assert (await run("check", "--zookeeper", address + chroot)).exit_code == code


async def test_a_failing_server_is_unknown_and_its_password_is_not_shown(address):
    requests = []

    async def refuse(reader, writer):
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 6\r\n\r\ndenied")
        writer.close()

    async with await asyncio.start_server(refuse, "127.0.0.1", 0) as server:
        url = f"http://me:secret@127.0.0.1:{server.sockets[0].getsockname()[1]}"
        result = await run("check", "/prod", "--zookeeper", address, "--clickhouse", url)
    assert (result.exit_code, "HTTP 403: denied" in result.stdout, "secret" in result.output) == (3, True, False)
    assert requests[0].startswith(b"GET ")
    assert b"Basic bWU6c2VjcmV0" in requests[0]


@pytest.mark.parametrize(
    ("name", "trusted", "code"), [("127.0.0.1", True, 0), ("zk.test", True, 69), ("127.0.0.1", False, 69)]
)
async def test_tls_with_a_client_certificate(address, tmp_path, name, trusted, code):
    authority, context = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert(name).configure_cert(context)
    authority.configure_trust(context)
    context.verify_mode = ssl.CERT_REQUIRED
    (authority if trusted else trustme.CA()).cert_pem.write_to_path(tmp_path / "ca")
    authority.issue_cert("me.test").private_key_and_cert_chain_pem.write_to_path(tmp_path / "me")

    async def pump(reader, writer):
        with closing(writer), suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)

    async def relay(reader, writer):
        far_reader, far_writer = await asyncio.open_connection(*address.split(":"))
        await asyncio.gather(pump(reader, far_writer), pump(far_reader, writer))

    async with await asyncio.start_server(relay, "127.0.0.1", 0, ssl=context) as server:
        source = f"--zookeeper=127.0.0.1:{server.sockets[0].getsockname()[1]}/prod"
        result = await run("check", source, "--tls", "--tls-ca", tmp_path / "ca", "--tls-cert", tmp_path / "me")
    assert result.exit_code == code
    assert ("certificate verify failed" in result.stderr) == bool(code)


async def test_rate_and_concurrency_are_bounded():
    class Counting:
        pending = most = 0

        async def get(self, path, watch):
            self.pending += 1
            self.most = max(self.most, self.pending)
            await asyncio.sleep(0)
            self.pending -= 1
            return clock()

    clock, session = asyncio.get_running_loop().time, Counting()
    started = clock()
    times = await PacedReader(session, 1000).get_many(["/"] * 300)
    assert all(time - started >= count / 1000 - 0.021 for count, time in enumerate(sorted(times)))  # load only adds
    unpaced = PacedReader(session, 1e9)
    await asyncio.gather(*(unpaced.get("/") for _ in range(1000)))
    assert session.most == MAX_IN_FLIGHT


async def test_a_huge_directory_is_counted_but_not_listed():
    reader = SnapshotReader(Tree().put("replicas/r2/queue", num_children=3_000_000).snapshot())
    findings = Diagnosis(await capture.capture(reader, "", capture.Detail.DIAGNOSIS)).findings()
    assert [each.kind for each in findings] == ["znode-growth", "unreadable"]


@pytest.mark.parametrize("change", ["copied", "fetched"])
async def test_an_entry_that_moves_during_the_read_is_not_missed(change):
    def logged():
        return Tree().parts("r1", "all_1_1_0").put("log/log-0000000000", get("all_1_1_0"))

    copied = logged().behind().put("replicas/r2/log_pointer", "1")
    fetched = logged().parts("r2", "all_1_1_0").put("replicas/r2/log_pointer", "1")
    states = [
        SnapshotReader(each.snapshot()) for each in ((logged(), copied) if change == "copied" else (copied, fetched))
    ]

    class Changing:
        def __init__(self, requests):
            self.left = requests

        def __getattr__(self, method):
            self.left -= 1
            return getattr(states[self.left < 0], method)

    for requests in range(100):
        snapshot = await capture.capture(reader := Changing(requests), "", capture.Detail.DIAGNOSIS)
        assert "part-missing" not in {each.kind for each in Diagnosis(snapshot).findings()}, requests
    assert reader.left > 0
