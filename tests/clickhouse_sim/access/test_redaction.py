"""No log, report or error contains a credential."""

import json
import logging
import shlex
import sys

import pytest
from click.testing import CliRunner

from clickhouse_sim.access import redaction
from clickhouse_sim.access.redaction import redacted, redacted_command
from clickhouse_sim.cli.main import main
from clickhouse_sim.daemons.process_log import _SafeFormatter
from clickhouse_sim.ingest.partition_log.client import BrokerClient
from clickhouse_sim.ingest.partition_log.errors import PartitionLogError
from clickhouse_sim.ingest.partition_log.opening import open_storage
from clickhouse_sim.inspector.errors import InvalidSource
from clickhouse_sim.inspector.sources.http_server import HttpServer
from clickhouse_sim.testing import ThrowawayCluster


@pytest.mark.parametrize(
    "text",
    [
        "GET /?password={}&query=SELECT+1 HTTP/1.1",
        "b'/?user=a&password={}'",
        "http://ann:{}@host:8123/db",
        "clickhouse://:{}@host",
        "ann:{}@tcp(host:9000)/db",
        "host=db password={} dbname=log",
        "host=db password='{}' dbname=log",
        "CLICKHOUSE_PASSWORD={} python load.py",
        "client --password {} --query x",
        "client --db-password={} --query x",
        "get_client(host='h', password='{}')",
        '{{"password": "{}", "user": "ann"}}',
        "CREATE USER ann IDENTIFIED WITH sha256_password BY '{}'",
        "SOURCE(CLICKHOUSE(USER 'ann' PASSWORD '{}'))",
        "Authorization: Basic {}",
        "{{'Authorization': 'Bearer {}'}}",
        "X-ClickHouse-Key: {}",
        "db:\n  password: {}\n",
        "+ curl -u default:{} -d x",
    ],
)
def test_a_credential_is_hidden_and_the_rest_is_kept(text):
    assert redacted(text.format("s3c:r%40t")) == text.format("[HIDDEN]")
    assert redacted(text.format("[HIDDEN]")) == text.format("[HIDDEN]")


@pytest.mark.parametrize(
    "text",
    [
        "HTTP on 0.0.0.0 needs a password: set CHSIM_SECRET, or use 127.0.0.1",
        "--digest must have the form USER:PASSWORD.",
        "http://127.0.0.1:8123/?query=SELECT+'a@b'",
        "docker run -u 1000:1000 loader:1.2@sha256:abc",
        "insert_deduplication_token=batch-1 at 12:30:01 from ann@example.com",
    ],
)
def test_other_text_is_unchanged(text):
    assert redacted(text) == text


def test_a_placeholder_in_the_environment_does_not_expose_another_password(monkeypatch):
    monkeypatch.setenv("POSTGRES_PASSWORD", "password")
    assert redacted("GET /?password=hunter2") == "GET /?password=[HIDDEN]"


def test_a_command_keeps_its_other_words():
    assert redacted_command(["curl", "-u", "ann:a b"]) == "curl -u 'ann:[HIDDEN]'"
    words = ["env", "DB_PASSWORD=a b", "load", "--password", "-c'd", "--password", "--url", "tcp://u:e@h", "x y"]
    assert redacted_command(words) == (
        "env 'DB_PASSWORD=[HIDDEN]' load --password '[HIDDEN]' --password --url 'tcp://u:[HIDDEN]@h' 'x y'"
    )


@pytest.mark.parametrize("variable", ["CHSIM_SECRET", "CLICKHOUSE_PASSWORD", "PGPASSWORD", "AWS_SECRET_ACCESS_KEY"])
def test_a_credential_in_the_environment_is_hidden_anywhere_in_a_log(monkeypatch, variable):
    monkeypatch.setenv(variable, "made/up/secret")
    problem = ValueError("made%2Fup%2Fsecret")
    record = logging.makeLogRecord({"msg": "table xmade/up/secretx", "exc_info": (ValueError, problem, None)})
    assert _SafeFormatter().format(record) == "table x[HIDDEN]x\nValueError: [HIDDEN]"


