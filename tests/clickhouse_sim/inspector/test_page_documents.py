"""The documents behind `chsim ui`. The page itself is tested in tests/e2e/pages."""

import re
import shlex
from pathlib import Path
from types import SimpleNamespace

import pytest

from clickhouse_sim.cli.actions.origin import Origin
from clickhouse_sim.cli.actions.ui import source_options
from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.templates import KINDS
from clickhouse_sim.inspector.sources.snapshot_file import load, save
from clickhouse_sim.inspector.sources.source import RecordedSource
from clickhouse_sim.inspector.ui.documents import Documents
from clickhouse_sim.inspector.ui.harm import ROWS_AT_RISK
from clickhouse_sim.inspector.ui.server import PageServer
from coordinator.api import CoordinatorUnreachable, NoAuth
from replica.api.errors import UnknownTable
from tests.support.inspected import Tree, chsim, get
from tests.support.paths import ROOT
from tests.support.znode_trees import Log, live

DATA = ROOT / "tests/data/inspector"
DISK_FULL = "Code: 243. DB::Exception: Cannot reserve 1.00 GiB, not enough space. (NOT_ENOUGH_SPACE)"


def documents(*trees, options=()):
    source = RecordedSource("file", live(*trees))
    return Documents(lambda: source, "", 300, 1, options)


def table(name):
    return Tree(f"/tables/{name}", name, ("r1", "r2", "r3")).stop("r3").report("r2", "mutations")


def failing(tree, count, exception=DISK_FULL):
    for part in (f"all_{block}_{block}_0" for block in range(1, count + 1)):
        tree.parts("r1", part).parts("r3", part).queue("r2", get(part), num_tries=50, last_exception=exception)
    return tree


@pytest.fixture(scope="module")
def cluster():
    lost = table("lost").queue("r2", get("all_9_9_0"))
    few = failing(table("few"), 2, "Code: 1000. Something else")
    return documents(*(table(f"a{number}") for number in range(10)), few, failing(table("full"), 130), lost)


def test_rows_come_before_blocked_work_and_that_before_the_number_of_tables(cluster):
    overview = cluster.overview()
    assert [(each["kind"], each["risks_rows"], each["blocked"], each["total"]) for each in overview["groups"]] == [
        ("part-lost", True, {"entries": 1}, 1),
        ("disk-full", False, {"entries": 130}, 1),
        ("entry-failing", False, {"entries": 2}, 1),
        ("replica-inactive", False, {}, 1),
    ]
    assert overview["groups"][1]["explains"] == {"replica-lagging": 1}
    assert [each["name"] for each in overview["tables"][:4]] == ["db.lost", "db.full", "db.few", "db.a0"]
    assert overview["groups"][3]["places"]["tables"] == 13
    assert [each["kind"] for each in cluster.cause("replica-lagging", "/tables/full")["rows"]] == ["disk-full"]


@pytest.mark.parametrize("name", ["model-rollback", "wrong-macro", "incidents/exchange", "incidents/rejoin"])
def test_the_overview_has_the_findings_of_check(name):
    snapshot = load(DATA / f"{name}.jsonl.gz")
    pages = Documents(lambda: RecordedSource("file", snapshot), "", 5, 1)
    shown = {(row["kind"], row["remedy"]) for group in pages.overview()["groups"] for row in group["rows"]}
    assert shown == {(found.kind, found.remedy) for found in Diagnosis(snapshot, 5).root_causes()}


def test_each_exchanged_table_has_the_remedy_for_both():
    snapshot = load(DATA / "incidents/exchange.jsonl.gz")
    pages = Documents(lambda: RecordedSource("file", snapshot), "", 5, 1)
    for path in snapshot.tables:
        (group,) = pages.table(path)["groups"]
        assert "EXCHANGE TABLES default.live AND default.next" in group["rows"][0]["remedy"]


@pytest.mark.parametrize("command", ["check", "why"])
@pytest.mark.parametrize(
    ("error", "is_harmful"),
    [
        ("create the znode /t/replicas/r2/flags/force_restore_data", True),
        ("The znodes are gone: run SYSTEM RESTORE REPLICA db.t", True),
        ("See SYSTEM DROP REPLICA and SYSTEM RESTORE REPLICA queries", True),
        ("Cannot open the file", False),
    ],
)
def test_the_terminal_has_the_warning_first(tmp_path, command, error, is_harmful):
    save(Tree().behind(num_tries=50, last_exception=error).snapshot(), tmp_path / "snapshot")
    text = chsim(command, "--snapshot", tmp_path / "snapshot", "--format", "pretty").stdout
    fields = re.findall(r"^  (Warning|Evidence|Why|Risk|Remedy):", text, re.MULTILINE)
    assert fields == ["Warning"] * is_harmful + ["Why" if command == "why" else "Evidence", "Remedy"]


