"""Another ClickHouse server, played by chdb, uses the replicas through remote() and Distributed tables."""

import json
import socket
import subprocess
import sys

import pytest

from clickhouse_sim.endpoints.native.client_packets import read_query
from clickhouse_sim.endpoints.native.forwarded import require_complete
from clickhouse_sim.formats.native.binary import Reader, strings, varints
from clickhouse_sim.formats.native.block import Block
from replica.api.errors import NotImplementedInModel
from tests.support.http_cluster import HttpReplica, wait_until
from tests.support.native import RawNativeClient, text_block

_INITIATOR = """
import json, sys
from chdb.session import Session

session = Session("data?config-file=config.xml")
for line in sys.stdin:
    try:
        output = session.query(json.loads(line), "TSV").bytes().decode().removesuffix("\\n")
    except Exception as error:
        output = f"Failed: {error}"
    print(json.dumps(output), flush=True)
session.close()
"""


@pytest.fixture(scope="module")
def initiator(cluster, tmp_path_factory):
    """Its cluster `c` is one shard, which prefers r2."""
    folder, ports = tmp_path_factory.mktemp("initiator"), cluster.native_ports
    replicas = "".join(
        f"<replica><host>127.0.0.1</host><port>{ports[name]}</port><priority>{at}</priority></replica>"
        for at, name in enumerate(("r2", "r1"), start=1)
    )
    shard = f"<shard><internal_replication>true</internal_replication>{replicas}</shard>"
    (folder / "config.xml").write_text(f"<clickhouse><remote_servers><c>{shard}</c></remote_servers></clickhouse>")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", _INITIATOR], cwd=folder, text=True, **pipes) as process:

        def run(sql):
            print(json.dumps(sql), file=process.stdin, flush=True)
            return json.loads(process.stdout.readline())

        # The choice of a replica must not depend on its response time.
        assert run("SET use_hedged_requests = 0") == ""
        yield run
        process.kill()


@pytest.fixture(scope="module")
def r1(cluster):
    return HttpReplica(cluster.urls["r1"])


@pytest.fixture(scope="module")
def r2(cluster):
    return HttpReplica(cluster.urls["r2"])


@pytest.fixture(scope="module")
def remote(cluster):
    return lambda table, replica="r1": f"remote('127.0.0.1:{cluster.native_ports[replica]}', default.{table})"


@pytest.fixture(scope="module")
def filled(r1):
    table = r1.create("k UInt64, s LowCardinality(String), d DateTime('Asia/Tokyo')")
    r1.sql(f"INSERT INTO {table} SELECT number, toString(number % 3), number FROM numbers(9)")
    r1.sql(f"CREATE VIEW by_position AS SELECT s, count() AS n FROM {table} GROUP BY 1 ORDER BY 1 DESC")
    r1.sql("CREATE VIEW of_shard AS SELECT shardNum() AS n")
    return table


@pytest.mark.chdb
@pytest.mark.parametrize(
    ("first", "second", "stored"),
    [
        ("VALUES (1)", "VALUES (1)", "[1]"),
        ("SETTINGS async_insert = 0 VALUES (1)", "SETTINGS async_insert = 0 VALUES (1)", "[1]"),
        ("VALUES (1)", "VALUES (2)", "[1,2]"),
        (*(f"SETTINGS insert_deduplication_token = 't' VALUES ({k})" for k in (1, 2)), "[1]"),
        (*["SETTINGS deduplicate_insert = 'disable' VALUES (1)"] * 2, "[1,1]"),
        (*["SELECT * FROM numbers(2) ORDER BY ALL"] * 2, "[0,1]"),
        (*["SELECT * FROM numbers(2)"] * 2, "[0,0,1,1]"),  # the initiator turns deduplication off
        (*["SETTINGS format_schema = 'read by the initiator' VALUES (1)"] * 2, "[1]"),
    ],
    ids=range(8),
)
def test_an_insert_is_deduplicated_across_replicas(initiator, remote, r1, first, second, stored):
    table = r1.create("k UInt64")
    assert initiator(f"INSERT INTO FUNCTION {remote(table)} {first}") == ""
    assert initiator(f"INSERT INTO FUNCTION {remote(table, 'r2')} {second}") == ""
    r1.sql(f"SYSTEM SYNC REPLICA {table}")
    assert r1.sql(f"SELECT arraySort(groupArray(k)) FROM {table}") == stored