@pytest.mark.parametrize(
    ("connect", "address"),
    [
        (open_storage, "postgresql://ann:hunter%zz2@localhost/log"),
        (open_storage, "postgresql://ann:x@hunter2@localhost/log"),
        (open_storage, "postgresql://ann:hunter2/x@localhost/log"),
        (open_storage, "postgresql://ann:hunter2@[::1/log"),
        (open_storage, "postgresql+psycopg://ann:hunter2@localhost/log"),
        (open_storage, "user=ann password=hunter2"),
        (BrokerClient, "https://ann:hunter2@localhost"),
        (BrokerClient, "http://ann:hunter2/x@localhost"),
        (HttpServer, "http://ann:2024/hunter2@localhost"),
    ],
)
def test_an_invalid_address_is_refused_without_its_password(connect, address):
    with pytest.raises((PartitionLogError, InvalidSource)) as refusal:
        connect(address)
    assert "hunter" not in str(refusal.value)


@pytest.mark.slow
def test_the_inspector_takes_a_password_with_a_space():
    with ThrowawayCluster(1) as cluster:
        assert HttpServer(f"{cluster.url}/?password=hunter 2é").report().error == ""


@pytest.mark.parametrize(
    "arguments",
    [["check", "--zookeeper", "ann:hunter2@localhost"], ["sql", "SELECT 1; CREATE USER a IDENTIFIED BY 'hunter2' x"]],
)
def test_a_command_does_not_print_a_password(arguments, tmp_path):
    result = CliRunner().invoke(main, arguments, env={"CHSIM_DIR": str(tmp_path)})
    assert "Error: " in result.stderr
    assert "hunter" not in result.output


@pytest.mark.slow
def test_the_reports_of_verify_hide_the_password_of_the_program(tmp_path):
    program = [sys.executable, "-c", "import sys; sys.exit('cannot reach ' + sys.argv[1])"]
    files = [tmp_path / "junit.xml", tmp_path / "report.html"]
    options = ["--format", "json", "--junit", str(files[0]), "--html", str(files[1])]
    arguments = ["http://ann:hunter2@localhost", "--password", "hunter2"]
    result = CliRunner().invoke(main, ["verify", *options, "--", *program, *arguments])
    assert json.loads(result.stdout)["runs"][0]["output"] == "cannot reach http://ann:[HIDDEN]@localhost"
    assert "hunter" not in result.output + "".join(each.read_text() for each in files)


@pytest.mark.parametrize(
    "words",
    [
        ["http://a:8123,http://ann@b:8123"],
        ["clickhouse://default:@a:9000,default:@b:9000"],
        ["clickhouse://$CLICKHOUSE_HOST:$CLICKHOUSE_PORT/db?user=ann@example"],
        ["clickhouse://ann:${CLICKHOUSE_PASSWORD}@a"],
        ["--password", ""],
        ["--password="],
        ["-u", "ann:"],
        ["load --password ''"],
    ],
)
def test_a_command_without_a_password_is_unchanged(words):
    assert shlex.split(redacted_command(words)) == words


@pytest.mark.parametrize(
    ("password", "text", "expected"),
    [
        ("s3/cr@t", r"-ps3/cr@t s3\/cr@t s3%2fcr%2540t", "-p[HIDDEN] [HIDDEN] [HIDDEN]"),
        ("test", "test/a.csv latest test. \x1b[31mtest", "test/a.csv latest [HIDDEN]. \x1b[31m[HIDDEN]"),
    ],
)
def test_a_known_password_is_hidden_in_other_spellings(monkeypatch, password, text, expected):
    monkeypatch.setattr(redaction, "_KNOWN", set())
    redaction.hide(password)
    assert redacted(text) == expected
