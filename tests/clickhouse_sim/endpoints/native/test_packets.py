"""The protocol byte by byte: all types, cancellation, and packets that no client should send."""

from contextlib import suppress

import pytest

from clickhouse_sim.endpoints.compressed_blocks import compress_blocks
from clickhouse_sim.endpoints.native import channel, server
from clickhouse_sim.endpoints.native.client_packets import read_data, read_hello, read_query
from clickhouse_sim.formats.native.binary import Reader, strings, varints
from clickhouse_sim.formats.native.block import Block
from replica.api.errors import ClickHouseError
from replica.storage.runtime.insert_memory import Reservation
from tests.support.fuzzing import RUNS, mutations
from tests.support.http_cluster import HttpReplica, wait_until
from tests.support.native import (
    CANCEL,
    END_OF_DATA,
    HELLO,
    PING,
    REVISION,
    SAMPLES,
    RawNativeClient,
    data_packet,
    query_packets,
    text_block,
)

pytestmark = pytest.mark.filterwarnings("error::pytest.PytestUnhandledThreadExceptionWarning")

ENDLESS = "SELECT toString(sum(sleep(0.01))) FROM numbers(100000000) SETTINGS max_block_size = 1"
ROWS = data_packet(text_block("a", "b"))


@pytest.fixture
def raw(cluster):
    with RawNativeClient(cluster.native_port) as client:
        client.send(HELLO)
        yield client


@pytest.fixture
def table(http):
    return http.create("s String", "ORDER BY s")


@pytest.mark.slow
def test_every_type_is_selected_and_inserted(raw, http):
    table = http.create(", ".join(f"c{at} {each}" for at, each in enumerate(SAMPLES)), "ORDER BY tuple()")
    select = f"SELECT {', '.join(f'{each} AS c{at}' for at, each in enumerate(SAMPLES.values()))} FROM numbers(9)"
    raw.send(query_packets(select))
    responses = raw.responses()
    header, block = next(responses), next(responses)
    answers = raw.exchange(query_packets(f"INSERT INTO {table} VALUES"), data_packet(block), END_OF_DATA)
    assert answers == [Block(), "end", header, "end"]
    http.sql(http.request(f"{select} FORMAT Native").data, query=f"INSERT INTO {table} FORMAT Native")  # a duplicate
    comparable = ", ".join(  # the text of a state depends on its version
        f"finalizeAggregation(c{at})" if each.startswith("Aggregate") else f"c{at}" for at, each in enumerate(SAMPLES)
    )
    assert http.sql(f"SELECT {comparable} FROM {table}") == http.sql(f"SELECT {comparable} FROM ({select})")


def test_a_connection_survives_a_failed_query(raw):
    assert raw.exchange(query_packets("SELEC"), CANCEL, PING) == [62, "pong"]


@pytest.mark.parametrize("head", ["", "INSERT INTO {} "])
def test_cancel_ends_a_running_query(cluster, raw, table, head):
    raw.send(query_packets(head.format(table) + ENDLESS))
    wait_until(lambda: cluster.running_queries)
    assert raw.exchange(CANCEL, PING)[-2:] == ["end", "pong"]


def test_a_disconnect_cancels_a_select(cluster, raw):
    raw.send(query_packets(ENDLESS))
    next(raw.responses())
    raw.socket.close()
    wait_until(lambda: not cluster.running_queries)


@pytest.mark.parametrize(
    ("packet", "response"),
    [
        (CANCEL, "end"),
        (HELLO, 101),
        (varints(77), 99),
        (varints(6), 99),
        (varints(7), 101),
        (data_packet(text_block("c", name="other")) + END_OF_DATA, 122),
        (data_packet(Block(rows=1)), 117),
        (data_packet(Block(text_block("c").columns, 2**40)), 290),
        (ROWS.replace(b"String", b"Strong") + END_OF_DATA, 50),
    ],
    ids=range(9),
)
def test_an_interrupted_insert_stores_nothing(raw, http, table, packet, response):
    assert raw.exchange(query_packets(f"INSERT INTO {table} VALUES"), ROWS, packet)[1:] == [response]
    assert http.sql(f"SELECT count() FROM {table}") == "0"


