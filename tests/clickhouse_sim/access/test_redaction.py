"""No log, report or error contains a credential."""

import json
import logging
import shlex
import sys
from urllib.parse import quote, quote_plus

import pytest
from click.testing import CliRunner

from clickhouse_sim.access import redaction
from clickhouse_sim.access.redaction import redacted, redacted_command, without_passwords
from clickhouse_sim.cli.main import main
from clickhouse_sim.daemons.process_log import _SafeFormatter
from clickhouse_sim.ingest.partition_log.client import BrokerClient
from clickhouse_sim.ingest.partition_log.errors import PartitionLogError
from clickhouse_sim.ingest.partition_log.opening import open_storage
from clickhouse_sim.inspector.errors import InvalidSource
from clickhouse_sim.inspector.sources.http_server import HttpServer
from clickhouse_sim.sql.text.script import split_script
from clickhouse_sim.testing import ThrowawayCluster
from clickhouse_sim.verify.options import Options
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.engine import connect


@pytest.fixture(autouse=True)
def own_passwords(monkeypatch):
    for name in ("_KNOWN", "_KEYS", "_TABLES", "_NAMES"):
        monkeypatch.setattr(redaction, name, set())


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
        "Command '['client', '--password', '{}']' returned non-zero exit status 1.",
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


def test_a_password_in_the_environment_that_is_a_word_stays_within_paths(monkeypatch):
    monkeypatch.setenv("CLICKHOUSE_PASSWORD", "clickhouse")
    words = ["python", "clickhouse/load.py", "jdbc:clickhouse://h", "-p", "clickhouse"]
    assert redacted_command(words) == "python clickhouse/load.py jdbc:clickhouse://h -p '[HIDDEN]'"


@pytest.mark.parametrize(
    "option", ["--password {}", "--secret-key={}", "--user ann:{}", "--url http://ann:{}@h/db", "DB_PASSWORD={}"]
)
def test_a_password_of_the_command_is_hidden_in_its_output(option):
    redaction.learn_command(["load", "--table", "events", *option.format("Zebra51").split()])
    assert redacted("connecting to events as ann/Zebra51") == "connecting to events as ann/[HIDDEN]"


URLS = [
    "redis://default:{}@127.0.0.1:21379/0",
    "redis://:{}@localhost",
    "rediss://ann:{}@[::1]:6380",
    "amqp+ssl://ann:{}@broker/%2f",
    "jdbc:postgresql://ann:{}@db:5432/shop",
    "postgresql://ann:{}@db/shop?application_name=ann@laptop",
    "mqtt://ann:{}@broker:1883/ann@home",
    "nats://ann:{0}@a:4222,nats://ann:{0}@b:4222",
]


def repeated(**options):
    return shlex.split(Options(**{"command": ("load",), **options}).repeat_command("", 0))


@pytest.mark.parametrize("password", ["redis-Sekr3t", "p@ss@word", "p%40ss%2Fword", "a:b/c#d?e", "x" * 2000], ids=len)
@pytest.mark.parametrize("url", URLS)
def test_a_url_loses_its_password_and_keeps_its_address(url, password):
    given, shown = url.format(password), url.format("[HIDDEN]")
    for script in ("redis-cli -u {} PING", "redis-cli -u '{}' PING", 'curl x && tool -u "{}"', "URL={} fill"):
        for option in ("setup", "teardown", "driver", "more_input"):
            assert script.format(shown) in repeated(**{option: script.format(given)})
        assert repeated(command=("sh", "-c", script.format(given)))[-1] == script.format(shown)
    for flag in ("-u", "--url"):
        assert repeated(command=("load", flag, given))[-1] == shown
    for output in ("connecting to {} now", "Command '['redis-cli', '-u', '{}']' failed", '{{"a":"{0}","b":"{0}"}}'):
        assert redacted(output.format(given)) == output.format(shown)


