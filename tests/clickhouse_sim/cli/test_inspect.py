"""`chsim queue`, `log`, `parts`, `znodes`, `status` and the help of every command."""

from __future__ import annotations

import asyncio
import json
import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from clickhouse_sim.cli.actions.log import log_listing
from clickhouse_sim.cli.main import main
from clickhouse_sim.cli.output.pretty import picture
from clickhouse_sim.cluster.cluster import Cluster
from coordinator.api import Create
from coordinator.clients.kazoo_client import KazooCoordinator
from tests.support.paths import ROOT

_GET = "format version: 4\ncreate_time: 2024-01-01 10:00:00\nsource replica: r1\nblock_id: all_123\nget\nall_0_0_0\n"
_MERGE = (
    "format version: 4\ncreate_time: 2024-01-01 10:00:01\nsource replica: r1\nblock_id: \n"
    "merge\nall_0_0_0\nall_1_1_0\ninto\nall_0_1_1\ndeduplicate: 0\n"
)
_CREATE = "CREATE TABLE t (id UInt64) ENGINE = ReplicatedMergeTree('/tables/{table}', '{replica}') ORDER BY id"


@pytest.fixture
def cluster(tree: Any) -> Any:
    """As `tree`, and both replicas have table t."""
    tree.records("sql", _CREATE)
    return tree


@pytest.fixture
def tree(coordinated_cluster: Any) -> Any:
    """The znodes of table t that `chsim` reads. r2's queue has two entries."""
    znodes = {
        "/tables": "",
        "/tables/t": "",
        "/tables/t/metadata": "the metadata\n",
        "/tables/t/log": "",
        "/tables/t/log/log-0000000000": _GET,
        "/tables/t/log/log-0000000001": _MERGE,
        "/tables/t/log/log-0000000002": "nonsense",
        "/tables/t/replicas": "",
        "/tables/t/replicas/r1": "",
        "/tables/t/replicas/r1/queue": "",
        "/tables/t/replicas/r2": "",
        "/tables/t/replicas/r2/log_pointer": "2",
        "/tables/t/replicas/r2/queue": "",
        "/tables/t/replicas/r2/queue/queue-0000000000": _GET,
        "/tables/t/replicas/r2/queue/queue-0000000001": _MERGE,
    }

    _write(coordinated_cluster, znodes)
    return coordinated_cluster


def _write(cluster: Any, znodes: dict[str, str]) -> None:
    async def write() -> None:
        session = await KazooCoordinator(Cluster(cluster.folder).coordinator_address()).connect()
        await session.multi([Create(path, data.encode()) for path, data in znodes.items()])
        await session.close()

    asyncio.run(write())


def postpone_a_merge_on_r1(cluster: Any) -> None:
    """Leave one entry in r1's queue, which it has postponed, and none in r2's."""
    cluster.records("sql", "SYSTEM STOP MERGES t; INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)")
    optimize = "SYSTEM SYNC REPLICA t; OPTIMIZE TABLE t; SYSTEM SYNC REPLICA t"
    cluster.records("sql", optimize, "--replica", "r2")
    cluster.records("sql", "SYSTEM SYNC REPLICA t PULL")
    state = cluster.servers["r1"].table("default", "t").state

    async def postponed() -> None:
        while not all(each.num_postponed for each in state.queue):
            await asyncio.sleep(0)

    cluster.run(postponed())


def test_the_queue_of_a_living_replica_is_asked_of_it(cluster: Any) -> None:
    postpone_a_merge_on_r1(cluster)
    [entry] = cluster.records("queue", "t")
    assert entry["replica"] == "r1"
    assert entry["table"] == "default.t"
    assert (entry["type"], entry["new_part_name"]) == ("MERGE_PARTS", "all_0_1_1")
    assert entry["num_tries"] == 0 < entry["num_postponed"]
    assert "merges and mutations are cancelled now" in entry["postpone_reason"]
    assert entry["told_by"] == "replica"


def test_the_queue_of_a_dead_replica_is_read_from_znodes_and_says_so(cluster: Any) -> None:
    postpone_a_merge_on_r1(cluster)
    cluster.bury("r2")
    entries = cluster.records("queue", "t", "--replica", "r2")
    assert [(each["type"], each["new_part_name"]) for each in entries] == [
        ("GET_PART", "all_0_0_0"),
        ("MERGE_PARTS", "all_0_1_1"),
    ]
    assert {each["told_by"] for each in entries} == {"znodes"}
    assert {(each["num_tries"], each["num_postponed"], each["postpone_reason"]) for each in entries} == {(None,) * 3}
    narration = cluster.chsim("queue").stderr
    assert "r2 is not running" in narration
    assert "not yet copied: 1." in narration
    assert [each["replica"] for each in cluster.records("queue")] == ["r1", "r2", "r2"]