def test_the_kinds_that_risk_rows_exist():
    assert KINDS.keys() >= ROWS_AT_RISK


def test_work_counts_for_the_replica_at_fault():
    tree = Tree().behind().stop("r1")
    first = documents(tree).overview()["groups"][0]
    assert (first["kind"], first["replicas"], first["blocked"]) == (
        "replica-inactive",
        ["r1"],
        {"entries": 1},
    )


def test_work_that_is_not_overdue_is_pending_but_not_blocked():
    tree = Tree().behind()
    tree.age = 1
    overview = documents(tree.parts("r1", "all_2_2_0").queue("r2", get("all_2_2_0"))).overview()
    assert (overview["tables"][0]["pending"], overview["groups"][0]["blocked"]) == (2, {"entries": 1})


def test_a_long_queue_is_one_group_and_its_pages_have_every_entry(cluster):
    (group,) = cluster.table("/tables/full")["replicas"][1]["groups"]
    assert (group["cause"], group["verdicts"], len(group["rows"])) == ("disk-full", {"stuck": 130}, 5)
    pages = [cluster.entries("/tables/full", "r2", "disk-full", page=page)["entries"] for page in (0, 99)]
    assert [row["name"] for page in pages for row in page["rows"]] == [f"queue-{each:010}" for each in range(130)]
    for filters in ({"replica": "r1"}, {"cause": "part-lost"}, {"query": "queue-130"}):
        assert cluster.entries("/tables/full", **filters)["entries"]["total"] == 0


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("/tables/A7", {"Tables and DDL logs": 1, "Replicas": 3}),
        ("r3 inactive a7", {"Causes": 1, "Replicas": 1}),
        ("part-lost", {"Causes": 1, "Entries and mutations": 1}),
        ("all_77_77_0", {"Entries and mutations": 1, "Parts": 1}),
        ("full queue-129", {"Entries and mutations": 1}),
        ("nothing", {}),
    ],
)
def test_search(cluster, query, expected):
    assert {each["name"]: each["total"] for each in cluster.search(query)["sections"]} == expected


def test_the_rehearsal_is_quoted_and_has_the_source_without_credentials():
    url = "http://user:secret@127.0.0.1:8123/?password=secret"
    origin = Origin(Path(), zookeeper="127.0.0.1/a b", clickhouse=(url,), digest="user:secret")
    path = "/it's $(a) `b`; c"
    (group,) = documents(Tree(path).stop("r2"), options=source_options(origin, 5)).overview()["groups"]
    source = ["--zookeeper", "127.0.0.1/a b", "--clickhouse", "http://127.0.0.1:8123", "--stuck-after", "5"]
    assert shlex.split(group["rows"][0]["rehearsal"]) == ["chsim", "rehearse", path, *source]


def test_a_ddl_queue_without_tables():
    queue = (
        Log("/ddl")
        .task("DROP TABLE a", {"a:9000": "60\nNo table"})
        .task("DROP TABLE b", {"a:9000": "0\n"}, ["b:9000"])
    )
    pages = documents(queue.task("DROP TABLE c", {"a:9000": "0\n"}))
    overview = pages.overview()
    first = overview["groups"][0]
    assert (first["kind"], first["blocked"], first["rows"][0]["rehearsal"]) == ("ddl-task-running", {"tasks": 2}, "")
    assert (overview["tables"], overview["ddl"][0]["unfinished"]) == ([], 2)
    assert [
        (task["query"], [host["state"] for host in task["hosts"]]) for task in pages.ddl("/ddl")["tasks"]["rows"]
    ] == [
        ("DROP TABLE b", ["done", "running"]),
        ("DROP TABLE c", ["done", "pending"]),
        ("DROP TABLE a", ["failed", "skipped"]),
    ]
    assert pages.ddl("/ddl", state="failed")["tasks"]["total"] == pages.ddl("/ddl", "query-2")["tasks"]["total"] == 1
    with pytest.raises(UnknownTable):
        pages.ddl("/other")


