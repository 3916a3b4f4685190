"""How long a retry is safe. conformance/clickhouse_26/test_retry_window.py compares it with real retries."""

import asyncio
import json

import pytest

from clickhouse_sim.inspector.model.decoding import decode_tables
from clickhouse_sim.inspector.model.retry_window import retry_window
from clickhouse_sim.inspector.sources.capture import Detail, capture, capture_ids
from clickhouse_sim.inspector.sources.readers import SnapshotReader
from clickhouse_sim.inspector.sources.snapshot_file import save
from clickhouse_sim.inspector.sources.system_tables import ASYNC_WINDOW_SETTINGS, WINDOW_SETTINGS
from tests.support.inspected import Tree, chsim

COUNT, SECONDS = WINDOW_SETTINGS
DEFAULTS = {COUNT: 10, SECONDS: 1000, **dict(zip(ASYNC_WINDOW_SETTINGS, (3, 5000), strict=True))}
SHORT, UNKNOWN = "retry-window-short", "retry-window-unknown"


def with_ids(tree, ages, directory="deduplication_hashes"):
    for number, tree.age in enumerate(ages):
        tree.put(f"{directory}/all_{number}", "all_0_0_0")
    return tree


def table(ages=(5,), path="/tables/01/t", **settings):
    """`settings` has the SETTINGS clause of each replica whose server was read."""
    settings = settings or {"r1": "", "r2": ""}
    tree = with_ids(Tree(path, replicas=("r1", "r2") if "r1" in settings else tuple(settings)), ages)
    for replica, clause in settings.items():
        query = f"CREATE TABLE db.t (`k` UInt64) ENGINE = ReplicatedMergeTree ORDER BY k SETTINGS {clause or 'a = 1'}"
        tree.report(replica, "tables", name="t", engine="ReplicatedMergeTree", create_table_query=query)
        for name, value in DEFAULTS.items():
            tree.report(replica, "replicated_merge_tree_settings", name=name, value=value)
    return tree


@pytest.mark.parametrize(
    ("tree", "seconds"),
    [
        pytest.param(table(range(0, 100, 10)), 90, id="full"),
        pytest.param(table(range(500, 600, 10)), 90, id="full and idle"),
        pytest.param(table(range(0, 900, 10)), 90, id="cleanup lags"),
        pytest.param(table(range(0, 2000, 200)), 1000, id="cleanup of old ids lags"),
        pytest.param(table([900, 950, 990]), 1000, id="slow inserts"),
        pytest.param(table([0, 0]), 1000, id="one insert"),
        pytest.param(table([0, 10, 20, 30]), 100, id="filling"),
        pytest.param(table([0, 10, 20, 990]), 100, id="filling after a quiet time"),
        pytest.param(table(r1="", r2=f"{SECONDS} = 60"), 60, id="one replica keeps less"),
        pytest.param(table(r1="", r2=f"{COUNT} = 0"), 0, id="off"),
        pytest.param(with_ids(table(), [6, 7, 8], "async_blocks"), 2, id="async limits"),
        pytest.param(with_ids(table(()), range(10), "blocks"), 9, id="old release"),
        pytest.param(with_ids(table(), range(2000, 2010), "blocks"), 1000, id="upgraded"),
        pytest.param(
            table(()).remove("replicas/r1/parts/all_0_0_0").remove("replicas/r2/parts/all_0_0_0"), 1000, id="new"
        ),
    ],
)
def test_the_seconds_that_are_covered(tree, seconds):
    cover, doubt = retry_window(decode_tables(tree.snapshot())[0])
    assert (cover.seconds, doubt) == (seconds, "")


def checked(tmp_path, snapshot, *options):
    save(snapshot, tmp_path / "file")
    result = chsim("check", *options, "--snapshot", tmp_path / "file", "--format", "jsonl")
    return result, [json.loads(line) for line in result.stdout.splitlines()]


@pytest.mark.parametrize(
    ("tree", "code", "kinds"),
    [
        pytest.param(table(), 0, [], id="enough"),
        pytest.param(table(range(10)), 1, [SHORT], id="short"),
        pytest.param(table((), r1=f"{COUNT} = 0", r2=f"{COUNT} = 0"), 1, [SHORT], id="off"),
        pytest.param(table(r1=""), 3, [UNKNOWN], id="a server is not read"),
        pytest.param(table(range(10), r1=""), 1, [SHORT], id="short on the server that is read"),
        pytest.param(with_ids(Tree(), [5]), 3, [UNKNOWN], id="only znodes"),
        pytest.param(table(r1="", r2=f"{COUNT} = '1'"), 3, [UNKNOWN], id="a hidden setting"),
        pytest.param(table(()), 3, [UNKNOWN], id="parts without ids"),
        pytest.param(table().deny("blocks"), 3, [UNKNOWN], id="a protected directory"),
    ],
)
def test_only_a_window_that_was_computed_passes(tmp_path, tree, code, kinds):
    result, findings = checked(tmp_path, tree.snapshot(), "db.t", "--retry-within", "1m")
    assert (result.exit_code, [each["kind"] for each in findings if "retry" in each["kind"]]) == (code, kinds)


def test_each_shard_has_its_window(tmp_path):
    snapshot = table().snapshot(table(range(10), "/tables/02/t", r3="", r4=""))
    result, findings = checked(tmp_path, snapshot, "db.t")
    assert (result.exit_code, findings) == (0, [])
    assert "(/tables/01/t) covers 1,000 s" in result.stderr
    assert "(/tables/02/t) covers 9 s" in result.stderr
    _, findings = checked(tmp_path, snapshot, "db.t", "--retry-within", "10")
    assert [(each["kind"], each["zookeeper_path"]) for each in findings] == [(SHORT, "/tables/02/t")]
    assert "window" not in checked(tmp_path, snapshot)[0].stderr


def test_a_table_without_znodes_does_not_pass(tmp_path):
    query = "CREATE TABLE db.plain (`k` UInt64) ENGINE = MergeTree ORDER BY k"
    tree = table().report("r1", "tables", name="plain", engine="MergeTree", create_table_query=query)
    result, findings = checked(tmp_path, tree.snapshot(), "db.plain", "--retry-within", "1")
    assert (result.exit_code, findings[0]["kind"], findings[0]["table"]) == (3, UNKNOWN, "db.plain")


def test_ids_are_read_only_if_they_are_few_enough(tmp_path):
    recorded = table(range(0, 100, 10)).snapshot()
    reader = SnapshotReader(recorded)
    for most, expected in [(9, "is unknown: the ids in deduplication_hashes/ were not read"), (10, "covers 90 s")]:
        snapshot = asyncio.run(capture(reader, "db.t", Detail.DIAGNOSIS, recorded.servers))
        asyncio.run(capture_ids(reader, snapshot, snapshot.tables, most))
        assert expected in checked(tmp_path, snapshot, "db.t")[0].stderr


@pytest.mark.parametrize(
    "options", [("--retry-within", "1m"), ("t", "--retry-within", "0"), ("t", "--retry-within", "soon")]
)
def test_wrong_usage(tmp_path, options):
    result, _ = checked(tmp_path, table().snapshot(), *options)
    assert result.exit_code == 2
    assert "--retry-within" in result.stderr