def test_queues_can_be_read_when_no_replica_lives(tree: Any) -> None:
    tree.bury("r1")
    tree.bury("r2")
    assert [each["replica"] for each in tree.records("queue", "t")] == ["r2", "r2"]


_STATUS = (
    "version: 1\npart_name: all_0_0_0\nrequired_number_of_replicas: 2\nactual_number_of_replicas: 1\nreplicas:\nr9\n"
)


@pytest.fixture
def pending(tree: Any) -> Any:
    """all_0_0_0 waits for a sequential quorum; r3 alone has it, whatever the status says."""
    znodes = {
        "/tables/t/quorum": "",
        "/tables/t/quorum/status": _STATUS,
        "/tables/t/replicas/r1/is_active": "",
        "/tables/t/replicas/r1/log_pointer": "0",
        "/tables/t/replicas/r3": "",
        "/tables/t/replicas/r3/parts": "",
        "/tables/t/replicas/r3/parts/all_0_1_1": "",
    }
    _write(tree, znodes)
    return tree


@pytest.mark.parametrize("command", ["queue", "status"])
def test_an_insert_that_waits_for_its_quorum_is_told_with_who_lacks_the_part_and_why(
    pending: Any, command: str
) -> None:
    told = pending.chsim(command).stderr
    assert "/tables/t: an insert has waited for its quorum since 20" in told
    assert (
        "UTC: part all_0_0_0 must be on 2 of 3 replicas. Present on: r3. Missing on: r1, which has not copied "
        in told
    )
    assert "log-0000000000 from the log yet. Missing on: r2, which is not active. Other inserts with" in told


def test_an_active_replica_lacks_the_part_of_a_quorum_because_of_an_entry_in_its_queue(pending: Any) -> None:
    _write(pending, {"/tables/t/replicas/r2/is_active": ""})
    told = pending.chsim("status").stderr
    assert "Missing on: r2, whose queue has not executed queue-0000000000 yet." in told


def test_an_active_replica_that_nothing_will_bring_the_part_of_a_quorum_is_told(pending: Any) -> None:
    _write(pending, {"/tables/t/replicas/r4": "", "/tables/t/replicas/r4/is_active": ""})
    _write(pending, {"/tables/t/replicas/r4/log_pointer": "9"})
    assert "Missing on: r4, which has no queue entry for it." in pending.chsim("status").stderr


def test_the_queue_of_one_replica_tells_of_quorums_that_wait_for_it(pending: Any) -> None:
    assert "waited for its quorum" in pending.chsim("queue", "--replica", "r1").stderr
    assert "waited for its quorum" in pending.chsim("queue", "t", "--replica", "r1").stderr
    _write(pending, {"/tables/t/replicas/r1/parts": "", "/tables/t/replicas/r1/parts/all_0_0_0": ""})
    assert "waited for its quorum" not in pending.chsim("queue", "--replica", "r1").stderr


def test_parallel_quorums_are_told_and_hinder_nobody(tree: Any) -> None:
    _write(tree, {"/tables/t/quorum": "", "/tables/t/quorum/parallel": ""})
    assert "quorum" not in tree.chsim("status").stderr
    _write(tree, {"/tables/t/quorum/parallel/all_0_0_0": _STATUS})
    told = tree.chsim("status").stderr
    assert "part all_0_0_0 must be on 2 of 2 replicas. Present on: none." in told
    assert "are rejected" not in told


def test_the_log_is_decoded(cluster: Any) -> None:
    get, merge, broken = cluster.records("log", "t")
    assert (get["type"], get["new_part"], get["detail"]) == ("GET_PART", "all_0_0_0", "block all_123")
    assert get["create_time"] == "2024-01-01 10:00:00"
    assert (merge["type"], merge["new_part"]) == ("MERGE_PARTS", "all_0_1_1")
    assert merge["detail"] == "from all_0_0_0, all_1_1_0"
    assert broken["type"] == ""
    assert "nonsense" in broken["detail"] or "format version" in broken["detail"]


