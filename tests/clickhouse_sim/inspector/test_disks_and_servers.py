"""Disks against znodes, parts that no replica has, read-only reasons, and entries that cannot finish."""

from datetime import UTC, datetime

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.waits.explanations import Question
from clickhouse_sim.inspector.sources.recheck import changed_znodes
from clickhouse_sim.inspector.sources.snapshot_file import load, save
from clickhouse_sim.inspector.sources.source import RecordedSource
from clickhouse_sim.inspector.sources.system_tables import PART_HASH
from replica.protocol.znodes import Host
from tests.support.inspected import HEAD, NOW, Tree, alter, get, header, merge, mutate
from tests.support.paths import ROOT

MERGE = merge("all_0_0_0", "all_1_1_0", "all_0_1_1")
MUTATE = mutate("all_0_0_0", "all_0_0_0_1")
DROP = f"{HEAD}drop\nall_0_2_999999999_999999999\n"
REPLACE = (
    f"{HEAD}REPLACE_RANGE\ndrop_range_name: all_0_0_999999999_999999999\nfrom_database: db\nfrom_table: s\n"
    "source_parts: ['all_0_0_0']\nnew_parts: ['all_1_1_0']\npart_checksums: ['AB']\ncolumns_version: -1\n"
)
NO_SOURCE = {"last_exception": "No active replica has part", "num_tries": 30}


def case(name):
    return load(ROOT / f"tests/data/inspector/{name}.jsonl.gz")


def kinds(snapshot, stuck_after=300):
    found = Diagnosis(snapshot, stuck_after).findings()
    return ", ".join(sorted({f"{each.severity} {each.kind}" for each in found}))


def disk(tree, replica, *names, **row):
    (tree if replica in tree.servers else tree.report(replica, "replicas")).servers[replica].setdefault("parts", [])
    for name in names:
        tree.report(replica, "parts", **{"name": name, "active": 1, "rows": 1} | row)
    return tree


def allocated(tree, count):
    return tree.put("block_numbers/all", cversion=2 * count)


def two_parts(**options):
    tree = allocated(Tree(**options), 2)
    for name in options.get("replicas", ("r1", "r2")):
        tree.parts(name, "all_1_1_0")
    return tree


@pytest.mark.parametrize(
    ("name", "expected", "text", "step"),
    [
        ("real-lost-merge-sources-present", "merged-part-missing", "all_1_1_0 and all_2_2_0", "ATTACH PARTITION ID"),
        ("real-replaced-part-called-lost", "merges-stopped mutation-stuck", "r2 reports", "START MERGES"),
        ("real-executing-never-overdue", "running-too-long", "began 28 s ago", "stop"),
        ("real-duplicate-data-part", "part-already-on-disk", "all_0_0_0", "force_restore_data"),
        ("modern-metadata-version-zero", "metadata-version-stale", "r2 is 0", "metadata_version', 'value': '2'"),
        ("modern-readonly-intersecting-queue", "parts-intersect replica-readonly", "LOGICAL_ERROR", "is_lost"),
        ("model-readonly-unexpected-parts", "replica-readonly", "read-only", "force_restore_data"),
        ("modern-mutation-waits-for-ghost-part", "mutation-stuck", "1 part: all_0_0_0", "START MERGES"),
        ("modern-alter-behind-finished-alter", "alter-order-stale", "ALTER 7 is finished", "RESTART REPLICA"),
        ("modern-merge-out-of-memory", "result-on-other-replica", "already on r1", "prefer_fetch"),
    ],
)
def test_recorded_case(name, expected, text, step):
    found = Diagnosis(case(name), 0).findings()
    assert {each.kind for each in found} - {"replica-lagging"} == set(expected.split())
    first = next(each for each in found if each.kind == expected.split()[0])
    assert text in first.evidence
    assert step in repr(first.record())


def test_an_old_snapshot_has_no_parts_and_a_new_one_keeps_them(tmp_path):
    (replica,) = Diagnosis(case("real-lost-merge-sources-present")).tables[0].replicas
    assert (replica.server.parts, replica.server.detached) == (None, None)
    snapshot = disk(Tree(), "r1").snapshot()
    snapshot.changed = ["/x"]
    save(snapshot, tmp_path / "s")
    loaded = load(tmp_path / "s")
    server = Diagnosis(loaded).tables[0].replicas[0].server
    assert (server.parts, server.detached, loaded.changed) == ({}, None, ["/x"])