def test_the_argument_may_be_a_database(monkeypatch):
    served, path = [], "/clickhouse/databases/db"
    monkeypatch.setattr(PageServer, "serve_forever", lambda server: served.append(server.documents))
    assert chsim("ui", path, "--snapshot", DATA / "modern-replicated-database-behind.jsonl.gz").exit_code == 0
    hosts = served[0].ddl(path)["hosts"]
    assert [(each["name"], each["log_ptr"], each["pending"]) for each in hosts] == [("s1|r1", 12, 0), ("s1|r2", 3, 9)]
    assert f"anything outside {path}" in served[0].overview()["unchecked"]


def test_a_cluster_without_findings_still_has_its_limits():
    overview = documents(Tree()).overview()
    assert overview["groups"] == []
    assert "Only znodes were read for r1 and r2" in overview["limits"][0]


def test_the_remedy_beside_a_queue_has_passed_the_rule():
    tree = Tree().parts("r1", "all_1_1_0").stop("r1").put("replicas/r1/is_lost", "1")
    (remedy,) = documents(tree).entries("/tables/01/t", cause="replica-lost")["remedies"]
    assert remedy["steps"] == []
    assert "on r1 (all_1_1_0)" in remedy["alternatives"][0]["risk"]


def test_a_replica_without_znodes_is_counted_and_has_a_card():
    tree = Tree().report("r1", "mutations").report("r2", "mutations").remove("replicas/r2")
    tree.servers["r2"]["replicas"][0]["is_readonly"] = 1
    pages = documents(tree)
    assert [(each["working"], each["replicas"]) for each in pages.overview()["tables"]] == [(1, 2)]
    assert pages.table(tree.path)["unregistered"] == ["r2"]


def test_an_alternative_is_apart_from_the_first_choice_and_has_all_its_steps():
    names = [f"t{number:02}" for number in range(40)]
    (group,) = documents(*map(table, names)).overview()["groups"]
    (finding,) = group["rows"]
    assert finding["first_choice"]["steps"] == [{"text": "Start r3.", "code": []}]
    (choice,) = (each for each in finding["choices"] if each["condition"] == "If it is gone for good")
    drops = [f"SYSTEM DROP REPLICA 'r3' FROM TABLE db.{name};" for name in names]
    assert choice["steps"] == [{"text": "Run on r1:", "code": drops}]


class SlowCluster:
    """A source with a clock of its own, which each snapshot advances."""

    name = "cluster"

    def __init__(self, monkeypatch):
        self.now, self.seconds, self.error = 0, 8, None
        self.snapshots = self.pulses = 0
        self.pages = Documents(lambda: self, "", 300, 10)
        monkeypatch.setattr("clickhouse_sim.inspector.ui.documents.time", SimpleNamespace(monotonic=lambda: self.now))

    def snapshot(self, scope, detail):
        snapshot = Tree().snapshot()
        snapshot.time, self.now, self.snapshots = self.now, self.now + self.seconds, self.snapshots + 1
        return snapshot

    def read(self, work):
        self.pulses += 1
        if self.error:
            raise self.error


def test_the_data_of_a_slow_cluster_lives_until_the_next_read_ends(monkeypatch):
    cluster = SlowCluster(monkeypatch)
    shown = cluster.pages.overview()
    for cluster.seconds in (8, 8, 20, 8, 8, 8, 3, 8) * 5:
        cluster.now += shown["refresh"]
        newer = cluster.pages.overview()
        assert cluster.now <= shown["time"] + shown["lifetime"] < cluster.now + 150
        shown = newer
    assert 10 < cluster.snapshots < 25


def test_tabs_share_a_pulse_and_a_failed_one_ends_the_rest(monkeypatch):
    cluster = SlowCluster(monkeypatch)
    cluster.seconds, cluster.error = 1, NoAuth("/")
    for _ in range(2):
        cluster.pages.overview()
        cluster.pages.pulse()
    assert (cluster.snapshots, cluster.pulses) == (1, 1)
    cluster.now, cluster.error = cluster.now + 2, CoordinatorUnreachable("gone")
    for _ in range(2):
        with pytest.raises(CoordinatorUnreachable):
            cluster.pages.pulse()
    cluster.pages.overview()
    assert cluster.snapshots == 2