def test_the_log_tells_what_was_taken_from_another_table(cluster: Any) -> None:
    replaced = (
        "format version: 4\ncreate_time: 2024-01-01 10:00:02\nsource replica: r1\nblock_id: \nREPLACE_RANGE\n"
        "drop_range_name: all_0_7_999999999\nfrom_database: default\nfrom_table: s\nsource_parts: ['all_3_3_0']\n"
        "new_parts: ['all_8_8_0']\npart_checksums: ['2B52C27FF6D8D867A443DFA5045A3B1B']\ncolumns_version: -1\n"
    )
    _write(cluster, {"/tables/t/log/log-0000000003": replaced})
    _write(
        cluster, {"/tables/t/log/log-0000000004": re.sub(r"\['.*'\]|7_9+", "[]", replaced).replace("0_[]", "0_0_0")}
    )
    *_, replacing, attaching = cluster.records("log", "t")
    assert replacing["detail"] == "from default.s all_3_3_0 as all_8_8_0, instead of all_0_7_999999999"
    assert attaching["detail"] == "from default.s no part"


def test_a_table_that_is_not_replicated_has_parts_and_no_queue(cluster: Any) -> None:
    cluster.records("sql", "CREATE TABLE p (id UInt64) ENGINE = MergeTree ORDER BY id")
    cluster.records("sql", "INSERT INTO p VALUES (1)")
    assert [part["table"] for part in cluster.records("parts", "p")] == ["default.p"]
    refused = cluster.chsim("queue", "p")
    assert (refused.exit_code, refused.stderr) == (
        1,
        "Error: p has no queue: its engine is MergeTree (BAD_ARGUMENTS)\n",
    )
    assert "no replica has a table default.nope" in cluster.chsim("parts", "nope").stderr


def test_a_living_replica_that_lacks_a_table_is_told(cluster: Any) -> None:
    cluster.records("sql", "DROP TABLE t SYNC", "--replica", "r2")
    for command in (["queue"], ["queue", "t"], ["queue", "t", "--replica", "r2"], ["parts", "t"]):
        assert "r2 has no table default.t: it is on r1." in cluster.chsim(*command).stderr, command
    assert "has no table" not in cluster.chsim("queue", "t", "--replica", "r1").stderr
    assert "has no table" not in cluster.chsim("queue", "--replica", "r1").stderr


@pytest.mark.parametrize("command", [[], ["ls"], ["get"], ["stat"], ["watch"]])
def test_a_path_that_does_not_start_with_a_slash_is_wrong_usage(tree: Any, command: list[str]) -> None:
    result = tree.chsim("znodes", *command, "nope")
    assert result.exit_code == 2
    assert "it must start with a slash, as in /nope" in result.stderr


def test_unknown_tables_are_told(cluster: Any) -> None:
    for command in ("queue", "log", "parts"):
        result = cluster.chsim(command, "nope")
        assert result.exit_code == 1, command
        assert "UNKNOWN_TABLE" in result.stderr


def test_parts_of_each_replica(cluster: Any) -> None:
    cluster.records("sql", "SYSTEM STOP FETCHES t", "--replica", "r1")
    cluster.records("sql", "INSERT INTO t VALUES (1), (2)", "--replica", "r2")
    [part] = cluster.records("parts", "t")
    assert (part["replica"], part["table"], part["name"], part["rows"]) == ("r2", "default.t", "all_0_0_0", 2)
    assert cluster.records("parts", "--replica", "r1") == []


def test_znodes_as_deep_as_asked(tree: Any) -> None:
    nodes = tree.records("znodes", "/tables", "--depth", "2")
    paths = ["/tables", "/tables/t", "/tables/t/log", "/tables/t/metadata", "/tables/t/replicas"]
    assert [node["path"] for node in nodes] == paths
    assert nodes[3] == {"path": "/tables/t/metadata", "data": "the metadata\n", "num_children": 0}
    [node] = tree.records("znodes", "/tables/t/log/", "--depth", "0", "--stat")
    assert (node["path"], node["version"], node["num_children"]) == ("/tables/t/log", 0, 3)
    assert tree.chsim("znodes", "/nowhere").exit_code == 1


def test_znodes_are_a_tree_for_people(tree: Any) -> None:
    shown = tree.chsim("znodes", "/tables", "--depth", "3", "--format", "pretty").stdout.splitlines()
    assert shown[:4] == ["/tables", "  t", "    log", "      log-0000000000  format version: 4 …"]
    assert "    metadata  the metadata" in shown
    with_stat = tree.chsim("znodes", "/tables/t", "--depth", "1", "--stat", "--format", "pretty").stdout
    assert "  log  [v0 cv3 children 3 " in with_stat