def test_a_replaced_part_is_recognised_after_the_log_is_trimmed():
    snapshot = case("real-replaced-part-called-lost")
    snapshot.nodes = {path: node for path, node in snapshot.nodes.items() if "/log/log-" not in path}
    snapshot.link()
    assert kinds(snapshot) == "error merges-stopped, error mutation-stuck"


def with_detached(name, *, blocks=2, lost="0", parts=("all_0_0_0",), rows=1):
    tree = allocated(Tree(replicas=["r1"]).remove("replicas/r1/parts/all_0_0_0"), blocks).parts("r1", *parts)
    tree = tree.put("lost_part_count", lost) if lost else tree.remove("lost_part_count")
    return disk(tree, "r1", *parts, rows=rows).report("r1", "detached_parts", name=name)


def stale(version="1", **options):
    tree = Tree(**options).put("metadata", "primary key: k\n", version=2).put("replicas/r1/metadata_version", "2")
    return tree.put("replicas/r2/metadata_version", version)


def running(seconds, progress=None):
    started = datetime.fromtimestamp(NOW - seconds, UTC).strftime("%F %T")
    tree = two_parts(age=10**6).queue("r2", MERGE, is_currently_executing=1, last_attempt_time=started)
    if progress is not None:
        tree.report("r2", "merges", result_part_name="all_0_1_1", elapsed=seconds, progress=progress)
    return tree


def readonly(**status):
    return Tree().stop("r2").report("r2", "replicas", is_readonly=1, **status)


def without_table(*detached):
    tree = (
        Tree()
        .stop("r2")
        .put("replicas/r2/host", "host: r2\nport: 1\ntcp_port: 2\ndatabase: db\ntable: t\nscheme: x\n")
    )
    tree.servers["r2"] = {"replicas": [], "detached_tables": [{"database": "db", "table": each} for each in detached]}
    return tree


def non_replicated(folder, *active):
    tree = disk(Tree(), "r1", "all_0_0_0", *active).report("r1", "detached_parts", name=folder)
    for row in (*tree.servers["r1"]["parts"][1:], *tree.servers["r1"]["detached_parts"]):
        row["table"] = "plain"
    return tree


def unregistered_on_r2(**checksums):
    tree = two_parts().remove("replicas/r2/parts/all_1_1_0")
    for replica, checksum in checksums.items():
        disk(disk(tree, replica, "all_0_0_0"), replica, "all_1_1_0", **{PART_HASH: checksum})
    return tree