@pytest.mark.chdb
@pytest.mark.parametrize(("foreground", "batch"), [(1, 0), (0, 0), (0, 1)])
def test_a_distributed_table_sends_its_rows(initiator, r2, foreground, batch):
    columns = "k UInt64, s LowCardinality(String), j JSON, m AggregateFunction(sumMap, Array(UInt8), Array(UInt8))"
    table = r2.create(columns)
    engine = f"Distributed(c, default, {table}) SETTINGS background_insert_batch = {batch}"
    assert initiator(f"CREATE TABLE {table} ({columns}) ENGINE = {engine}") == ""
    settings = f"distributed_foreground_insert = {foreground}"
    settings += ", deduplicate_insert_select = 'enable_even_for_bad_queries'"
    for _ in range(2):
        assert initiator(f"SYSTEM STOP DISTRIBUTED SENDS {table}") == ""
        for k in (1, 2):
            rows = f"""SELECT {k}, 'a', '{{"p":1}}', sumMapState([1], [200]) FROM numbers(2)"""
            assert initiator(f"INSERT INTO {table} SETTINGS {settings} {rows}") == ""
        assert initiator(f"SYSTEM FLUSH DISTRIBUTED {table}") == ""
        r2.sql(f"SYSTEM SYNC REPLICA {table}")
        stored = r2.sql(f"SELECT k, s, j.p, finalizeAggregation(m) FROM {table} ORDER BY k")
        assert stored == "1\ta\t1\t([1],[400])\n2\ta\t1\t([1],[400])"


@pytest.mark.chdb
def test_sparse_columns_of_the_initiator_arrive(initiator, remote, r1):
    table = r1.create("k UInt64, initial_query_id String")  # a column, not the function
    assert initiator("CREATE TABLE sparse ORDER BY () AS SELECT 0 AS k, '' AS s FROM numbers(99)") == ""
    assert (
        initiator("SELECT DISTINCT serialization_kind FROM system.parts_columns WHERE table = 'sparse'") == "Sparse"
    )
    assert initiator(f"INSERT INTO FUNCTION {remote(table)} SELECT * FROM sparse") == ""
    assert r1.sql(f"SELECT count(), max(k), max(initial_query_id) FROM {table}") == "99\t0\t"


@pytest.mark.chdb
def test_the_initiator_receives_the_error_of_an_insert(initiator, remote, r1):
    table = r1.create("k UInt64, CONSTRAINT small CHECK k < 5")
    assert "VIOLATED_CONSTRAINT" in initiator(f"INSERT INTO FUNCTION {remote(table)} VALUES (5)")
    assert "There is no table `default`.`missing`" in initiator(f"SELECT * FROM {remote('missing')}")


@pytest.mark.chdb
def test_an_insert_avoids_a_read_only_replica(initiator, r1, r2):
    table = r1.create("k UInt64")
    r2.sql(f"DETACH TABLE {table}")
    r1.sql(f"SYSTEM DROP REPLICA 'r2' FROM TABLE {table}")
    r2.sql(f"ATTACH TABLE {table}")
    insert = (
        f"INSERT INTO FUNCTION cluster(c, default.{table}) SETTINGS insert_keeper_max_retries = 0, "
        "max_replica_delay_for_distributed_queries = 0, distributed_insert_skip_read_only_replicas"
    )
    assert "TABLE_IS_READ_ONLY" in initiator(f"{insert} = 0 VALUES (1)")
    assert initiator(f"{insert} = 1 VALUES (2)") == ""
    assert r1.sql(f"SELECT k FROM {table}") == "2"


@pytest.mark.chdb
def test_a_select_avoids_a_stale_replica(initiator, r1, r2):
    table = r1.create("k UInt64")
    r2.sql(f"SYSTEM STOP FETCHES {table}")
    r1.sql(f"INSERT INTO {table} VALUES (1)")
    r2.sql(f"SYSTEM SYNC REPLICA {table} PULL")
    wait_until(lambda: r2.sql(f"SELECT absolute_delay > 0 FROM system.replicas WHERE table = '{table}'") == "1")
    count = f"SELECT count() FROM cluster(c, default.{table}) SETTINGS max_replica_delay_for_distributed_queries ="
    assert [initiator(f"{count} {seconds}") for seconds in (300, 1)] == ["0", "1"]


@pytest.mark.chdb
@pytest.mark.parametrize(
    "select",
    [
        "SELECT * FROM {} ORDER BY k DESC LIMIT 3 OFFSET 1",
        "SELECT s, uniq(k), hostName() FROM {} GROUP BY 1 WITH TOTALS ORDER BY 1 SETTINGS extremes = 1",
        "SELECT k + (SELECT 2) FROM {} WHERE k IN (SELECT arrayJoin([1, 2])) ORDER BY k SETTINGS offset = 1",
        "SELECT k FROM {} WHERE k > 100",
    ],
    ids=range(4),
)
def test_a_select_gives_the_result_of_a_direct_one(initiator, remote, r1, filled, select):
    assert initiator(select.format(remote(filled))) == r1.sql(select.format(filled))


