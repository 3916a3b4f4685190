"""Brokers as processes: `chsim broker`, the client, HTTP; and two of them on one database, of which one is killed."""

from __future__ import annotations

import http.client
import json
import re
import signal
import socket
import sqlite3
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from click.testing import CliRunner, Result

from clickhouse_sim.cli.main import main
from clickhouse_sim.cli.output.output_formats import FORMATS
from clickhouse_sim.ingest.partition_log import (
    AckItem,
    BadRequest,
    BadSetting,
    BrokerRefused,
    BrokerUnreachable,
    PartitionLogError,
    PushItem,
    QueueOptions,
    StorageUnavailable,
    StorageUnsuitable,
    open_log,
)
from clickhouse_sim.ingest.partition_log.client import BrokerClient
from clickhouse_sim.ingest.partition_log.http_server import _Routes, openapi
from clickhouse_sim.ingest.partition_log.opening import open_storage
from clickhouse_sim.ingest.partition_log.validation import LARGEST_BATCH, LARGEST_BODY, LONGEST_SECONDS

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]


class Process:
    """`chsim broker serve` on a free port."""

    def __init__(self, database: str, *options: str) -> None:
        command = [sys.executable, "-m", "clickhouse_sim", "broker", "serve", "--database", database]
        self.process = subprocess.Popen(
            [*command, "--listen", "127.0.0.1:0", *options], cwd=ROOT, stderr=subprocess.PIPE, text=True
        )
        assert self.process.stderr is not None
        line = self.process.stderr.readline()
        found = re.search(r"http://\S+", line)
        assert found, line
        self.url = found[0]

    def end(self, how: signal.Signals = signal.SIGTERM) -> int:
        self.process.send_signal(how)
        self.process.communicate(timeout=30)
        return self.process.returncode