def test_znodes_below_the_depth_are_counted(tree: Any) -> None:
    shown = tree.chsim("znodes", "/tables/t/replicas", "--depth", "2", "--format", "pretty").stdout.splitlines()
    assert shown[1:] == ["  r1", "    queue", "  r2", "    log_pointer  2", "    queue  (2 children)"]


def states_on(cluster: Any, replica: str) -> list[str]:
    return [entry["replicas"][replica] for entry in cluster.records("log", "t")]


def test_an_entry_is_never_done_on_a_replica_with_missing_znodes(tree: Any) -> None:
    _write(tree, {"/tables/t/replicas/r3": "", "/tables/t/replicas/r3/log_pointer": "2"})
    assert states_on(tree, "r1") == ["unknown"] * 3  # no pointer
    assert states_on(tree, "r2") == ["queued", "queued", "not copied"]
    assert states_on(tree, "r3") == ["unknown", "unknown", "not copied"]  # no queue


def test_a_cloned_replica_has_not_done_the_entries_whose_parts_it_must_fetch(tree: Any) -> None:
    fetch = _GET.replace("all_0_0_0", "all_0_1_1").replace("all_123", "")
    _write(tree, {"/tables/t/replicas/r1/log_pointer": "2", "/tables/t/replicas/r1/queue/queue-0000000007": fetch})
    assert states_on(tree, "r1") == ["queued", "queued", "not copied"]


def test_long_replica_names_fit_100_columns(tree: Any) -> None:
    root = "/tables/t/replicas/chi-analytics-production-0-1.clickhouse.svc.cluster.local"
    _write(tree, {root: "", f"{root}/log_pointer": "3", f"{root}/queue": ""})
    log, queue = (tree.chsim(command, "--format", "pretty").output for command in ("log", "queue"))
    assert "done on chi-analytics-production-0-1.clickhouse.svc.cluster.local; unknown on r1; queued on r2" in log
    assert max(map(len, (log + queue).splitlines())) <= 100


def test_a_terminal_of_80_columns_shows_the_last_replica(tree: Any, monkeypatch) -> None:
    for name, pointer in (("replica-3", "3"), ("replica-4", "0")):
        root = f"/tables/t/replicas/{name}"
        _write(tree, {root: "", f"{root}/log_pointer": pointer, f"{root}/queue": ""})
    monkeypatch.setenv("COLUMNS", "80")
    shown, _ = picture(log_listing("t", tree.folder.root), 80)
    assert "not copied on replica-4" in shown.plain


def test_one_value_whole(tree: Any) -> None:
    path = "/tables/t/log/log-0000000000"
    assert tree.chsim("znodes", "get", path, "--format", "pretty").stdout == _GET
    assert tree.records("znodes", "get", path) == [{"path": path, "data": _GET}]
    assert tree.chsim("znodes", "get", "/nowhere").exit_code == 1


def test_one_stat(tree: Any) -> None:
    [found] = tree.records("znodes", "stat", "/tables/t/log")
    assert (found["version"], found["num_children"], found["data_length"]) == (0, 3, 0)
    shown = tree.chsim("znodes", "stat", "/tables/t/log", "--format", "pretty").stdout
    assert "num_children     3" in shown.splitlines()


@pytest.mark.parametrize("form", [[], ["ls"]])
def test_ls_is_meant_without_a_subcommand(tree: Any, form: list[str]) -> None:
    assert tree.records("znodes", *form, "--depth", "0", "/tables") == [
        {"path": "/tables", "data": "", "num_children": 1}
    ]


def test_changes_of_a_znode_are_told_one_a_line(tree: Any, server_loop: Any) -> None:
    command = [
        sys.executable,
        "-m",
        "clickhouse_sim",
        "znodes",
        "watch",
        "/watched",
        "--count",
        "5",
        "--format",
        "jsonl",
    ]
    environment = {**os.environ, "CHSIM_DIR": str(tree.folder.root)}
    root = ROOT
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, cwd=root, env=environment, text=True, **pipes) as process:
        assert process.stderr is not None
        assert process.stdout is not None
        assert "does not exist yet" in process.stderr.readline()

        async def connect() -> Any:
            return await KazooCoordinator(Cluster(tree.folder).coordinator_address()).connect()

        session = server_loop.run(connect())
        told = []
        try:
            for change in (
                lambda: session.create("/watched", b"one"),
                lambda: session.set("/watched", b"two\nlines"),
                lambda: session.create("/watched/child"),
                lambda: session.delete("/watched/child"),
                lambda: session.delete("/watched"),
            ):
                server_loop.run(change())
                event = json.loads(process.stdout.readline())
                told.append((event["path"], event["event"], event["detail"]))
            assert process.wait(30) == 0
        finally:
            process.kill()
            server_loop.run(session.close())
    assert told == [
        ("/watched", "created", "one"),
        ("/watched", "changed", "version 1: two"),
        ("/watched", "child added", "child"),
        ("/watched", "child removed", "child"),
        ("/watched", "deleted", ""),
    ]