@pytest.mark.parametrize(
    ("text", "secret"),
    [
        ("redis-cli -u redis://{}@host:6379/0", "Sekr3t"),
        ("tool -u any://{}@host:6379/0", "Sek/r3t"),
        ("connecting to nats://{}@host:4222", "Sekr3t"),
        ("redis-cli -u redis://default:{}@host", "2024/Sekr3t"),
        ("redis-cli -u 'redis://default:{}@host' SET a b@c", "Sek r3t"),
        ("redis-cli -u redis://default:'{}'@host", "Sek r3t"),
        ("tool -u https://host/events?page=2&token={}", "Sekr3t"),
        ("tool -u redis://host:6379?auth={}", "Sekr3t"),
        ("curl -s -u ann:{} http://host", "//Sekr3t"),
        ("tool --user ann:{}", "//Sekr3t"),
    ],
)
def test_a_secret_is_hidden_although_it_is_not_a_usual_password_of_a_url(text, secret):
    assert redacted(text.format(secret)) == text.format("[HIDDEN]")
    assert "r3t" not in redacted_command(shlex.split(text.format(secret)))


@pytest.mark.parametrize(
    "url", ["redis://127.0.0.1:6379/0", "redis://ann:$REDIS_PASSWORD@host", "http://host:80/?to=ann@example.com"]
)
def test_a_url_without_a_password_is_unchanged(url):
    assert redacted(f"tool -u {url} PING") == f"tool -u {url} PING"
    assert shlex.split(redacted_command(["tool", "-u", url])) == ["tool", "-u", url]


@pytest.mark.parametrize("learn", [redaction.learn, lambda script: redaction.learn_command(["sh", "-c", script])])
def test_the_password_of_a_url_is_hidden_where_the_program_prints_it_alone(learn):
    learn("redis-cli -u redis://default:Sek%40r3t@127.0.0.1:6379/0 PING; fill amqp://guest:Zebra51@broker")
    assert (
        redacted("AUTH Sek@r3t at 127.0.0.1:6379, guest/Zebra51") == "AUTH [HIDDEN] at 127.0.0.1:6379, guest/[HIDDEN]"
    )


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
        ["FROM s3('http://h:9000/k', 'CSV', 'k UInt8') JOIN s3Cluster('c', 'http://h/k', NOSIGN, 'Parquet')"],
        ["FROM url('http://h:8123','CSV','a@b UInt8') JOIN remote('h', 'db', 't', 'ann')"],
        ["FROM remote('h', currentDatabase(), 't', 'ann') WHERE batch_token = 'a' AND is_secret = 1"],
        ["FROM remote('h', db.t, 'ann', '') JOIN mysql('h', 'db', 't', 'ann', '$MYSQL_PASSWORD')"],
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
def test_a_known_password_is_hidden_in_other_spellings(password, text, expected):
    redaction.hide(password)
    assert redacted(text) == expected


MARKED = [
    "load --api-key {} --table events",
    "load --api-key={}",
    "load --key {}",
    "load -token {}",
    "load --db-credentials '{}'",
    "env SERVICE_TOKEN={} load",
    "env APIKEY='{}' load",
    "load 'http://127.0.0.1:8/items?page=2&key={}&size=5'",
    "load --url=https://api.test/items?client_token={}",
    "load http://127.0.0.1:8/hooks/{}/items",
    "load https://chat.test/api/webhooks/1234/{}",
    "load https://chat.test/services/T0001/B0001/{}",
    "load https://api.test/v1/token/{}/items",
    "curl 127.0.0.1:80/hooks/{}/items",
    "curl -u {}: https://api.test",
    "load https://{}@git.test/repository",
    "curl -H 'Authorization: Token {}' http://api.test",
    "curl -H 'Authorization: {}' http://api.test",
    "curl -H 'X-Api-Key: {}' http://api.test",
]


@pytest.mark.parametrize("secret", ["purple-horse-staple", "purplehorsestaple"])
@pytest.mark.parametrize("place", ["words", "shell", "setup"])
@pytest.mark.parametrize("command", MARKED)
def test_a_key_or_token_is_hidden_in_the_command_and_wherever_it_is_printed(command, place, secret):
    given, shown = command.format(secret), command.format("[HIDDEN]")
    if place == "words":
        redaction.learn_command(shlex.split(given))
        assert shlex.split(redacted_command(shlex.split(given))) == shlex.split(shown)
    elif place == "shell":
        redaction.learn_command(["sh", "-c", given])
        assert repeated(command=("sh", "-c", given))[-1] == shown
    else:
        redaction.learn(given)
        assert shown in repeated(setup=given)
    assert redacted(f"refused /v2/{secret}/x") == "refused /v2/[HIDDEN]/x"