@pytest.fixture(params=["sqlite", "postgres"])
def address(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    if request.param == "sqlite":
        return str(tmp_path / "log.sqlite")
    return str(request.getfixturevalue("postgres")())


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[str]:
    process = Process(str(tmp_path / "log.sqlite"))
    yield process.url
    assert process.end() == 0


@pytest.fixture(scope="module")
def empty_broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Shared by the tests that store no message."""
    process = Process(str(tmp_path_factory.mktemp("broker") / "log.sqlite"))
    yield process.url
    assert process.end() == 0


def chsim(url: str, *arguments: str, stdin: str | None = None) -> Result:
    return CliRunner().invoke(main, ["broker", *arguments, "--url", url], input=stdin)


def rows(result: Result) -> list[dict[str, Any]]:
    assert result.exit_code == 0, result.output
    return [json.loads(line) for line in result.stdout.splitlines()]


# --- two brokers --------------------------------------------------------------------------------------------------


@pytest.mark.sample(1)
def test_two_brokers_in_two_processes_stay_exact_also_when_one_is_killed(address: str) -> None:
    """Each id is pushed through both, again and again until it is answered; one dies in the middle and comes back."""
    ids = [f"id {number}" for number in range(300)]
    processes = [Process(address), Process(address)]
    receipts: list[tuple[str, str, int, str]] = []

    def produce(producer: int) -> None:
        for begin in range(0, len(ids), 10):
            batch = [PushItem("q", id, producer, f"p{int(id[3:]) % 3}") for id in ids[begin : begin + 10]]
            if producer % 2:
                batch.reverse()
            while True:
                try:
                    with BrokerClient(processes[producer % 2].url) as client:
                        answer = client.push(batch)
                    break
                except PartitionLogError:
                    continue
            told = [
                (item.transaction_id, each.message_id, each.offset, each.status.value)
                for item, each in zip(batch, answer, strict=True)
            ]
            receipts.extend(told)

    with ThreadPoolExecutor(4) as threads:
        work = [threads.submit(produce, producer) for producer in range(4)]
        while len(receipts) < 300:
            time.sleep(0.01)
        processes[1].end(signal.SIGKILL)
        processes[1] = Process(address)
        for each in work:
            each.result()
    for process in processes:
        process.end()

    log = open_log(address)
    stored = [
        (each.transaction_id, each.message_id, each.offset)
        for partition in ("p0", "p1", "p2")
        for each in log.pop("q", partition, batch=1000).deliveries
    ]
    log.close()
    assert sorted(id for id, _, _ in stored) == sorted(ids)
    assert {(id, message_id, offset) for id, message_id, offset, _ in receipts} == set(stored)
    assert max(Counter(id for id, _, _, status in receipts if status == "queued").values()) == 1


@pytest.mark.sample(1)
def test_brokers_that_come_at_once_make_the_tables_once(address: str) -> None:
    """Of which one waits for another."""
    program = "import sys; from clickhouse_sim.ingest.partition_log import open_log; open_log(sys.argv[1]).stats()"
    processes = [subprocess.Popen([sys.executable, "-c", program, address], cwd=ROOT) for _ in range(6)]
    assert [process.wait(60) for process in processes] == [0] * 6


def test_what_a_killed_broker_acknowledged_is_there(address: str) -> None:
    process = Process(address)
    with BrokerClient(process.url) as client:
        (first,) = client.push([PushItem("q", "a", {"n": 1})])
    process.end(signal.SIGKILL)
    log = open_log(address)
    (again,) = log.push([PushItem("q", "a")])
    log.close()
    assert (again.status, again.message_id) == ("duplicate", first.message_id)


def test_brokers_that_lock_partitions_in_opposite_orders_do_not_wait_for_each_other_for_ever(address: str) -> None:
    processes = [Process(address), Process(address)]
    names = [f"p{number}" for number in range(8)]

    def produce(broker: int) -> None:
        with BrokerClient(processes[broker].url) as client:
            for number in range(25):
                order = names if broker else names[::-1]
                client.push([PushItem("q", f"{broker} {number}", None, name) for name in order])

    with ThreadPoolExecutor(2) as threads:
        for each in [threads.submit(produce, broker) for broker in (0, 1)]:
            each.result()
    with BrokerClient(processes[0].url) as client:
        assert client.stats()["messages"] == 2 * 25 * 8
    assert [process.end() for process in processes] == [0, 0]


# --- HTTP ---------------------------------------------------------------------------------------------------------


def ask(url: str, method: str, path: str, body: bytes | None = None, **headers: str) -> tuple[int, Any]:
    connection = http.client.HTTPConnection(url.removeprefix("http://"), timeout=30)
    connection.request(method, path, body, headers)
    answer = connection.getresponse()
    content = json.loads(answer.read())
    connection.close()
    return answer.status, content


def test_the_client_does_what_a_log_does(broker: str) -> None:
    with BrokerClient(broker) as client:
        receipts = client.push([PushItem("q", "a", {"n": 1}), PushItem("q", "a"), PushItem("q", "b", [2])])
        assert [(each.status, each.offset) for each in receipts] == [("queued", 0), ("duplicate", 0), ("queued", 1)]
        popped = client.pop("q", batch=5)
        assert [(each.transaction_id, each.payload) for each in popped.deliveries] == [("a", {"n": 1}), ("b", [2])]
        assert popped.partition == "Default"
        assert client.ack([AckItem("q", "a"), AckItem("q", "x")]) == ["acked", "unknown"]
        assert client.transaction([PushItem("q", "c")], [AckItem("q", "b")])[0].offset == 2
        with pytest.raises(BrokerRefused, match="rolled back") as refusal:
            client.transaction([PushItem("q", "d"), PushItem("q", "c")])
        assert (refusal.value.broker_status, refusal.value.broker_code) == (409, "ERR_UNIQUE_VIOLATION")
        assert client.configure("q", retentionSeconds=5) == QueueOptions(3600, 5)
        assert client.stats()["messages"] == 3
        assert client.stats()["cache"]["entries"] == 1


@pytest.mark.parametrize("payload", [float("inf"), {1, 2}, [object()]])
def test_a_payload_that_json_has_not_is_refused_before_it_is_sent(payload: object) -> None:
    client = BrokerClient("http://127.0.0.1:1")
    with pytest.raises(BadRequest, match="payload cannot be encoded as JSON"):
        client.push([PushItem("q", "a", payload)])


def test_a_push_is_answered_with_201_and_a_duplicate_too(broker: str) -> None:
    body = b'{"items": [{"queue": "q", "transactionId": "a"}, {"queue": "q", "transactionId": "a"}]}'
    status, (first, second) = ask(broker, "POST", "/api/v1/push", body)
    assert (status, first["status"], second["status"]) == (201, "queued", "duplicate")
    assert second["messageId"] == first["messageId"]
    assert first.keys() == {"status", "messageId", "offset", "queue", "partition", "transactionId"}


def test_configure_without_a_window_resets_it_to_3600(empty_broker: str) -> None:
    ask(empty_broker, "POST", "/api/v1/configure", b'{"queue": "q", "options": {"dedupWindowSeconds": 0}}')
    answer = ask(empty_broker, "POST", "/api/v1/configure", b'{"queue": "q"}')
    assert answer == (200, {"queue": "q", "options": {"dedupWindowSeconds": 3600, "retentionSeconds": 0}})


@pytest.mark.parametrize(
    ("method", "path", "body", "status", "why"),
    [
        ("POST", "/api/v1/push", b"{", 400, "The body is not valid JSON"),
        ("POST", "/api/v1/push", b"[" * 100_000, 400, "The body is not valid JSON"),
        ("POST", "/api/v1/push", b'{"items": [{"queue": "q", "transactionId": "a", "payload": NaN}]}', 400, "NaN"),
        ("POST", "/api/v1/push", b"[]", 400, "must be a JSON object"),
        ("POST", "/api/v1/push", b"{}", 400, "items must be a list"),
        ("POST", "/api/v1/push", b'{"items": [7]}', 400, r"items\[0\] must be an object"),
        ("POST", "/api/v1/push", b'{"items": [{"queue": "q"}]}', 400, r"items\[0\] lacks transactionId"),
        (
            "POST",
            "/api/v1/push",
            b'{"items": [{"queue": "q", "transactionID": "a"}]}',
            400,
            'has no field "transactionID"',
        ),
        ("POST", "/api/v1/push", b'{"items": [{"queue": 1, "transactionId": "a"}]}', 400, "queue must be"),
        ("POST", "/api/v1/pop", b'{"queue": "q", "leaseSeconds": 1e999}', 400, "leaseSeconds must be"),
        ("POST", "/api/v1/pop", b'{"queue": "q", "leaseSeconds": NaN}', 400, "NaN"),
        ("POST", "/api/v1/pop", b'{"queue": "q", "batch": 0}', 400, "batch must be"),
        ("POST", "/api/v1/pop", b'{"queue": "q", "group": null}', 400, "group must be"),
        ("POST", "/api/v1/configure", b'{"queue": "q", "options": {"dedupWindow": 1}}', 400, "dedupWindow"),
        ("POST", "/api/v1/configure", b'{"queue": "q", "options": {"dedupWindowSeconds": null}}', 400, "Window"),
        ("POST", "/api/v1/transaction", b'{"ack": [{"queue": "q", "transactionId": "a"}]}', 409, "holds no"),
        ("POST", "/api/v1/push", b'{"items": [' + b"1" * 5000 + b"]}", 400, "a number of more than 4,300 digits"),
        ("GET", "/api/v1/push", None, 405, "requires POST, not GET"),
        ("PUT", "/api/v1/push", b"{}", 405, "requires POST, not PUT"),
        ("BREW", "/api/v1/stats", None, 405, "requires GET, not BREW"),
        ("DELETE", "/", None, 404, "Unknown path /"),
        ("POST", "/api/v2", b"{}", 404, "Unknown path /api/v2"),
    ],
)
def test_bad_input_is_refused_by_name(
    empty_broker: str, method: str, path: str, body: bytes, status: int, why: str
) -> None:
    told, answer = ask(empty_broker, method, path, body)
    assert told == status
    assert re.search(why, answer["error"])
    assert answer["code"].startswith("ERR_")
    assert ask(empty_broker, "GET", "/api/v1/stats")[1]["messages"] == 0


def test_what_is_no_http_is_refused_as_everything_else(empty_broker: str) -> None:
    address = urlsplit(empty_broker)
    for junk in (
        b"GARBAGE\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\n\n",
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET /" + b"x" * 70_000,
    ):
        with socket.create_connection((address.hostname, address.port), timeout=10) as connection:
            connection.sendall(junk)
            connection.shutdown(socket.SHUT_WR)
            answer = connection.makefile("rb").read()
        assert json.loads(answer.rpartition(b"\r\n")[2])["code"] == "ERR_HTTP"


def test_head_has_no_body(empty_broker: str) -> None:
    address = urlsplit(empty_broker)
    connection = http.client.HTTPConnection(str(address.hostname), address.port, timeout=10)
    connection.request("HEAD", "/api/v1/stats")
    answer = connection.getresponse()
    assert (answer.status, answer.read(), answer.headers["Allow"]) == (405, b"", "GET")
    connection.close()


def test_a_body_whose_end_is_not_known_or_far_is_refused(empty_broker: str) -> None:
    for headers in ({"Content-Length": "x"}, {"Transfer-Encoding": "chunked"}, {"Content-Length": "9" * 11}):
        status, answer = ask(empty_broker, "POST", "/api/v1/push", None, **headers)
        assert (status, answer["code"]) == (400, "ERR_BAD_REQUEST")


def test_the_description_says_what_there_is(empty_broker: str) -> None:
    status, described = ask(empty_broker, "GET", "/openapi.json")
    assert (status, described) == (200, openapi())
    routes = {path: [method.lower()] for path, (method, _) in _Routes(None).by_path.items()}  # type: ignore[arg-type]
    assert {path: list(methods) for path, methods in described["paths"].items()} == routes
    for path, methods in described["paths"].items():
        for method in methods:
            answered, _ = ask(empty_broker, method.upper(), path, b"{}" if method == "post" else None)
            assert str(answered) in methods[method]["responses"]


def test_a_web_page_cannot_push(empty_broker: str) -> None:
    body = b'{"items": [{"queue": "q", "transactionId": "a"}]}'
    for headers, status in (
        ({"Origin": "http://page.example"}, 403),
        ({"Origin": "http://page.example", "Host": "page.example"}, 403),
        ({"Origin": empty_broker}, 415),
    ):
        assert (
            ask(empty_broker, "POST", "/api/v1/push", body, **headers, **{"Content-Type": "text/plain"})[0] == status
        )
    assert ask(empty_broker, "GET", "/api/v1/stats")[1]["messages"] == 0


def test_a_broker_with_a_secret_requires_it(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CHSIM_SECRET", "right")
    url = request.getfixturevalue("broker")
    assert ask(url, "GET", "/api/v1/stats")[0] == 401
    with BrokerClient(url, secret="wrong") as client, pytest.raises(BrokerRefused, match="CHSIM_SECRET"):
        client.push([PushItem("q", "a", "x" * (8 << 20))])
    assert rows(chsim(url, "push", "q", "-", stdin='{"transactionId": "a"}'))[0]["status"] == "queued"
    monkeypatch.setenv("CHSIM_SECRET", "two words")
    assert chsim(url, "stats").exit_code == 2


@pytest.mark.parametrize("seconds", ["nan", "inf", "-1"])
def test_invalid_durations_are_rejected(seconds: str, empty_broker: str, tmp_path: Path) -> None:
    with pytest.raises(BadSetting, match="patience_seconds"):
        BrokerClient(empty_broker, float(seconds))
    options = ["--database", str(tmp_path / "log"), "--listen", "127.0.0.1:0", "--retention-interval", seconds]
    assert CliRunner().invoke(main, ["broker", "serve", *options]).exit_code == 2
    assert not (tmp_path / "log").exists()


# --- the command line ---------------------------------------------------------------------------------------------


def test_push_pop_ack_configure_stats(broker: str) -> None:
    lines = '{"transactionId": "a", "payload": {"n": 1}}\n\n{"transactionId": "b", "partition": "eu"}\n'
    first = rows(chsim(broker, "push", "orders", "-", stdin=lines))
    assert [(each["status"], each["partition"], each["offset"]) for each in first] == [
        ("queued", "Default", 0),
        ("queued", "eu", 0),
    ]
    again = rows(chsim(broker, "push", "orders", "-", stdin=lines))
    assert [(each["status"], each["messageId"]) for each in again] == [
        ("duplicate", each["messageId"]) for each in first
    ]
    (popped,) = rows(chsim(broker, "pop", "orders", "--partition", "Default"))
    assert (popped["transactionId"], popped["payload"]) == ("a", {"n": 1})
    acked = chsim(broker, "ack", "orders", "a", "x")
    assert acked.exit_code == 1
    assert [json.loads(line)["status"] for line in acked.stdout.splitlines()] == ["acked", "unknown"]
    assert "not found in partition Default of orders. Check --partition" in acked.stderr
    assert "not delivered to group default" in chsim(broker, "ack", "orders", "b", "--partition", "eu").stderr
    (configured,) = rows(chsim(broker, "configure", "orders", "--retention", "9"))
    assert configured == {"queue": "orders", "dedupWindowSeconds": 3600, "retentionSeconds": 9}
    counts = {each["count"]: each["value"] for each in rows(chsim(broker, "stats"))}
    assert (counts["messages"], counts["cache.entries"]) == (2, 2)


@pytest.mark.parametrize(
    ("lines", "why"),
    [
        ('{"transactionId": "a"}\n{}', "Line 2 is not a valid message: it lacks transactionId"),
        ('{"transactionId": "a"}\n[1]', "Line 2 is not a valid message: it is not a JSON object"),
        ('{"transactionId": 7}', "Line 1 is not a valid message: transactionId must be a non-empty string"),
        ("what", "Line 1 is not a valid message: "),
        (
            '{"transactionId": "a"}\n{"transactionId": "b", "payload": [NaN]}',
            "Line 2 is not a valid message: payload",
        ),
        (
            '{"transactionId": "a", "payload": 1e999}',
            "Line 1 is not a valid message: payload cannot be encoded as JSON",
        ),
        ('{"transactionId": "a", "body": 1}', 'has no field "body"'),
        ('{"transactionId": "b", "queue": "other"}', 'Line 1 is not a valid message: it has no field "queue"'),
    ],
)
def test_lines_that_are_no_messages_are_refused_before_anything_is_sent(
    empty_broker: str, lines: str, why: str
) -> None:
    result = chsim(empty_broker, "push", "orders", "-", stdin=lines)
    assert result.exit_code == 1
    assert why in result.stderr
    with BrokerClient(empty_broker) as client:
        assert client.stats()["messages"] == 0


def test_a_broker_that_is_not_there() -> None:
    result = chsim("http://127.0.0.1:1", "stats")
    assert (result.exit_code, result.stdout) == (69, "")
    assert "No connection to the broker at http://127.0.0.1:1" in result.stderr
    for url in ("http://127.0.0.1:1", "http://a..b"):
        with pytest.raises(BrokerUnreachable, match=r"Nothing was sent\. Is the broker running") as unreachable:
            BrokerClient(url).push([PushItem("q", "a")])
        assert "may have been" not in str(unreachable.value)


@pytest.mark.parametrize(
    ("ask_of", "told"),
    [
        (lambda client: client.push([PushItem("q", "a")]), "safe to retry with the same ids"),
        (lambda client: client.pop("q"), "may have been leased; they are delivered again"),
        (lambda client: client.ack([AckItem("q", "a")]), "a retry returns already_acked"),
        (lambda client: client.transaction([PushItem("q", "a")]), "fails as a duplicate"),
        (lambda client: client.configure("q"), "It is safe to retry"),
        (lambda client: client.stats(), "changes nothing"),
    ],
)
def test_without_an_answer_it_is_told_what_that_means(ask_of: Callable[[BrokerClient], object], told: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:  # takes the connection, and says nothing
        client = BrokerClient(f"http://127.0.0.1:{listener.getsockname()[1]}", patience_seconds=0.05)
        with pytest.raises(BrokerUnreachable, match=told):
            ask_of(client)


def test_a_message_larger_than_a_request_is_refused_by_its_line() -> None:
    lines = '{"transactionId": "a"}\n{"transactionId": "b", "payload": "' + "x" * (LARGEST_BODY - 50) + '"}\n'
    result = chsim("http://127.0.0.1:1", "push", "q", "-", stdin=lines)
    assert result.exit_code == 1
    assert "Line 2 takes 67,108," in result.stderr
    assert "may have been" not in result.stderr
    with pytest.raises(BadRequest, match="at most 67,108,864 are allowed"):
        BrokerClient("http://127.0.0.1:1").push([PushItem("q", "a", "x" * LARGEST_BODY)])


def test_a_partition_is_pushed_in_order_and_in_few_segments(broker: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("clickhouse_sim.cli.actions.broker._MESSAGES_AT_ONCE", 4)
    lines = "".join(f'{{"transactionId": "{number}", "partition": "p{number % 3}"}}\n' for number in range(12))
    for status in ("queued", "duplicate"):
        receipts = rows(chsim(broker, "push", "q", "-", stdin=lines))
        assert [(each["status"], each["transactionId"], each["offset"]) for each in receipts] == [
            (status, str(number), number // 3) for number in range(12)
        ]
    assert ask(broker, "GET", "/api/v1/stats")[1]["sidecarRows"] == 3


def test_a_large_file_is_pushed_in_several_requests(broker: str) -> None:
    lines = "".join(f'{{"transactionId": "{number}", "payload": "{"x" * (9 << 20)}"}}\n' for number in range(8))
    assert [each["offset"] for each in rows(chsim(broker, "push", "q", "-", stdin=lines))] == list(range(8))


def test_a_file_may_begin_with_a_byte_order_mark(broker: str) -> None:
    assert len(rows(chsim(broker, "push", "q", "-", stdin='\ufeff{"transactionId": "a"}\r\n'))) == 1


@pytest.mark.sample(3)
@pytest.mark.parametrize("format", FORMATS)
def test_what_no_encoding_has_is_shown_all_the_same(broker: str, format: str) -> None:
    """Or a consumer would lease a message, and never see it."""
    line = r'{"transactionId": "\ud800\u001b", "payload": ["\udfff"]}'
    for arguments in (("push", "q", "-"), ("pop", "q"), ("ack", "q", "x")):
        result = chsim(broker, *arguments, "--format", format, stdin=line)
        assert result.exit_code == (arguments[0] == "ack"), result.output
        assert (r"\ud800" in result.stdout) == (arguments[0] != "ack")


def test_nothing_to_pop_may_be_a_lease(broker: str) -> None:
    chsim(broker, "push", "q", "-", stdin='{"transactionId": "a"}\n{"transactionId": "b"}\n')
    assert len(rows(chsim(broker, "pop", "q"))) == 1
    told = chsim(broker, "pop", "q")
    assert told.exit_code == 0
    assert "No messages available in q: the group has read them all, another consumer" in told.output


@pytest.mark.parametrize(
    ("command", "option", "most"),
    [
        ("pop", "--batch", LARGEST_BATCH),
        ("pop", "--lease", LONGEST_SECONDS),
        ("configure", "--dedup-window", LONGEST_SECONDS),
        ("configure", "--retention", LONGEST_SECONDS),
    ],
)
def test_more_than_the_limit_is_wrong_usage(command: str, option: str, most: int) -> None:
    result = chsim("http://127.0.0.1:1", command, "q", option, str(most + 1))
    assert (result.exit_code, option in result.stderr) == (2, True)
    assert f"<={most}" in chsim("http://127.0.0.1:1", command, "--help").output.replace("\n", "")


def test_answers_have_the_fields_that_are_described(broker: str) -> None:
    described = openapi()
    item = {"queue": "q", "transactionId": "a"}
    asked: dict[str, Any] = {
        "push": {"items": [item]},
        "pop": {"queue": "q"},
        "ack": {"items": [item]},
        "configure": {"queue": "q"},
        "transaction": {"push": [{**item, "transactionId": "b"}]},
        "stats": None,
    }
    for name, body in asked.items():
        method = "POST" if body else "GET"
        status, answer = ask(broker, method, f"/api/v1/{name}", json.dumps(body).encode() if body else None)
        responses = described["paths"][f"/api/v1/{name}"][method.lower()]["responses"]
        _see_it_fits(answer, responses[str(status)]["content"]["application/json"]["schema"], described)
    _, refusal = ask(broker, "POST", "/api/v1/push", b"{}")
    _see_it_fits(refusal, described["components"]["schemas"]["Error"], described)


def _see_it_fits(value: Any, schema: dict[str, Any], described: dict[str, Any]) -> None:
    """As much of JSON Schema as the description uses of answers."""
    if reference := schema.get("$ref"):
        schema = described["components"]["schemas"][reference.rpartition("/")[2]]
    if isinstance(value, list):
        assert value, schema
        for each in value:
            _see_it_fits(each, schema["items"], described)
    elif isinstance(value, dict) and schema:
        assert value.keys() == schema["properties"].keys()
        for name, each in value.items():
            _see_it_fits(each, schema["properties"][name], described)
    elif schema:
        assert value in schema.get("enum", [value])
        kinds = {"string": str, "integer": int, "null": type(None), "object": dict}
        types = schema.get("type", "string")
        assert isinstance(value, tuple(kinds[each] for each in ([types] if isinstance(types, str) else types)))


def test_the_description_has_the_limits() -> None:
    described = openapi()
    asked = described["paths"]["/api/v1/pop"]["post"]["requestBody"]["content"]["application/json"]["schema"]
    assert asked["properties"]["batch"]["maximum"] == LARGEST_BATCH
    assert asked["properties"]["leaseSeconds"]["maximum"] == LONGEST_SECONDS
    for option in described["components"]["schemas"]["Options"]["properties"].values():
        assert option["maximum"] == LONGEST_SECONDS


@pytest.mark.parametrize("url", ["127.0.0.1:6632", "https://x", "http://x:y", "http://x/path", "http://"])
def test_an_address_that_is_none(url: str) -> None:
    result = chsim(url, "stats")
    assert result.exit_code == 2
    assert "is not a valid broker URL" in result.stderr


def test_an_address_that_is_taken_is_named(broker: str, tmp_path: Path) -> None:
    address = broker.removeprefix("http://")
    arguments = ["broker", "serve", "--database", str(tmp_path / "second"), "--listen", address]
    served = CliRunner().invoke(main, arguments)
    assert served.exit_code == 1
    assert (
        f"Cannot listen on {address}: Address already in use; choose another address with --listen" in served.stderr
    )


def test_databases_that_cannot_be_used(tmp_path: Path) -> None:
    (tmp_path / "text").write_text("no database, and long enough to be looked at" * 100)
    with pytest.raises(StorageUnsuitable, match="not an SQLite database"):
        open_storage(str(tmp_path / "text"))
    with sqlite3.connect(tmp_path / "other") as other:
        other.execute("CREATE TABLE t (n)")
    with pytest.raises(StorageUnsuitable, match="another program's"):
        open_storage(str(tmp_path / "other"))
    assert sqlite3.connect(tmp_path / "other").execute("PRAGMA journal_mode").fetchone() == ("delete",)
    with pytest.raises(StorageUnavailable):
        open_storage(str(tmp_path / "no folder" / "log"))
    with pytest.raises(StorageUnavailable, match="PostgreSQL request failed") as refusal:
        open_storage(f"postgresql://log:secret@/log?host={tmp_path}")
    assert "secret" not in str(refusal.value)
    for none in ("", "mysql://x", "a\0b", "postgresql://h/x?bogus=1", "postgresql://%%%"):
        with pytest.raises(BadSetting):
            open_storage(none)
    served = CliRunner().invoke(main, ["broker", "serve", "--database", str(tmp_path / "text")])
    assert (served.exit_code, "Traceback" in served.stderr) == (1, False)
    listening = CliRunner().invoke(
        main, ["broker", "serve", "--database", str(tmp_path / "new")], env={"QUEEN_DEDUP_CACHE": "maybe"}
    )
    assert listening.exit_code == 2
    assert "QUEEN_DEDUP_CACHE must be 0 or 1" in listening.stderr