@pytest.mark.chdb
def test_views_and_system_tables_are_read(initiator, cluster, remote, filled):
    assert initiator(f"SELECT s, n FROM {remote('by_position')}") == "2\t3\n1\t3\n0\t3"
    for table in ("system.one", "system.disks"):
        assert initiator(f"SELECT count() FROM remote('127.0.0.1:{cluster.native_port}', {table})") == "1"
    assert "shardNum is not supported" in initiator(f"SELECT * FROM {remote('of_shard')}")


@pytest.mark.chdb
@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("SELECT count() FROM remote('{address},{address}', default.{table})", "several shards"),
        ("SELECT _shard_num FROM {remote}", "shardNum"),
        ("INSERT INTO FUNCTION {remote} SELECT k + shardCount(), s, d FROM {remote}", "shardCount"),
        ("SELECT (SELECT groupArray(number) FROM numbers(5000))[k] FROM {remote}", "scalar_subquery_optimization"),
        ("SELECT sumMapState([k], [k]) FROM {remote}", "states"),
        ("SELECT k, 1 AS x FROM {remote} ORDER BY x DESC, k", "constant integer"),
        ("SELECT k, 1 AS x FROM {remote} GROUP BY GROUPING SETS ((x), (k))", "constant integer"),
    ],
    ids=range(7),
)
def test_a_query_that_would_differ_is_refused(initiator, cluster, remote, filled, sql, reason):
    output = initiator(sql.format(address=f"127.0.0.1:{cluster.native_port}", table=filled, remote=remote(filled)))
    assert "NOT_IMPLEMENTED" in output
    assert reason in output


@pytest.mark.chdb
def test_global_in_sends_its_set_as_external_data(initiator, http, remote):
    http.sql(f"INSERT INTO {(table := http.create())} VALUES (1, 'a'), (2, 'b')")
    assert initiator(f"SELECT k FROM {remote(table)} WHERE k GLOBAL IN (SELECT 2)") == "2"


def forwarded_bytes(interface, collaborates=0, settings=b"", sql="SELECT 1"):
    info = b"\x02" + strings("user", "id", "127.0.0.1:1") + bytes(8) + interface + b"\x00"
    body = info + varints(collaborates, 0, 0) + settings + strings("", "") + varints(2, 0) + strings(sql, "")
    return strings("") + body


def forwarded_packet(interface, **options):
    return read_query(Reader([forwarded_bytes(interface, **options)]), 54468)


_QUOTA_AND_DEPTH = strings("quota") + varints(1)
_FROM_HTTP = b"\x02\x02" + strings("agent", "forwarded for", "referer") + _QUOTA_AND_DEPTH
_FROM_TCP = b"\x01" + strings("user", "host", "client") + varints(26, 1, 54468) + _QUOTA_AND_DEPTH + varints(3)


@pytest.mark.parametrize("interface", [_FROM_HTTP, _FROM_TCP, b"\x04" + _QUOTA_AND_DEPTH], ids=range(3))
def test_the_initiator_may_have_any_interface(interface):
    query = forwarded_packet(interface)
    assert (query.text, query.is_forwarded) == (b"SELECT 1", True)
    require_complete(query)


def test_a_forwarded_insert_gets_only_its_header_and_the_end(cluster, r1):
    """ClickHouse 25.5 fails on events or progress, which chdb tolerates."""
    hello = varints(0) + strings("test") + varints(25, 5, 54477) + strings("", "", "", "")
    query = varints(1) + forwarded_bytes(_FROM_TCP, sql=f"INSERT INTO {r1.create('s String', 'ORDER BY s')} VALUES")
    data = (varints(2) + strings("") + block.encoded(54468) for block in (Block(), text_block("a"), Block()))
    header = varints(1) + strings("") + text_block().encoded(54468)
    with RawNativeClient(cluster.native_port) as client:
        client.send(hello, query, *data)
        client.socket.shutdown(socket.SHUT_WR)
        received = b"".join(iter(lambda: client.socket.recv(2**16), b""))
    assert received.endswith(bytes(9) + header + varints(5))  # the Hello ends with no password rules and a nonce


@pytest.mark.parametrize(
    "options", [{"collaborates": 1}, {"settings": strings("parallel_replicas_count") + b"\x00" + strings("2")}]
)
def test_a_share_of_the_rows_is_refused(options):
    with pytest.raises(NotImplementedInModel, match="Parallel replicas"):
        require_complete(forwarded_packet(_FROM_TCP, **options))
