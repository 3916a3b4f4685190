"""The dispatcher on real replicas. Queries are compared with the engine's own MergeTree tables."""

import io
from functools import partial

import pytest
from clickhouse_driver import Client
from prompt_toolkit.application import create_app_session
from prompt_toolkit.input import create_pipe_input
from prompt_toolkit.output import DummyOutput

from clickhouse_sim.cli.actions.shell import ShellSession, run_shell
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.client.flight import EndpointClient
from clickhouse_sim.cluster.cluster import Cluster
from clickhouse_sim.cluster.folder import ClusterFolder
from clickhouse_sim.endpoints.peers import asked_native, native_in_folder, peers_in_folder
from clickhouse_sim.endpoints.servers import EndpointServers
from clickhouse_sim.sql.execute.request import Request, run_request
from clickhouse_sim.sql.servers import Member
from clickhouse_sim.sql.session.session import Session
from replica.api.errors import ClickHouseError
from replica.definition.sql_engine.engine import SqlEngine
from tests.support.chsim import Chsim
from tests.support.paths import DATA

pytestmark = pytest.mark.slow

SETUP = """
CREATE DATABASE shop; CREATE DATABASE archive; USE shop;
CREATE TABLE orders (
    id UInt32, state Enum8('new' = 2, 'paid' = 1), at DateTime('Asia/Tokyo'), tags Array(String), file String,
    item Nested(sku String, n UInt8), point Tuple(x Int8, y Int8), price Nullable(Decimal(9, 2)),
    `$a` Map(String, Int8), twice UInt64 MATERIALIZED id * 2, thrice ALIAS twice + id
) ENGINE = MergeTree PARTITION BY toYear(at) ORDER BY intHash32(id) SAMPLE BY intHash32(id);
INSERT INTO orders VALUES
    (1, 'new', '2026-01-01 03:00:00', [], 'a\\xff', ['s'], [2], (1, 2), 1.50, {'k': 1}),
    (2, 'paid', '2026-02-01 03:00:00', ['x', 'y'], 'b', [], [], (3, 4), NULL, {}),
    (1 + 2, 'new', '2026-03-01 03:00:00', ['x'], upper('c'), ['s', 't'], [1, 1], (5, 6), 3, {});
CREATE TABLE archive.orders (id UInt32, note String) ENGINE = MergeTree ORDER BY id;
INSERT INTO archive.orders (* EXCEPT note) SELECT number FROM numbers(2);
CREATE TABLE ids ENGINE = Memory AS SELECT toUInt32(2) AS id;
CREATE TABLE archive.docs (j JSON(max_dynamic_paths=4, a.b UInt8, SKIP REGEXP 'x.*')) ENGINE = MergeTree ORDER BY ();
INSERT INTO archive.docs VALUES ('{"a": {"b": 1}, "xy": 2, "c": "d"}');
CREATE VIEW fresh AS SELECT id, thrice FROM orders WHERE state = 'new' AND id NOT IN ids;
"""
QUERIES = """
SELECT * FROM orders ORDER BY id
SELECT state, tags[1], toHour(at), toUnixTimestamp(at) FROM orders ORDER BY state, id
SELECT sum(id), max(at), avg(price), count(*) FROM orders WHERE 0
SELECT twice, thrice, _part, _partition_id, _part_offset FROM orders ORDER BY twice
SELECT max(twice) FROM orders
SELECT point.x, item.sku, tags.size0, price.null, `$a`.keys, length(file) FROM orders ORDER BY ALL
SELECT id, item.n FROM orders ARRAY JOIN item ORDER BY ALL LIMIT 1 BY id
SELECT COLUMNS('^p') APPLY toString FROM orders ORDER BY id
SELECT shop.orders.id, orders.state FROM shop.orders AS o ORDER BY o.id
SELECT archive.orders.* FROM archive.orders ORDER BY id
SELECT a.id, b.id, note FROM orders a LEFT JOIN archive.orders b ON a.id = b.id ORDER BY ALL
SELECT count() FROM orders NATURAL JOIN ids
SELECT id FROM orders WHERE id IN ids OR id + 1 IN shop.ids ORDER BY id
SELECT id FROM orders WHERE 'y' IN tags
WITH [1, 3] AS ids SELECT id FROM orders WHERE id IN ids ORDER BY id
WITH orders AS (SELECT id + 1 AS id FROM shop.orders) SELECT sum(id) FROM orders
WITH orders AS (SELECT id + 1 AS id FROM orders) SELECT sum(id) FROM orders
SELECT sum(id) FROM (WITH ids AS (SELECT 7 AS id) SELECT id FROM ids UNION ALL SELECT id FROM ids)
SELECT (WITH ids AS (SELECT 7) SELECT * FROM ids) AS a, (SELECT * FROM ids) AS b
WITH RECURSIVE c AS (SELECT id + 0 AS n FROM ids UNION ALL SELECT n + 1 FROM c WHERE n < 4) SELECT * FROM c
SELECT id FROM orders INTERSECT SELECT id FROM archive.orders
SELECT fresh.id, thrice, row_number() OVER (ORDER BY id DESC) FROM fresh ORDER BY id
SELECT id FROM orders SAMPLE 1 / 2 PREWHERE id > 0 ORDER BY id
SELECT state, count() FROM orders GROUP BY state WITH TOTALS ORDER BY state FORMAT TSV
SELECT id FROM orders ORDER BY id SETTINGS limit = 1, offset = 1, extremes = 1 FORMAT CSV
SELECT b.id FROM orders a LEFT JOIN ids b ON a.id = b.id ORDER BY a.id SETTINGS join_use_nulls = 1
SELECT currentDatabase(), toDateTime(0) FORMAT Pretty SETTINGS session_timezone = 'Asia/Tokyo'
SELECT * FROM numbers(70000) FORMAT JSONEachRow
SELECT number AS `a\\n"b` FROM system.numbers LIMIT 70000 FORMAT CSVWithNames
SELECT * FROM numbers(5) SETTINGS max_block_size = 2
SELECT * FROM view(SELECT id FROM ids)
SELECT j, j.a.b, j.c FROM archive.docs
SELECT nothing FROM orders
SELECT * FROM nothing
SELECT * FROM nowhere.orders
SELECT * FROM orders FINAL
SELECT 1 SETTINGS no_such_setting = 1
SELECT 1 FORMAT NoSuchFormat
SELECT table_name, table_type FROM information_schema.tables WHERE table_schema = 'shop' ORDER BY ALL
SELECT column_name, numeric_precision, numeric_scale FROM information_schema.columns WHERE table_name = 'orders'
DESCRIBE archive.orders
DESCRIBE (SELECT id + 1 FROM orders) FORMAT JSONEachRow
SHOW TABLES
SHOW FULL TABLES FROM shop NOT LIKE 'i%' LIMIT 1
SHOW DATABASES ILIKE 'SH%'
SHOW COLUMNS FROM archive.orders
SHOW SETTINGS LIKE 'async_insert'
EXISTS orders
EXISTS DATABASE nowhere
USE nowhere
TRUNCATE TABLE IF EXISTS nothing
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("sql") / "cluster"
    chsim = Chsim(folder)
    try:
        chsim.records("up", "--replicas", "3")
        chsim.records("kill", "r3")
        chsim.sql(SETUP)
        yield folder
    finally:
        chsim.run("down")


@pytest.fixture(scope="module")
def reference():
    engine = SqlEngine()
    with engine.connect() as connection:
        connection.query(SETUP)
        yield connection
    engine.stop()


@pytest.fixture
def send(folder):
    session = Session()

    def send(sql, replica="r1", **fields):
        name, address = Cluster(ClusterFolder(folder)).chosen_replica(replica)
        with EndpointClient(address) as client:
            peers, native = partial(peers_in_folder, folder, name), partial(native_in_folder, folder)
            servers = EndpointServers(Member(name, address), client, peers, native=native)
            response = run_request(Request(io.BytesIO(sql.encode()), **fields), session, servers)
            return b"".join(response.chunks).decode("utf-8", "surrogateescape")

    return send


def outcome(call, *arguments, **fields):
    try:
        return call(*arguments, **fields)
    except ClickHouseError as error:
        return error.name


@pytest.mark.parametrize("sql", QUERIES.strip().splitlines())
def test_a_query_gives_the_engines_own_result(send, reference, sql):
    expected = outcome(lambda: reference.query(sql, "TSVWithNamesAndTypes").text)
    assert outcome(send, sql, database="shop", default_format="TSVWithNamesAndTypes") == expected


@pytest.mark.parametrize("case", sorted((DATA / "sql").glob("*.sql")), ids=lambda path: path.stem)
def test_scripts(folder, case):
    *steps, select = case.read_text().strip().removesuffix(";").splitlines()
    chsim = Chsim(folder)
    chsim.sql("\n".join(steps))
    assert chsim.run("sql", f"{select} FORMAT TSV").stdout == case.with_suffix(".expected").read_text()


def test_ddl_reaches_other_servers_only_on_cluster(send):
    send("CREATE TABLE single (a Int8) ENGINE = Memory")
    assert (send("EXISTS single"), send("EXISTS single", "r2")) == ("1\n", "0\n")
    create = "CREATE TABLE shared ON CLUSTER anything (a Int8) ENGINE = ReplicatedMergeTree ORDER BY a"
    with pytest.raises(ClickHouseError, match=r"is not finished on . of 3 hosts.* r3$"):
        send(create, settings={"distributed_ddl_task_timeout": "1"})
    send("SET distributed_ddl_output_mode = 'throw_only_active'")
    send("SYSTEM FLUSH LOGS ON CLUSTER c")  # tasks run in order, so the table exists afterwards
    for replica in ("r1", "r2"):
        send("INSERT INTO shared VALUES (1)", replica)
    statuses = [row.split("\t") for row in send("SYSTEM SYNC REPLICA ON CLUSTER c shared").splitlines()]
    assert [(row[0], row[2]) for row in statuses] == [("r1", "0"), ("r2", "0"), ("r3", "\\N")]
    everywhere = "SELECT hostName(), getMacro('replica'), * FROM clusterAllReplicas(c, default.shared) ORDER BY 1"
    assert outcome(send, everywhere) == "ALL_CONNECTION_TRIES_FAILED"
    assert send(everywhere, settings={"skip_unavailable_shards": "1"}) == "r1\tr1\t1\nr2\tr2\t1\n"
    send("TRUNCATE shared ON CLUSTER '{cluster}'")
    log = "SELECT zookeeper_path || '/log' FROM system.replicas WHERE table = 'shared'"
    assert send(f"SELECT count() FROM system.zookeeper WHERE path IN ({log}) AND value LIKE '%drop%'") == "1\n"
    send("DROP TABLE single, default.shared")
    assert (send("EXISTS single"), send("EXISTS shared"), send("EXISTS shared", "r2")) == ("0\n", "0\n", "1\n")


def test_every_system_table_can_be_read(send, folder):
    assert (
        send("SELECT host_name, is_local, is_active FROM system.clusters WHERE cluster = 'default'", "r2")
        == "r1\t0\t1\nr2\t1\t1\nr3\t0\t0\n"
    )
    listed = "SELECT host_name, host_address, port FROM system.clusters WHERE cluster = 'default' AND is_active"
    for name, host, port in map(str.split, send(listed).splitlines()):
        with Client(host, int(port)) as client:
            assert client.execute("SELECT hostName()") == [(name,)]
            assert (name, host, int(port)) in client.execute(listed)
        assert asked_native(name, Cluster(ClusterFolder(folder)).member(name).endpoint) == f"{host}:{port}"
    for name in send("SHOW TABLES FROM system").split():
        where = " WHERE path = '/' || ''" if name == "zookeeper" else ""
        everything = "SETTINGS asterisk_include_alias_columns = 1, asterisk_include_materialized_columns = 1"
        header = send(f"SELECT * FROM system.{name}{where} LIMIT 9 {everything} FORMAT TSVWithNames").splitlines()[0]
        assert header.split("\t") == [row.split("\t")[0] for row in send(f"DESC system.{name}").splitlines()]


def test_settings(send):
    changed = "SELECT name, value FROM system.settings WHERE changed ORDER BY name"
    send("SET max_block_size = 5", settings={"insert_quorum": "2"})
    assert send(changed) == "max_block_size\t5\n"
    assert send("SHOW SETTING async_insert", settings={"compatibility": "24.8"}) == "0\n"
    limit = "SELECT * FROM (SELECT getSetting('max_execution_time') SETTINGS max_execution_time = {})"
    assert [send(limit.format(each)) for each in (5, 0, 10**6)] == ["5\n", "600\n", "600\n"]
    with pytest.raises(ClickHouseError, match="implicit_transaction is not supported"):
        send("SET implicit_transaction = 1")
    assert outcome(send, "DROP TABLE shop.ids", readonly=True) == "READONLY"
    send("SET readonly = 1")
    assert (
        outcome(send, "SET readonly = 0") == outcome(send, "DROP TABLE shop.ids SETTINGS readonly = 0") == "READONLY"
    )


@pytest.mark.parametrize("sql", ["", "-- nothing", "SELECT 1; SELECT 2", f"SELECT '{'a' * 2**18}'"], ids=len)
def test_a_request_holds_one_statement_of_bounded_size(send, sql):
    assert outcome(send, sql) == "SYNTAX_ERROR"


def test_input_and_data_beyond_the_query_size(send):
    send("CREATE TABLE doubled (a UInt64) ENGINE = Memory")
    send("INSERT INTO doubled SELECT 2 * x FROM input('x UInt8') FORMAT CSV\n" + "12\n" * 100_000)
    assert send("SELECT count(), sum(a) FROM doubled") == "100000\t2400000\n"


def test_create_as_select_reads_before_it_replaces(send):
    send("CREATE TABLE counter ENGINE = MergeTree ORDER BY n AS SELECT 1 AS n")
    send("CREATE TABLE IF NOT EXISTS counter ENGINE = Memory AS SELECT 5 AS n")
    send("CREATE OR REPLACE TABLE counter ENGINE = Memory AS SELECT n + 1 AS n FROM counter")
    failing = "CREATE OR REPLACE TABLE counter ENGINE = Memory AS SELECT intDiv(1, n - 2) AS n FROM counter"
    assert outcome(send, failing) == "ILLEGAL_DIVISION"
    assert send("SELECT * FROM counter") == "2\n"


def test_the_cli_takes_a_tuple_of_a_function_as_a_partition(folder):
    *_, left = Chsim(folder).sql(
        "CREATE TABLE days (d Date) ENGINE = MergeTree PARTITION BY d ORDER BY d;"
        "INSERT INTO days VALUES ('2026-01-01'), ('2026-01-02');"
        "ALTER TABLE days DROP PARTITION tuple(toDate('2026-01-01')); SELECT groupArray(d) AS d FROM days"
    )
    assert left == {"d": ["2026-01-02"]}


def test_the_shell_keeps_its_session_and_survives_errors(folder, capsys):
    with create_pipe_input() as keys, create_app_session(keys, DummyOutput()):
        keys.send_text("USE shop;\rSELECT nothing;\rSELECT id, 'a;\rb' AS s\rFROM ids;\rexit\r")
        run_shell(folder, None, Renderer("jsonl"))
    printed = capsys.readouterr()
    assert printed.out == '{"id":2,"s":"a;\\nb"}\n'
    assert "UNKNOWN_IDENTIFIER" in printed.err
    assert "FROM ids;" in (folder / "sql_history").read_text()
    words = ShellSession(Cluster(ClusterFolder(folder)), None).completion_words()
    assert {"orders", "`$a`", "SELECT", "toYYYYMM", "insert_quorum"} <= set(words)