def test_status_reads_the_lag_of_everyone_from_the_znodes(cluster: Any) -> None:
    """r2 has two entries in its queue, and one in the log that it has not copied: dead or alive."""
    rows = {row["name"]: row for row in cluster.records("status")}
    assert rows["r2"]["lag"] == 3
    cluster.bury("r2")
    row = cluster.records("status")[2]
    assert (row["state"], row["tables"], row["queue_size"], row["lag"]) == ("stopped", 1, 2, 3)


def test_status_tells_who_lets_znodes_pile_up(tree: Any) -> None:
    assert "log of" not in tree.chsim("status").stderr
    at_the_root = {"is_lost": "0"}
    entries = {f"queue/queue-{number:010d}": _GET for number in range(2, 100)}
    _write(tree, {f"/tables/t/log/log-{number:010d}": _GET for number in range(3, 102)})
    _write(tree, {f"/tables/t/replicas/r2/{name}": text for name, text in (at_the_root | entries).items()})
    told = tree.chsim("status").stderr
    assert "r2 is offline, and the log of /tables/t retains 100 entries for it: start it" in told
    assert "r2 has 100 entries in its queue of /tables/t" in told
    _write(tree, {"/tables/t/replicas/r2/is_active": "now it is there"})
    assert "r2 is offline" not in tree.chsim("status").stderr


def test_without_a_coordinator_it_is_unreachable(served_cluster: Any) -> None:
    for command in ("log", "znodes"):
        assert served_cluster.chsim(command).exit_code == 69


def test_status(served_cluster: Any) -> None:
    served_cluster.bury("r2")
    states = {state["name"]: state["state"] for state in served_cluster.records("status")}
    assert states == {"coordinator": "stopped", "r1": "serves", "r2": "stopped"}


# --- help and usage ------------------------------------------------------------------------------------------


def _commands(command: click.Command, path: tuple[str, ...] = ()) -> list[tuple[tuple[str, ...], click.Command]]:
    found = [(path, command)]
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            child = command.get_command(context, name)
            assert child is not None
            found += _commands(child, (*path, name))
    return found


@pytest.mark.parametrize(
    ("path", "command"), [pytest.param(*each, id=" ".join(("chsim", *each[0]))) for each in _commands(main)]
)
def test_every_command_has_help_with_an_example(path: tuple[str, ...], command: click.Command) -> None:
    result = CliRunner().invoke(main, [*path, "--help"])
    assert result.exit_code == 0
    usage, *rest = result.output.split("\n\n")
    assert usage.startswith("Usage:")
    assert any(" ".join(("chsim", *path)) in part for part in rest), "no example"
    assert all(option.help for option in command.params if isinstance(option, click.Option))


@pytest.mark.parametrize(
    "arguments",
    [
        ["nope"],
        ["sql", "SELECT 1", "--format", "xml"],
        ["insert", "t"],
        ["insert", "t", "/no/such/file.csv"],
        ["up", "--replicas", "0"],
        ["coordinator", "serve", "--listen", "here", "--dir", "d"],
        ["replica", "serve", "--name", "r1", "--zookeeper", "localhost:99999", "--dir", "d"],
    ],
)
def test_wrong_usage_is_exit_code_2(arguments: list[str]) -> None:
    assert CliRunner().invoke(main, arguments).exit_code == 2


def test_a_busy_port_is_one_sentence(coordinated_cluster: Any, tmp_path: Path) -> None:
    address = Cluster(coordinated_cluster.folder).coordinator_address()
    command = ["coordinator", "serve", "--listen", address, "--dir", str(tmp_path / "second")]
    root = ROOT
    done = subprocess.run(
        [sys.executable, "-m", "clickhouse_sim", *command], cwd=root, capture_output=True, text=True, check=False
    )
    assert done.returncode == 1
    assert "Traceback" not in done.stderr
    assert done.stderr.splitlines()[-1].startswith("Error: ")
    assert address.split(":")[1] in done.stderr