@pytest.mark.parametrize(
    ("text", "secret"),
    [
        ("POST /hooks/{}/items?page=1", "purple-horse-staple"),
        ("Max retries exceeded with url: /bot{}/getUpdates (Caused by", "1234:made-up_Token"),
        ("404 for https://rpc.test/v3/{}.", "0a1b2c3d4e5f6a7b"),
        ("https://ping.test/{}/fail", "00000000-1111-2222-3333-444444444444"),
        ("{{'api_key': '{}', 'page': 2}}", "made-up-value"),
        ("Client(access_token='{}')", "made-up-value"),
        ("Command '['load', '--api-key', '{}']' failed", "made-up-value"),
        ("sent Bearer {}", "made-up-1"),
    ],
)
def test_a_secret_that_only_the_output_has_is_hidden_by_its_place(text, secret):
    assert redacted(text.format(secret)) == text.format("[HIDDEN]")
    assert redacted(text.format("[HIDDEN]")) == text.format("[HIDDEN]")


@pytest.mark.parametrize("variable", ["API_TOKEN", "stripe_key", "APP_CREDENTIALS", "DB_PASS"])
def test_a_token_in_the_environment_is_hidden_with_escapes_and_when_cut(monkeypatch, variable):
    monkeypatch.setenv(variable, token := "made+up=T0ken:0123456789")
    encoded = quote(token, safe="")
    copies = [token, encoded, encoded.lower().replace("t0", "T0"), quote(encoded), token[:14], token[-14:]]
    assert redacted(" ".join(copies)) == " ".join(["[HIDDEN]"] * len(copies))
    assert redacted(f"{token[:7]}… {encoded[:10]}... …{token[-6:]}") == "[HIDDEN]… [HIDDEN]... …[HIDDEN]"


def test_the_secrets_of_a_url_and_the_lines_of_a_key_in_the_environment_are_hidden(monkeypatch):
    monkeypatch.setenv("API_URL", "http://ann:made-up-one@api.test/hooks/made-up-two/items?key=made-up-three")
    monkeypatch.setenv("SIGNING_KEY", "first+line\nsecond+line")
    text = r"made-up-one made-up-two made-up-three api.test 'first+line\nsecond+line'"
    assert redacted(text) == r"[HIDDEN] [HIDDEN] [HIDDEN] api.test '[HIDDEN]\n[HIDDEN]'"


@pytest.mark.parametrize(
    "text",
    [
        "load --key id --unique-key customer_id --order-key customer_id,created_at --sort-key anything",
        "load --insert_deduplication_token batch-0001 'http://h/?insert_deduplication_token=batch-0001'",
        'load --token "$API_TOKEN" --api-key ${KEY} --verbose-token --table events',
        "load http://api.test/v1/order-line-items/measurements2024.csv?page_token=abcdefgh",
        'File "/srv/hooks/load_events.py": sorted(rows, key=itemgetter), token=os.environ["A"]',
        "SELECT created_at FROM customer_events WHERE user_key='customer-42' AND tiny",
    ],
)
def test_names_settings_and_short_values_stay_visible(monkeypatch, text):
    for name, value in {
        "UNIQUE_KEY": "toDate(created_at)",
        "A_KEY": "customer_events",
        "B_KEY": "created_at",
    }.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setenv("API_TOKEN", "tiny")
    redaction.learn("CREATE TABLE customer_events (customer_id Decimal(9, 2), `created_at` Date) ENGINE = Log")
    words = shlex.split(text) if text.startswith("load") else ["python", "-c", text]
    redaction.learn_command(words)
    assert shlex.split(redacted_command(words)) == words
    assert redacted(text) == text


def test_the_option_key_of_verify_stays_visible():
    assert redacted("--key orders=number: no such table") == "--key orders=number: no such table"


STATEMENTS = [
    "CREATE TABLE m (id UInt64) ENGINE = MySQL('h', 'd', 't', 'u', {})",
    "CREATE DATABASE d ENGINE = PostgreSQL('h', 'd', 'u', {}, 'public')",
    "INSERT INTO FUNCTION s3('http://h/k', 'id', {}, 'CSV') SELECT 1",
    "INSERT INTO FUNCTION remote('h', d.t, /* ann's */ 'u',\n{}) SELECT 1",
    "SELECT * FROM s3(lake, format = 'CSV', session_token = {})",
    "CREATE USER amy IDENTIFIED BY {}",
    "CREATE DICTIONARY d (k UInt8) PRIMARY KEY k SOURCE(MYSQL(PASSWORD {} USER 'u'))",
    "CREATE TABLE q (k UInt8) ENGINE = Kafka SETTINGS kafka_sasl_password = {}",
]


