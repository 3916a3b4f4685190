"""chdb's Distributed engine and ours send the same blocks, tokens and ids to the same shards.

chdb sends to our servers' native ports on loopback. It runs in a process of its own, with its queue on disk.
"""

import json
import subprocess
import sys
from collections import defaultdict
from urllib.request import urlopen

import pytest

from replica.api.rows import InsertBlock
from replica.server.service.server import Server
from tests.support.cli_cluster import CliCluster

COLUMNS = "k Int64, v String DEFAULT 'initiator'"
SMALL = "max_block_size = 2, min_insert_block_size_rows = 2, min_insert_block_size_bytes = 0"
SETTINGS = "async_insert=0&prefer_localhost_replica=0"
ANY_SELECT = "deduplicate_insert_select = 'enable_even_for_bad_queries'"
NOW = "distributed_foreground_insert = 1"
NUMBERS = "SELECT number * 7 - 30 FROM numbers(11)"
KEYS = (
    "k",
    "toInt8(k)",
    "toInt16(k)",
    "toInt32(k)",
    "toUInt8(k)",
    "k > 0",
    "cityHash64(k, v)",
    "toLowCardinality(k)",
)
CASES = {
    **{f"key {key}": (f"{key})", [f"INSERT INTO {{d}} (k) {NUMBERS} ORDER BY ALL"]) for key in KEYS},
    "retry": ("k)", ["INSERT INTO {d} (k) VALUES (1), (2), (3)"] * 2),
    "column order": ("k)", ["INSERT INTO {d} (v, k) VALUES ('a', 1), ('b', 2)"]),
    "unstable select": ("k)", [f"INSERT INTO {{d}} (k) {NUMBERS}"]),
    "token": ("k)", ["INSERT INTO {d} (k) SETTINGS insert_deduplication_token = 'a' VALUES (1), (2), (3)"]),
    "queued blocks": ("k)", [f"INSERT INTO {{d}} (k) {NUMBERS} SETTINGS insert_deduplication_token = 'a', {SMALL}"]),
    "foreground blocks": (
        "k)",
        [f"INSERT INTO {{d}} (k) {NUMBERS} SETTINGS insert_deduplication_token = 'a', {SMALL}, {NOW}"],
    ),
    "foreground data": (
        "k)",
        [f"INSERT INTO {{d}} (k) {NUMBERS} SETTINGS {ANY_SELECT}, {SMALL}, {NOW}"],
    ),
    "foreground chunks": (
        "k)",
        [f"INSERT INTO {{d}} (k) {NUMBERS} SETTINGS {ANY_SELECT}, max_block_size = 2, {NOW}"],
    ),
    "shard id": ("k)", ["INSERT INTO {d} (k) SETTINGS insert_shard_id = 2 VALUES (1), (2), (3)"]),
    "asynchronous": ("k)", [f"INSERT INTO {{d}} (k) SETTINGS async_insert = 1, {NOW} VALUES (1), (2), (3)"]),
    "batch": (
        "k) SETTINGS background_insert_batch = 1",
        [f"INSERT INTO {{d}} (k) VALUES ({k}), (2)" for k in (1, 4, 7)],
    ),
    "view": (
        "k)",
        [
            "CREATE TABLE {d}_source (k Int64) ENGINE = Null",
            "CREATE MATERIALIZED VIEW {d}_view TO {d} AS SELECT k + 1 AS k FROM {d}_source",
            "INSERT INTO {d}_source VALUES (1), (2), (3)",
            "INSERT INTO {d}_source SETTINGS insert_deduplication_token = 'a' VALUES (4), (5), (6)",
        ],
    ),
    "parallel select": (
        "k + 1)",
        [
            f"INSERT INTO {{d}} (k) SETTINGS {NOW} VALUES (1), (2), (3)",
            "INSERT INTO {d} (k) SELECT k + 10 FROM {d} WHERE k < 3",
            "INSERT INTO {d} (k) SELECT sum(k) FROM {d}",
        ],
    ),
}
RUN_IN_CHDB = """
import json, sys, chdb.session
session = chdb.session.Session(sys.argv[1])
for statement in json.load(sys.stdin):
    session.query(statement)
session.close()
"""


def script(prefix):
    for number, (tail, statements) in enumerate(CASES.values()):
        name = f"{prefix}{number}"
        yield f"CREATE TABLE {name}_d ({COLUMNS}) ENGINE = Distributed(default, default, {name}, {tail}"
        yield f"SYSTEM STOP DISTRIBUTED SENDS {name}_d"
        yield from (each.format(d=f"{name}_d") for each in statements)
        yield f"SYSTEM FLUSH DISTRIBUTED {name}_d"


@pytest.fixture(scope="module")
def received(tmp_path_factory):
    """What each table on each of three shards received, in order."""
    found, folder = defaultdict(lambda: defaultdict(list)), tmp_path_factory.mktemp("chdb")

    class Recording(Server):
        async def insert(self, request: InsertBlock):
            outcome = await super().insert(request)
            parts = [(each.block_id, each.status) for each in outcome.parts]
            token = request.options.insert_deduplication_token
            found[request.table][self._config.name].append((request.block.to_pydict(), token, parts))
            return outcome

    with CliCluster(1, shards=3) as cluster:
        cluster.reset(Recording)
        for name in (f"{prefix}{number}" for prefix in ("ours", "theirs") for number in range(len(CASES))):
            cluster.sql(f"CREATE TABLE {name} (v String, k Int64) ENGINE = ReplicatedMergeTree ORDER BY k")
        shards = "".join(
            "<shard><internal_replication>true</internal_replication>"
            f"<replica><host>{cluster.host}</host><port>{port}</port></replica></shard>"
            for port in cluster.native_ports.values()
        )
        config = folder / "config.xml"
        config.write_text(f"<clickhouse><remote_servers><default>{shards}</default></remote_servers></clickhouse>")
        command = [sys.executable, "-c", RUN_IN_CHDB, f"{folder}/data?config-file={config}"]
        subprocess.run(
            command,
            input=json.dumps([f"SET {SETTINGS.replace('&', ', ')}", *script("theirs")]),
            text=True,
            check=True,
            timeout=120,
        )
        for statement in script("ours"):
            urlopen(f"{cluster.urls['r1']}/?{SETTINGS}", statement.encode(), timeout=60).close()
    return found


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES)
def test_the_shards_receive_the_same(received, case):
    number = list(CASES).index(case)
    assert received[f"theirs{number}"]
    assert dict(received[f"ours{number}"]) == dict(received[f"theirs{number}"])
