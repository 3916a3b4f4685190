"""The pools in `chsim queue` and the states in `chsim log`, on a replica that executes its queue out of order."""

import asyncio
import threading

import pytest

from clickhouse_sim.cli.actions.log import log_listing
from clickhouse_sim.cli.actions.queue import queue_listing
from clickhouse_sim.cli.output.render import Renderer
from clickhouse_sim.cli.output.watch import _print_changes, changes


@pytest.fixture
def behind(connected_cluster):
    """On r2, entry 1 is a stopped merge, 2 a fetch that hangs, 3 is done, and 4 is not copied."""
    cluster, is_sending = connected_cluster, threading.Event()
    send_part = cluster.servers["r1"].send_part

    async def hanging(request):
        if request.part_name == "all_1_1_0":
            is_sending.set()
            await asyncio.Event().wait()
        return await send_part(request)

    cluster.servers["r1"].send_part = hanging
    cluster.records("sql", "INSERT INTO t VALUES (0)")
    cluster.records("sql", "SYSTEM SYNC REPLICA t; SYSTEM STOP MERGES t", "--replica", "r2")
    cluster.records("sql", "OPTIMIZE TABLE t FINAL; SYSTEM STOP MERGES t; INSERT INTO t VALUES (1)")
    assert is_sending.wait(30)
    cluster.records("sql", "--trace", "INSERT INTO t VALUES (2)")  # waits for the fetch
    cluster.records("sql", "SYSTEM STOP PULLING REPLICATION LOG t", "--replica", "r2")
    cluster.records("sql", "--trace", "INSERT INTO t VALUES (3)")
    return cluster


def entries(cluster, *source):
    keys = (
        "pool",
        "state",
        "log_pointer",
        "fetch_pool_used",
        "fetch_pool_size",
        "merge_pool_used",
        "merge_pool_size",
    )
    return {entry["new_part_name"]: [entry[key] for key in keys] for entry in cluster.records("queue", *source)}


def states(cluster, *source):
    return [entry["replicas"]["r2"] for entry in cluster.records("log", *source)]


def test_each_source_gives_the_facts_that_it_has(behind, tmp_path):
    snapshot = str(tmp_path / "snapshot.jsonl")
    assert behind.chsim("snapshot", "--output", snapshot).exit_code == 0
    for source in ([], ["--snapshot", snapshot]):
        assert entries(behind, *source) == {
            "all_0_0_1": ["merge", "waiting", 4, 1, 16, 0, 32],
            "all_1_1_0": ["fetch", "running", 4, 1, 16, 0, 32],
        }
        assert states(behind, *source) == ["done", "queued", "running", "done", "not copied"]
    znodes_only = ["--zookeeper", behind.zookeeper]
    assert entries(behind, *znodes_only)["all_1_1_0"] == ["fetch", None, 4, None, None, None, None]
    assert states(behind, *znodes_only) == ["done", "queued", "queued", "done", "not copied"]
    assert "A queued entry may be running" in behind.chsim("log", *znodes_only).stderr


def test_people_see_the_pools_and_the_order(behind, monkeypatch):
    monkeypatch.setenv("COLUMNS", "100")
    assert behind.chsim("queue", "--format", "pretty").stdout.splitlines() == [
        "default.t (/t)",
        "  r1  log_pointer 5  fetch pool 0/16  merge pool 0/32  0 queued",
        "  r2  log_pointer 4  fetch pool 1/16  merge pool 0/32  2 queued, 1 not copied",
        "      queue-0000000001  MERGE_PARTS  all_0_0_1  merge pool  waiting",
        "        Not executing log entry queue-0000000001 of type MERGE_PARTS for part all_0_0_1 because",
        "        merges and mutations are cancelled now.",
        "      queue-0000000002  GET_PART     all_1_1_0  fetch pool  running  1 attempt",
        "`chsim why` gives the cause and the remedy of each wait.",
    ]
    log = behind.chsim("log", "--format", "pretty")
    assert "  log-0000000001  MERGE_PARTS  all_0_0_1  r1      done  queued      from all_0_0_0\n" in log.stdout
    assert log.stderr.startswith("r2 finished log-0000000003 (fetch pool) before log-0000000001 (merge pool), which")

    behind.records("sql", ";".join(f"INSERT INTO t VALUES ({value})" for value in range(4, 13)))
    heading, _, *shown = log_listing("t", behind.folder.root, is_watched=True).tree
    assert heading.name.endswith("12 of 14 entries")
    assert [int(line.name[4:14]) for line in shown] == [1, 2, *range(4, 14)]


def test_an_unwatched_column_adds_no_record():
    before, now = {(1,): (1, "a", 5), (2,): (2, "a", 5)}, {(1,): (1, "a", 6), (2,): (2, "b", 6)}
    assert list(changes(before, now, unwatched=[2])) == [("changed", (2, "b", 6))]


def test_a_watch_prints_only_the_new_entry_when_a_replica_copies_it(behind, capsys):
    behind.records("sql", "SYSTEM STOP REPLICATION QUEUES t", "--replica", "r2")
    folder = behind.folder.root
    before = queue_listing("t", None, folder), log_listing("t", folder)
    behind.records("sql", "SYSTEM START PULLING REPLICATION LOG t; SYSTEM SYNC REPLICA t PULL", "--replica", "r2")
    after = queue_listing("t", None, folder), log_listing("t", folder)
    for first, second in zip(before, after, strict=True):
        assert first.rows != second.rows
        _print_changes(iter([first, second]), Renderer("jsonl"))
        assert len(capsys.readouterr().out.splitlines()) == len(second.rows)