RO = "error replica-readonly"
CHECKS = {
    "absent": (disk(Tree(), "r2"), "error part-not-on-disk"),
    "absent everywhere": (disk(disk(Tree(), "r2"), "r1"), "error part-on-no-disk"),
    "absent but just committed": (disk(Tree(age=1), "r2"), ""),
    "absent but merged since": (disk(two_parts(), "r2", "all_0_1_1"), ""),
    "absent but being dropped": (disk(Tree(), "r2").queue("r2", DROP, is_currently_executing=1), ""),
    "outdated on disk": (disk(Tree(), "r2", "all_0_0_0", active=0), ""),
    "parts of a read-only table": (disk(readonly(), "r2", "all_9_9_0"), RO),
    "unregistered": (disk(allocated(Tree(), 2), "r2", "all_0_0_0", "all_1_1_0"), "warning part-unregistered"),
    "unregistered here": (unregistered_on_r2(r1="a", r2="a"), "warning part-already-on-disk"),
    "unregistered here, with another checksum": (unregistered_on_r2(r1="a", r2="b"), "warning part-unregistered"),
    "unregistered here, and the other disk was not read": (unregistered_on_r2(r2="a"), "warning part-unregistered"),
    "inserted since": (disk(allocated(Tree(), 1), "r2", "all_0_0_0", "all_1_1_0"), ""),
    "unregistered and empty": (disk(disk(allocated(Tree(), 2), "r2", "all_0_0_0"), "r2", "all_1_1_0", rows=0), ""),
    "broken and lost": (with_detached("broken_all_1_1_0", lost=""), "warning rows-detached"),
    "broken and replaced by an empty part": (
        with_detached("broken-on-start_all_0_0_0", lost="1", rows=0),
        "warning parts-were-lost, warning rows-detached",
    ),
    "broken and fetched again": (with_detached("broken_all_0_0_0_try1", lost=""), ""),
    "broken before its commit": (with_detached("broken-on-start_all_1_1_0"), "warning rows-detached"),
    "broken and dropped later": (with_detached("broken_all_0_0_0", lost="", parts=()), "warning rows-detached"),
    "ignored merge with sources": (
        with_detached("ignored_all_0_1_1", parts=("all_0_0_0", "all_1_1_0")),
        "warning rows-detached",
    ),
    "ignored merge": (with_detached("ignored_all_1_2_1", blocks=3), "warning rows-detached"),
    "ignored after a rollback of the znodes": (with_detached("ignored_all_5_5_0"), "warning rows-detached"),
    "failed insert": (with_detached("unexpected_all_1_1_0"), "warning rows-detached"),
    "detached by a user": (with_detached("all_1_1_0"), ""),
    "failed quorum": (with_detached("noquorum_all_1_1_0"), "warning rows-detached"),
    "broken without replicas": (non_replicated("broken-on-start_all_2_2_0", "all_1_3_1"), "warning rows-detached"),
    "broken merge without replicas": (non_replicated("broken-on-start_all_1_2_1", "all_1_1_0", "all_2_2_0"), ""),
    "stale version": (stale(), "error metadata-version-stale"),
    "version ahead": (stale("3"), "error metadata-version-stale"),
    "missed ALTER": (
        stale().put("replicas/r2/columns", "`x` Date\n"),
        "error alter-missing, warning metadata-differs",
    ),
    "queued ALTER": (stale().queue("r2", alter(2), is_currently_executing=1), ""),
    "ALTER between the reads": (stale(age=1), ""),
    "old entry, new attempt": (running(60), ""),
    "long attempt": (running(4000), "warning running-too-long"),
    "large merge": (running(7200, 0.5), ""),
    "no progress": (running(4000, 0), "warning running-too-long"),
    "hangs near its end": (running(86400, 0.99), "warning running-too-long"),
    "unexpected parts": (
        readonly(load_error="The local set of parts of table db.t doesn't look like the set of parts in ZooKeeper"),
        f"{RO}, error too-many-unexpected-parts",
    ),
    "other columns": (
        readonly(load_error="Table columns structure in ZooKeeper is different from local table structure"),
        f"{RO}, error structure-mismatch",
    ),
    "no host": (readonly().remove("replicas/r2/host"), f"{RO}, error znodes-missing"),
    "no session": (
        readonly(is_session_expired=1, last_queue_update_exception="Part a intersects b"),
        f"{RO}, error zookeeper-unreachable",
    ),
    "same name": (
        readonly(zookeeper_exception="appears to be already active"),
        f"error replica-already-active, {RO}",
    ),
    "detached table": (without_table("t"), "error table-detached"),
    "deleted catalog file": (
        without_table("other"),
        "error table-definition-missing, unknown table-detached-everywhere",
    ),
}


@pytest.mark.parametrize("name", CHECKS)
def test_check(name):
    tree, expected = CHECKS[name]
    assert kinds(tree.snapshot()) == expected


@pytest.mark.parametrize(
    ("rows", "kind"), [({"detached_tables": []}, "table-definition-missing"), ({}, "table-detached")]
)
def test_a_deleted_catalog_file_over_http(rows, kind):
    tree, other = Tree().stop("r2"), Tree("/tables/01/u", "u").report("r2", "replicas")
    tree.put("replicas/r2/host", Host("r2", 9009, 9000, "db", "t", "http").to_text())
    other.servers = {"http://server:8123": other.servers["r2"] | rows}
    assert kinds(tree.snapshot(other)) == f"error {kind}"


def awaiting():
    return two_parts().queue("r2", get("all_0_1_1"), **NO_SOURCE)


def emptied(blocks=3):
    return allocated(Tree().remove("replicas/r1/parts/all_0_0_0").remove("replicas/r2/parts/all_0_0_0"), blocks)


def in_detached(tree, name, reason=""):
    for replica in ("r1", "r2"):
        tree.report(replica, "detached_parts", name=name, partition_id=name.split("_")[-4], reason=reason)
    return tree


def failing(exception, entry=MERGE):
    return two_parts().queue("r2", entry, last_exception=exception, num_tries=30)


def finished_now(tree):
    tree.age = 1
    return tree.put("replicas/r2/metadata_version", "1")


def behind_alter(tree):
    return tree.queue("r2", alter(2), postpone_reason="because another alter 1 must be executed before")


