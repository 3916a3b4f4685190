"""On ClickHouse 26.11, `check --retry-within` passes only a table that still recognizes its first insert."""

import json

import pytest

from benchmarks.processes import wait_until
from tests.support.chsim import Chsim
from tests.support.clickhouse_26 import inspector_url, inspector_user, replicas, require_reference

pytestmark = pytest.mark.slow

CLEANUP = "cleanup_delay_period = 1, max_cleanup_delay_period = 1, cleanup_delay_period_random_add = 0"
INSERTS = 6


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    require_reference()
    with replicas(tmp_path_factory.mktemp("reference"), users=inspector_user()) as started:
        yield started


@pytest.mark.parametrize(
    ("name", "setting", "is_async", "kept"),
    [
        ("usual", "replicated_deduplication_window = 10000", 0, INSERTS),
        ("few", "replicated_deduplication_window = 3", 0, 3),
        ("few_async", "replicated_deduplication_window = 3", 1, 3),
        ("unused_limit", "replicated_deduplication_window_for_async_inserts = 3", 1, INSERTS),
        ("brief", "replicated_deduplication_window_seconds = 0", 0, 1),
        ("off", "replicated_deduplication_window = 0", 0, 0),
    ],
)
def test_the_verdict_agrees_with_a_retry(servers, tmp_path, name, setting, is_async, kept):
    first, path = servers[0], f"/clickhouse/{name}"
    for server in servers:
        engine = f"ReplicatedMergeTree('{path}', '{{replica}}') ORDER BY k"
        server.query(f"CREATE TABLE {name} (k UInt64) ENGINE = {engine} SETTINGS {setting}, {CLEANUP}")

    def insert(key):
        first.query(f"INSERT INTO {name} SETTINGS async_insert = {is_async} VALUES ({key})")

    for key in range(INSERTS):
        insert(key)
    ids = f"SELECT count() FROM system.zookeeper WHERE path = '{path}/deduplication_hashes'"
    wait_until(lambda: int(first.query(ids)) == kept, "cleanup", 60)

    source = ("--clickhouse", inspector_url(first), "--format", "jsonl")
    result = Chsim(tmp_path).run("check", name, "--retry-within", "5m", *source)
    insert(0)
    if int(first.query(f"SELECT count() FROM {name}")) == INSERTS:
        assert (kept, result.returncode) == (INSERTS, 0)
    else:
        assert [json.loads(line)["kind"] for line in result.stdout.splitlines()] == ["retry-window-short"]
        assert result.returncode == 1