def test_a_client_that_keeps_sending_receives_the_error(raw, table, monkeypatch):
    monkeypatch.setattr(channel, "_LINGER_SECONDS", 0)
    raw.send(query_packets(f"INSERT INTO {table} VALUES"), data_packet(text_block("c", name="other")))
    large = data_packet(text_block("x" * 2**20))
    assert raw.exchange(*[large] * 32, END_OF_DATA)[1:] == [122]


def test_the_status_of_tables_follows_the_revision(raw, table):
    names = strings("", table), strings("default", "missing"), strings("system", "parts")
    expected = varints(9, 2) + names[0] + varints(1, 0) + names[2] + varints(0)  # no read-only flag yet
    raw.send(PING, varints(5, len(names)), *names)
    assert next(raw.responses()) == "pong"
    assert raw.reader.read(len(expected)) == expected
    assert raw.exchange(varints(5, 2**40)) == [290]


def test_only_a_complete_insert_is_stored(cluster, http, table):
    conversation = HELLO + query_packets(f"INSERT INTO {table} VALUES") + ROWS + ROWS + END_OF_DATA
    for size in range(len(conversation)):
        with RawNativeClient(cluster.native_port) as client:
            assert "end" not in client.exchange(conversation[:size])
    assert http.sql(f"SELECT count() FROM {table}") == "0"
    with RawNativeClient(cluster.native_port) as client:
        assert client.exchange(conversation)[-1] == "end"
    assert http.sql(f"SELECT count() FROM {table}") == "4"


def test_a_hello_is_small(cluster):
    with RawNativeClient(cluster.native_port) as client:
        assert client.exchange(varints(0, 2**20)) == [290]


def test_connections_are_limited(cluster, monkeypatch):
    monkeypatch.setattr(server, "_MAX_CONNECTIONS", 0)
    with RawNativeClient(cluster.native_port) as client:
        assert client.exchange() == [202]


def test_http_on_the_native_port_is_explained(cluster):
    response = HttpReplica(f"http://{cluster.host}:{cluster.native_port}").request("SELECT 1")
    assert (response.status, b"native protocol" in response.data) == (400, True)


@pytest.mark.parametrize("codec", ["LZ4", "ZSTD", "NONE"])
def test_a_compressed_block_may_span_frames_and_detects_any_changed_byte(codec):
    data = text_block("a", "b").encoded(REVISION)
    packet = strings("") + b"".join(compress_blocks([data[:12], data[12:]], codec))
    assert read_data(Reader([packet]), REVISION, Reservation(), is_compressed=True) == ("", text_block("a", "b"))
    for at, byte in enumerate(packet):
        with pytest.raises(ClickHouseError):
            read_data(
                Reader([packet[:at], bytes([byte ^ 1]), packet[at + 1 :]]),
                REVISION,
                Reservation(),
                is_compressed=True,
            )


@pytest.mark.parametrize(("seed", "count"), RUNS)
def test_a_corrupted_packet_is_read_or_refused(seed, count):
    info = b"\x01" + strings("u", "i", "a") + bytes(8) + b"\x01" + strings("u", "h", "n") + bytes(10)
    parameters = strings("p") + varints(2) + strings(r"'a\'\t'", "")
    query = strings("id") + info + strings("", "") + varints(2, 0) + strings("SELECT 1") + parameters
    assert read_query(Reader([query]), 54460).parameters == {"p": "a'\t"}
    corpus = (HELLO[1:], query, query_packets("SELECT 1")[1:])
    for data in mutations(corpus, (b"\xff" * 10, varints(2**62), b"\\", b"\x00"), seed, count // 4):
        with suppress(ClickHouseError):
            read_hello(Reader([data]))
        for revision in (REVISION, 54460):
            with suppress(ClickHouseError):
                read_query(Reader([data]), revision)