CAUSES = {
    "sources exist": (awaiting(), "stuck merged-part-missing", "Run on r1"),
    "r2 has more": (awaiting().parts("r2", "all_2_2_0"), "stuck merged-part-missing", "Run on r2"),
    "none has all": (
        awaiting().parts("r2", "all_2_2_0").parts("r1", "all_3_3_0"),
        "stuck merged-part-conflict",
        "r1 lacks all_2_2_0 and r2 lacks all_3_3_0",
    ),
    "detached earlier": (in_detached(awaiting(), "all_7_7_0"), "stuck merged-part-conflict", "also attach all_7_7_0"),
    "identical sources": (
        Tree(replicas=("r2",)).put("replicas/r2/parts/all_1_1_0", header()).queue("r2", get("all_0_1_1")),
        "stuck merged-part-conflict",
        "identical parts all_0_0_0 and all_1_1_0",
    ),
    "detached elsewhere": (in_detached(awaiting(), "5_7_7_0"), "stuck merged-part-missing", ""),
    "detached as broken": (in_detached(awaiting(), "broken_all_7_7_0", "broken"), "stuck merged-part-missing", ""),
    "sources on no disk": (disk(disk(awaiting(), "r1"), "r2"), "stuck merged-part-conflict", "disk that differs"),
    "unmutated source": (Tree().queue("r2", get("all_0_0_0_1")), "stuck merged-part-conflict", "skip a mutation"),
    "one end": (Tree().queue("r2", get("all_0_1_1")), "stuck part-lost", "made from all_0_0_0"),
    "gap": (
        Tree().parts("r1", "all_2_2_0").queue("r2", get("all_0_2_1")),
        "stuck merged-part-missing",
        "never used, or their rows are lost",
    ),
    "drop is queued": (
        emptied().queue("r2", get("all_0_0_0"), **NO_SOURCE).queue("r2", DROP, num_tries=0),
        "stuck not-started",
        "",
    ),
    "DROP PART is queued": (
        emptied().queue("r2", get("all_0_0_0")).queue("r2", f"{HEAD}drop\nall_0_0_0\n", num_tries=0),
        "stuck not-started",
        "",
    ),
    "drop waits for the attempt": (
        emptied().queue("r2", get("all_0_0_0"), is_currently_executing=1).queue("r2", DROP, is_currently_executing=1),
        "waiting executing",
        "",
    ),
    "replacement is dropped": (
        emptied().queue("r2", REPLACE).queue("r2", DROP, num_tries=0),
        "stuck not-started",
        "is made obsolete by DROP_RANGE",
    ),
    "sources on a stopped replica": (
        awaiting().stop("r1").remove("replicas/r2/parts/all_1_1_0"),
        "stuck merged-part-conflict",
        "r1 is not working",
    ),
    "sources with a pending drop": (
        awaiting().parts("r1", "all_2_2_0").queue("r1", f"{HEAD}drop\nall_2_2_0\n"),
        "stuck merged-part-conflict",
        "r1 has yet to drop",
    ),
    "old entry behind a new ALTER": (
        finished_now(behind_alter(stale())),
        "waiting alter-order-stale",
        "",
    ),
    "dropped elsewhere": (
        emptied().queue("r2", get("all_0_0_0")).queue("r1", DROP),
        "stuck part-dropped",
        "removed part all_0_0_0 on purpose",
    ),
    "dropped long ago": (emptied().queue("r2", MUTATE), "stuck part-dropped", "points to a DROP"),
    "no drop took a number": (emptied(2).queue("r2", MUTATE), "stuck part-lost", ""),
    "a fetch does not outlive a drop": (emptied().queue("r2", get("all_0_0_0")), "stuck part-lost", ""),
    "source lacks it": (disk(Tree().behind(), "r1", "all_0_0_0"), "stuck part-on-no-disk", "all_1_1_0"),
    "mutation": (disk(Tree().mutation(), "r2"), "stuck part-not-on-disk", "needs part all_0_0_0"),
    "mutation of a forgotten part": (
        Tree().mutation(0).report("r2", "mutations", mutation_id="0000000000", parts_to_do_names=["all_7_7_0"]),
        "stuck mutation-not-finalised",
        "waits for all_7_7_0",
    ),
    "no result elsewhere": (failing("Memory limit"), "stuck entry-failing", ""),
    "result on a stopped replica": (failing("Memory").parts("r1", "all_0_1_1").stop("r1"), "stuck entry-failing", ""),
    "mutated elsewhere": (failing("Memory", MUTATE).parts("r1", "all_0_0_0_1"), "stuck result-on-other-replica", ""),
    "logical error": (failing("Code: 49, Part is covered by"), "stuck entry-cannot-succeed", ""),
    "intersection": (failing("Code: 49. Part all_0_1_1 intersects part all_1_2_1"), "stuck parts-intersect", ""),
    "outdated copy": (failing("Part all_0_1_1 (state Outdated) already exists"), "stuck entry-failing", ""),
    "finished ALTER": (behind_alter(stale()), "stuck alter-order-stale", ""),
    "ALTER just finished": (behind_alter(stale(age=1)), "waiting alter-order-stale", ""),
    "its mutation is pending": (behind_alter(stale().mutation(alter_version=1)), "stuck mutation-not-assigned", ""),
}


