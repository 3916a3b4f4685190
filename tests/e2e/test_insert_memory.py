"""An insert that needs too much memory is refused with error 241, and nothing of it is stored."""

import io
import re
import resource
import sys
from pathlib import Path

import clickhouse_driver
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from clickhouse_sim.client.flight import EndpointClient
from replica.api.errors import MemoryLimitExceeded
from tests.support.chsim import Chsim
from tests.support.http_cluster import HttpReplica

MIB = 2**20
LIMIT_MIB, CAP_MIB = 256, 2048
LONG = "a" * MIB
REFUSED = (500, 241)

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux", reason="reads and limits the memory of another process"),
    pytest.mark.slow,
]


def memory_mib(replica, name):
    return int(re.search(rf"{name}:\s+(\d+)", Path(f"/proc/{replica['pid']}/status").read_text())[1]) // 1024


@pytest.fixture(scope="module")
def replica(tmp_path_factory):
    """A replica that cannot allocate `CAP_MIB` more. The inserts here would need several times that."""
    chsim = Chsim(tmp_path_factory.mktemp("cluster"), CHSIM_HTTP_PORT="0", CHSIM_NATIVE_PORT="0")
    try:
        chsim.records(
            "up", "--replicas", "1", "--session-timeout", "60", f"--setting=max_insert_memory_mib={LIMIT_MIB}"
        )
        (row,) = (each for each in chsim.records("status") if each["name"] == "r1")
        client = HttpReplica(row["http"])
        client.sql(f"INSERT INTO {client.create()} VALUES (1, 'starts the engine, which has its own limit')")
        resource.prlimit(row["pid"], resource.RLIMIT_DATA, ((memory_mib(row, "VmData") + CAP_MIB) * MIB,) * 2)
        yield row
    finally:
        chsim.run("down")


@pytest.fixture(autouse=True)
def bounded_peak(replica):
    before = memory_mib(replica, "VmHWM")
    yield
    assert memory_mib(replica, "VmHWM") - before < 1.5 * LIMIT_MIB


@pytest.fixture
def http(replica):
    return HttpReplica(replica["http"])


@pytest.fixture
def table(http):
    """A table that must stay empty, and take an ordinary insert afterwards."""
    name = http.create()
    yield name
    http.sql(f"INSERT INTO {name} VALUES (7, 'a')")
    assert http.sql(f"SELECT * FROM {name}") == "7\ta"


def zstd(row, times):
    return {"body": pa.compress(row.encode(), "zstd", asbytes=True) * times, "headers": {"Content-Encoding": "zstd"}}


def repeated(rows):
    return pa.table({"k": range(rows), "s": pa.DictionaryArray.from_arrays([0] * rows, [LONG])})


@pytest.mark.parametrize("mib", [60, 200, 16_000])
@pytest.mark.parametrize(
    ("format", "row"), [("CSV", f"1,{LONG}\n"), ("Values", f"(1,'{LONG}')")], ids=["CSV", "Values"]
)
def test_a_compressed_body(http, table, format, row, mib):
    response = http.request(**zstd(row, mib), query=f"INSERT INTO {table} FORMAT {format}")
    assert response.data.startswith(b"Code: 241.")
    assert b"max_insert_memory_mib" in response.data


def test_a_body_below_the_limit_is_stored(http):
    name = http.create()
    http.sql(**zstd(f"1,{LONG}\n", 30), query=f"INSERT INTO {name} FORMAT CSV")
    assert http.sql(f"SELECT sum(length(s)) FROM {name}") == str(30 * MIB)


def test_the_error_says_which_rows_are_stored(http):
    name = http.create("k UInt64, s String DEFAULT repeat('x', k)")
    small = {"max_insert_block_size": 60, "min_insert_block_size_rows": 60, "async_insert": 0}
    error = http.request("1\n" * 120 + "1000000\n" * 60, query=f"INSERT INTO {name} (k) FORMAT CSV", **small).data
    assert b"or these will be duplicated. The first 120 rows are stored. (MEMORY_LIMIT_EXCEEDED)" in error
    assert http.sql(f"SELECT count() FROM {name}") == "120"


def test_a_dictionary_that_expands_in_the_engines_output(replica, http):
    name, (host, port) = http.create("k UInt64, s LowCardinality(String)"), replica["native"].rsplit(":", 1)
    with clickhouse_driver.Client(host, int(port)) as client:
        with pytest.raises(clickhouse_driver.errors.ServerException, match="max_insert_memory_mib") as refusal:
            client.execute(f"INSERT INTO {name} VALUES", [(1, "x" * 1000)] * 300_000)
        assert refusal.value.code == 241


def test_data_that_expands_as_it_is_parsed(http, table):
    pq.write_table(repeated(8000), file := io.BytesIO(), compression="zstd")
    assert http.outcome(file.getvalue(), query=f"INSERT INTO {table} FORMAT Parquet") == REFUSED


@pytest.mark.parametrize("rows", [100, 8000])
def test_insert_select(http, table, rows):
    assert (
        http.outcome(f"INSERT INTO {table} SELECT number, repeat(toString(number % 9), 1000000) FROM numbers({rows})")
        == REFUSED
    )


@pytest.mark.parametrize(
    ("column", "rows"), [("FixedString(1000000)", 8000), ("String DEFAULT repeat(toString(k), 1000000)", 70)]
)
def test_defaults_count(http, column, rows):
    name = http.create(f"k UInt64, s {column}", "ORDER BY k SETTINGS allow_suspicious_fixed_string_types = 1")
    assert http.outcome("1\n" * rows, query=f"INSERT INTO {name} (k) FORMAT CSV") == REFUSED
    assert http.sql(f"SELECT count() FROM {name}") == "0"


def test_the_rows_of_a_view_count(http, table):
    source, select = http.create("k UInt64"), "SELECT k, repeat(toString(k), 1000000) AS s"
    http.sql(f"CREATE MATERIALIZED VIEW {source}_view TO {table} AS {select} FROM {source}")
    assert http.outcome("1\n" * 70, query=f"INSERT INTO {source} FORMAT CSV") == REFUSED


@pytest.mark.parametrize(
    ("rows", "block_rows", "compression"), [(60, 60, False), (400, 400, False), (400, 400, "zstd"), (300, 10, "zstd")]
)
def test_the_native_protocol(replica, table, rows, block_rows, compression):
    host, port = replica["native"].rsplit(":", 1)
    options = {"compression": compression, "settings": {"insert_block_size": block_rows}}
    with clickhouse_driver.Client(host, int(port), **options) as client:
        with pytest.raises(clickhouse_driver.errors.ServerException) as refusal:
            client.execute(f"INSERT INTO {table} VALUES", [(1, LONG)] * rows)
        assert refusal.value.code == 241


@pytest.mark.parametrize(
    "block", [repeated(8000), pa.table({"k": [1] * 60, "s": [LONG] * 60})], ids=["shared", "plain"]
)
def test_flight(replica, table, block):
    with (
        EndpointClient(replica["endpoint"]) as client,
        client.insert("default", table, block.schema) as insert,
        pytest.raises(MemoryLimitExceeded, match="max_insert_memory_mib"),
    ):
        insert.send(block)
