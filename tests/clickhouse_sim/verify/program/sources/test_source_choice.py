"""The values of `--source`, and the addresses that they name."""

import socket

import pytest

from clickhouse_sim.verify.options.errors import BadOptions
from clickhouse_sim.verify.options.source_names import without_url
from clickhouse_sim.verify.program.confinement.addresses import Address
from clickhouse_sim.verify.program.sources import choice
from clickhouse_sim.verify.program.sources.choice import check_apart, parse_source, source_of

REMOTE = "198.51.100.7"


def named_by(host, port, *texts):
    address = Address(socket.AF_INET if port else socket.AF_UNIX, 0, host, port)
    source = source_of(address, [source for text in texts for source in parse_source(text)])
    return source and source.text


@pytest.mark.parametrize(
    ("host", "port", "text", "is_named"),
    [
        ("127.0.0.1", 5432, "5432", True),
        ("::1", 5432, "5432=off", True),
        ("::1", 5432, "127.0.0.1:5432", True),
        ("127.0.0.1", 5432, "[::1]:5432=tcp", True),
        ("127.0.0.1", 5432, "localhost:5432", True),
        ("127.0.0.2", 5432, "localhost:5432", False),
        ("127.0.0.1", 5432, "6379", False),
        ("127.0.0.1", 5432, "localhost:*", True),
        ("127.0.0.1", 9000, "9000", True),
        (REMOTE, 5432, "5432", False),
        (REMOTE, 5432, "localhost:*", False),
        (REMOTE, 5432, f"{REMOTE}:5432", True),
        ("198.51.100.8", 5432, f"{REMOTE}:5432", False),
        (REMOTE, 443, "*:443=refuse", True),
        ("/srv/pg/.s.PGSQL.5432", 0, "/srv/pg/.s.PGSQL.5432=off", True),
        ("/srv/pg/.s.PGSQL.5432", 0, "localhost:*", False),
        ("@queue", 0, "@queue", True),
    ],
)
def test_what_a_source_names(host, port, text, is_named):
    assert bool(named_by(host, port, text)) is is_named


@pytest.mark.parametrize("port", [8123, 8443, 9000, 9440, 9004, 9005, 9009, 3128])
def test_a_wildcard_covers_neither_clickhouse_nor_a_proxy(monkeypatch, port):
    monkeypatch.setenv("HTTPS_PROXY", f"http://me:hunter22@{REMOTE}:3128")
    assert named_by(REMOTE, port, f"{REMOTE}:*", f"{REMOTE}:*=off") is None


def test_an_exact_name_wins_over_a_wildcard():
    assert named_by("127.0.0.1", 4318, "4318", "4318=refuse", "localhost:*") == "4318=refuse"


def test_a_host_may_change_its_address(monkeypatch):
    answers = iter([{"198.51.100.8"}, {REMOTE}])
    monkeypatch.setattr(choice, "_look_up", lambda host: next(answers))
    assert named_by(REMOTE, 443, "rotating.test:443")


@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ("redis://me:hunter22@localhost/0", "localhost:6379"),
        ("postgresql+psycopg://me:a@b@[::1]:5433/shop?sslmode=require", "[::1]:5433"),
        ("jdbc:postgresql://[::1]/shop", "[::1]:5432"),
        ("nats://localhost:1, nats://me:hunter22@localhost", "localhost:1,localhost:4222"),
        ("mongodb://me:hunter22@localhost:1,localhost:2/shop", "localhost:1,localhost:2"),
        ("unix://me:hunter22@/srv/redis.sock?db=1", "/srv/redis.sock"),
        ("localhost:9092,localhost:9093", "localhost:9092,localhost:9093"),
    ],
)
def test_a_url_or_a_variable_stands_for_its_addresses(monkeypatch, value, shown):
    monkeypatch.setenv("SOURCE_URL", value)
    assert without_url(f"{value}=off") == f"{shown}=off"
    assert [each[1:] for each in parse_source("$SOURCE_URL=off")] == [
        each[1:] for each in parse_source(f"{shown}=off")
    ]


@pytest.mark.parametrize(
    "text", ["", "db", "db:0", "db:99999", "*", "6379=on", "$", "me:hunter22@db:1", "redis://me:22/hunter22@db:6379"]
)
def test_a_source_that_is_no_address_is_refused_without_repeating_it(text):
    with pytest.raises(BadOptions, match="--source takes HOST:PORT") as refused:
        parse_source(text)
    assert "hunter22" not in str(refused.value)


@pytest.mark.parametrize(("text", "problem"), [("$NO_SUCH_URL", "is not set"), ("*:443", "any machine")])
def test_other_mistakes(text, problem):
    with pytest.raises(BadOptions, match=problem):
        parse_source(text)


@pytest.mark.parametrize("text", ["18123", "localhost:19000=off", "127.0.0.1:*"])
def test_a_server_of_against_is_no_source(text):
    servers = ["http://me:hunter22@localhost:18123/?native_port=19000"]
    check_apart(["5432", f"{REMOTE}:*", "18123=refuse"], servers)
    with pytest.raises(BadOptions, match="covers a server of --against"):
        check_apart([text], servers)