@pytest.mark.parametrize("name", CAUSES)
def test_cause(name):
    tree, expected, text = CAUSES[name]
    (found,) = Diagnosis(tree.snapshot()).explanations(Question("r2"))
    assert f"{found.verdict} {found.cause}" == expected
    assert text in f"{found.explanation} {found.remedy}"
    assert not (found.cause == "merged-part-conflict" and found.steps)


def rechecked(before, after):
    snapshot, later = before.snapshot(), after.snapshot()
    snapshot.changed = changed_znodes(snapshot, RecordedSource("later", later).read, lambda: later.servers)
    return kinds(snapshot)


def r2_with(registered, on_disk):
    tree = Tree().remove("replicas/r2/parts/all_0_0_0").parts("r2", *registered.split())
    return disk(tree, "r2", *on_disk.split())


@pytest.mark.parametrize(
    ("on_disk", "after", "expected"),
    [
        ("", r2_with("all_0_0_0", ""), "error part-not-on-disk"),
        ("", r2_with("", ""), ""),  # dropped
        ("", r2_with("all_0_0_0 all_1_1_0", "all_1_1_0"), "error part-not-on-disk"),  # an insert does not hide it
        ("", r2_with("all_0_0_0", "").put("replicas/r2", pzxid=2), "unknown table-busy"),  # restarted
        ("", r2_with("all_0_0_0", "").stop("r2"), "unknown table-busy"),
        ("", r2_with("all_0_0_0", "").put("replicas/r2", cversion=2), "error part-not-on-disk"),  # a set on Keeper
        ("all_0_0_0 all_1_1_0", r2_with("all_0_0_0", "all_0_0_0 all_1_1_0"), "warning part-unregistered"),
        ("all_0_0_0 all_1_1_0", r2_with("all_0_0_0 all_1_1_0", "all_0_0_0 all_1_1_0"), ""),  # inserted
        ("all_0_0_0 all_1_1_0", r2_with("all_0_1_1", "all_0_1_1"), ""),  # inserted and merged
        ("all_0_0_0 all_1_1_0", r2_with("all_0_0_0", "all_0_0_0"), ""),  # inserted and dropped
        ("all_0_0_0 all_1_1_0", Tree(), "unknown table-busy"),  # the server does not respond again
    ],
)
def test_a_difference_counts_if_it_is_read_again(on_disk, after, expected):
    assert rechecked(r2_with("all_0_0_0", on_disk), after) == expected


@pytest.mark.parametrize("registered", ["all_0_0_0", "all_0_0_0 all_1_1_0", ""], ids=["same", "overlapping", "fewer"])
def test_other_changes_do_not_excuse_an_unregistered_part(registered):
    after = r2_with(registered, "all_0_2_1").put("replicas/r2/parts", cversion=9)
    assert rechecked(r2_with("all_0_0_0", "all_0_2_1"), after) == "error znodes-outdated"


def test_an_insert_is_excused_on_a_server_with_another_chroot():
    before = r2_with("all_0_0_0", "all_0_0_0 all_1_1_0")
    before.servers["r2"]["replicas"][0]["zookeeper_path"] = "/01/t"
    del before.servers["r2"]["replicas"][1:]
    assert rechecked(before, r2_with("all_0_0_0 all_1_1_0", "")) == ""
    assert rechecked(before, before) == "warning part-unregistered"


def test_a_part_name_that_cannot_be_decoded_is_no_all_clear():
    assert kinds(r2_with("all_0_0_0", "all_0_0_0 future").snapshot()) == "unknown unreadable"


def test_a_version_counts_at_once_unless_it_changed():
    assert rechecked(stale(age=1), stale()) == "error metadata-version-stale"
    assert rechecked(stale(), stale().put("replicas/r2/metadata_version", "2", version=1)) == "unknown table-busy"