@pytest.mark.parametrize("sql", STATEMENTS)
def test_a_credential_in_sql_is_hidden_however_the_statement_is_quoted(sql):
    for literal in ("'hunter2'", "'it''s, hunter2)'", r"'it\'s, hunter2)'", "$$it's, hunter2)$$"):
        text = sql.format(literal)
        assert without_passwords(text) == sql.format("'[HIDDEN]'")
        cut = text[: text.index("hunter2") + 6]
        quotations = [f"can't run {text}: it's wrong", repr(f'"{text}'), json.dumps(text)]
        for quoted in quotations if "$" in literal else [*quotations, cut, f"{cut}\n{text}"]:
            assert "hunter" not in redacted(quoted), quoted


@pytest.mark.parametrize("sql", STATEMENTS)
def test_a_credential_of_a_known_statement_is_hidden_without_its_context(sql):
    redaction.learn(sql.format("'it''s-hunter2'"))
    for text in (
        "near 'it''s-hunter2', 'CSV')",
        r"b'it\\\'s-hunter2'",
        quote_plus("'it''s-hunter2'"),
        "it's-hunter2",
    ):
        assert "hunter" not in redacted(text), text


def test_a_known_credential_is_hidden_where_an_error_cuts_it():
    redaction.learn("SELECT * FROM s3('http://h/k', 'id', 'hunter2hunter3')")
    assert redacted("at 'id', 'hunter2hu. Expected") == "at 'id', '[HIDDEN]. Expected"


def test_only_credentials_are_learned():
    redaction.learn("CREATE NAMED COLLECTION c AS host = 'localhost'; FROM mysql('h', 'd', 't', 'root', 'root')")
    assert redacted("root on localhost") == "root on localhost"


def test_the_beginning_of_a_statement_has_no_part_of_a_password():
    assert [each.beginning for each in split_script("SELECT s3('u', 'id', ' hunter2 and many more words')")] == [
        "SELECT s3('u', 'id', '[HIDDEN]')"
    ]


@pytest.mark.parametrize("password", ["test", "analytics_1"])
def test_a_password_does_not_hide_a_table_of_its_name(monkeypatch, password):
    monkeypatch.setenv("CLICKHOUSE_PASSWORD", password)
    redaction.hide(password)
    redaction.learn(f"CREATE TABLE IF NOT EXISTS db.`{password}` (k UInt8)")
    command = "load --table {0} --password {1} -p {1} -p{1} http://ann:{1}@h"
    options = Options(
        tuple(command.format(password, password).split()),
        assertions=(f"SELECT count() FROM {password}",),
        against=(f"http://ann:{password}@h",),
    )
    assert shlex.split(options.repeat_command("", 0))[2:] == [
        *("--against", "http://ann@h", "--assert", f"SELECT count() FROM {password}", "--"),
        *command.format(password, "[HIDDEN]").split(),
    ]


@pytest.mark.chdb
def test_the_secret_arguments_are_those_that_the_engine_hides():
    """EXPLAIN AST only parses. The first hidden argument of each call is compared, as the others may be surplus."""
    catalogs = {
        "table_functions": "SELECT * FROM {}",
        "table_engines": "CREATE TABLE t (k UInt8) ENGINE = {}",
        "database_engines WHERE name != 'Backup'": "CREATE DATABASE d ENGINE = {}",  # it takes a call such as S3(…)
        "functions WHERE match(name, '(?i)crypt|hmac')": "SELECT {}",
    }
    compared, shown = set(), []
    with connect() as connection:
        for catalog, statement in catalogs.items():
            for name in connection.query(f"SELECT name FROM system.{catalog}").text.split():
                for count in range(1, 7):
                    arguments = [f"argument{number}" for number in range(count)]
                    sql = statement.format(f"{name}({', '.join(map(repr, arguments))})")
                    try:
                        tree = connection.query(f"EXPLAIN AST {sql}").text
                    except ClickHouseError:  # view() and the like have a syntax of their own
                        continue
                    hidden = [each for each in arguments if each not in tree]
                    if 0 < len(hidden) < min(count, 3):  # it hides them all if it does not recognize the form
                        compared.add(name)
                        shown += [sql for each in hidden[:1] if each in without_passwords(sql)]
    assert {"s3", "remote", "MySQL", "encrypt"} <= compared
    assert shown == []
