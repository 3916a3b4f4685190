"""Parts that the znodes do not have: the remains of a crash give no finding, and those of a restore of Keeper do."""

import json
import re
from datetime import UTC, datetime
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources import capture
from clickhouse_sim.inspector.sources.recheck import recently_detached
from clickhouse_sim.inspector.sources.snapshot_file import save
from clickhouse_sim.inspector.sources.source import LiveSource
from clickhouse_sim.simulation.scenarios.sql import in_greenlet
from tests.clickhouse_sim.inspector.test_kept_rows import attached
from tests.support.cluster import play
from tests.support.incidents.cases import rollbacks
from tests.support.incidents.registry import LOOK, chosen
from tests.support.incidents.site import ModelSite
from tests.support.inspected import NOW, Tree, chsim

UNEXPECTED = "The local set of parts of table db.t doesn't look like the set of parts in ZooKeeper"


def table(*active, blocks, replicas=("r1", "r2"), started=1000):
    """The parts were registered an hour ago, and the replicas became active `started` seconds ago."""
    tree = Tree(replicas=list(replicas), age=86400).put("block_numbers/all", cversion=2 * blocks)
    tree.age = 3600
    for name in replicas:
        tree.remove(f"replicas/{name}/parts/all_0_0_0").parts(name, *active)
        tree.report(name, "replicas").servers[name]["replicas"].pop()  # it adds one by itself
        tree.put(
            f"replicas/{name}/host", f"host: {name}\nport: 1\ntcp_port: 2\ndatabase: db\ntable: t\nscheme: http\n"
        )
        session = tree.nodes[f"{tree.path}/replicas/{name}/is_active"]
        session.stat = session.stat._replace(ctime=int(NOW - started) * 1000)
        on_disk(tree, name, *active).servers[name]["detached_parts"] = []
    return tree


def on_disk(tree, replica, *names):
    for name in names:
        tree.report(replica, "parts", name=name, active=1, rows=1)
    return tree


def detached(tree, name, *replicas, age=None):
    date = "" if age is None else datetime.fromtimestamp(NOW - age, UTC).strftime("%F %T")
    for replica in replicas:
        tree.report(replica, "detached_parts", name=name, modification_time=date)
    return tree


def read_only(tree, replica, rows=1):
    error = f"{UNEXPECTED}: There are 1 uncovered unexpected parts with {rows} rows"
    tree.stop(replica).servers[replica]["replicas"][0].update(is_readonly=1, load_error=error)
    return tree


def merged(**options):
    return table("all_0_3_2", blocks=4, **options)


def with_gap():
    return table("all_0_0_0", "all_3_3_0", blocks=4)


def emptied(losses=None):
    """A TTL has removed all rows of the only part."""
    tree = merged() if losses is None else merged().put("lost_part_count", losses)
    for rows in tree.servers.values():
        rows["parts"][0]["rows"] = 0
    return tree


def inserts(**options):
    return table("all_0_0_0", "all_1_1_0", blocks=2, **options)


BOTH = "r1", "r2"
LOST, OUTDATED = "warning rows-detached", "error znodes-outdated, with steps"
DOUBT, UNPROVEN = "error too-many-unexpected-parts", "unknown rows-detached"
TREES = {
    "outdated after a crash": (detached(merged(), "ignored_all_1_1_0", "r1", age=5000), ""),
    "outdated after a crash of both": (detached(merged(), "ignored_all_1_1_0", *BOTH, age=1000), UNPROVEN),
    "merged since it was detached on both": (
        detached(merged(), "ignored_all_1_1_0", *BOTH, age=5000),
        UNPROVEN,
    ),
    "merged since, and one copy is ready to attach": (
        detached(detached(merged(), "ignored_all_1_1_0", "r2", age=5000), "all_1_1_0", "r1", age=5000),
        UNPROVEN,
    ),
    "merged since, and the third replica was behind": (
        detached(merged(replicas=("r1", "r2", "r3")), "ignored_all_1_1_0", *BOTH, age=5000),
        UNPROVEN,
    ),
    "detached on purpose": (detached(merged(), "all_1_1_0", *BOTH, age=5000), ""),
    "broken and fetched again": (detached(inserts(), "broken_all_1_1_0", *BOTH, age=5000), ""),
    "interrupted fetch": (detached(inserts(), "ignored_all_1_1_0", "r2", age=1000), ""),
    "interrupted merge": (detached(merged(), "ignored_all_0_3_2", "r2", age=5000), ""),
    "crash of the only replica": (detached(merged(replicas=["r1"]), "ignored_all_1_1_0", "r1", age=5000), ""),
    "two crashes": (
        detached(detached(merged(), "ignored_all_0_2_1", "r2", age=4000), "ignored_all_1_1_0", "r1", age=5000),
        "",
    ),
    "crash, and a loss since": (
        detached(merged().put("lost_part_count", "1"), "ignored_all_1_1_0", "r2", age=5000),
        UNPROVEN,
    ),
    "crash after a loss": (detached(merged().put("lost_part_count", "1"), "ignored_all_1_1_0", "r2", age=1000), ""),
    "restart after a drop": (detached(table(blocks=5), "ignored_all_0_3_3", *BOTH, age=1000), ""),
    "restart after a drop and inserts": (
        detached(table("all_5_6_1", blocks=7), "ignored_all_0_3_3", "r1", age=9),
        "",
    ),
    "cloned after a drop": (detached(table(blocks=5), "clone_all_0_3_2", "r2", age=1000), ""),
    "no number is left for a drop": (detached(table("all_4_4_0", blocks=5), "ignored_all_0_3_2", "r2", age=9), LOST),
    "emptied by a TTL": (detached(with_gap().put("lost_part_count"), "ignored_all_1_2_1", *BOTH, age=5000), ""),
    "emptied by a DELETE": (detached(with_gap().put("lost_part_count"), "ignored_all_1_1_0_2", "r1", age=5000), ""),
    "insert in an emptied part": (detached(emptied("0"), "clone_all_1_1_0", "r2", age=5000), ""),
    "insert in an empty part, and a loss": (detached(emptied("1"), "clone_all_1_1_0", "r2", age=5000), LOST),
    "insert in an empty part, without a count": (detached(emptied(), "clone_all_1_1_0", "r2", age=5000), LOST),
    "insert in an emptied part, detached on both": (
        detached(emptied("0"), "ignored_all_1_1_0", *BOTH, age=5000),
        LOST,
    ),
    "emptied or lost": (detached(with_gap(), "ignored_all_1_2_1", *BOTH, age=5000), LOST),
    "lost, and the counter was reset": (
        detached(with_gap().put("lost_part_count", "0", version=2), "ignored_all_1_2_1", *BOTH, age=5000),
        LOST,
    ),
    "insert in a gap": (detached(with_gap().put("lost_part_count"), "ignored_all_1_1_0", "r1", age=5000), LOST),
    "merge into a gap": (detached(with_gap().put("lost_part_count"), "ignored_all_0_2_1", "r1", age=5000), LOST),
    "merge of new numbers": (detached(with_gap().put("lost_part_count"), "ignored_all_4_5_1", "r1", age=9), LOST),
    "cloned": (detached(merged(), "clone_all_0_1_1", "r2", age=5000), ""),
    "outdated when the znodes were restored": (detached(merged(), "ignored_all_7_9_1", *BOTH, age=86401), ""),
    "active when the znodes were restored": (detached(merged(), "all_7_9_1", "r2", age=86401), LOST),
    "a merge behind the replica that was restored first": (
        detached(detached(merged(), "ignored_all_7_7_0", "r1", age=86400), "all_7_7_0", "r2", age=86400),
        "",
    ),
    "outdated only on the replica that was restored later": (
        detached(detached(merged(), "ignored_all_7_7_0", "r2", age=86400), "all_7_7_0", "r1", age=86400),
        LOST,
    ),
    "another part than the one that was outdated": (
        detached(detached(merged(), "ignored_all_7_7_0", "r1", age=86400), "all_8_8_0", "r2", age=86400),
        LOST,
    ),
    "detached long before the znodes were restored": (
        detached(merged(), "ignored_all_7_9_1", "r2", age=90000),
        UNPROVEN,
    ),
    "number used again": (detached(inserts(), "ignored_all_1_1_0", "r2", age=5000), UNPROVEN),
    "number used again, without a date": (detached(inserts(started=5000), "ignored_all_1_1_0", "r2"), UNPROVEN),
    "no merge of the detached part": (detached(merged(), "ignored_all_0_2_2", "r1"), LOST),
    "new partition": (detached(merged(), "ignored_7_0_0_0", "r1"), LOST),
    "undone mutation": (detached(merged(), "ignored_all_0_3_2_4", "r1"), LOST),
    "new number": (detached(merged(), "ignored_all_4_4_0", "r1"), LOST),
    "new number, and a merge since": (detached(merged(), "ignored_all_4_4_0", "r1", age=5000), LOST),
    "new number, after one that may be used again": (
        detached(detached(merged(), "ignored_all_3_3_0", "r1"), "ignored_all_4_4_0", "r1"),
        LOST,
    ),
    "insert that both have detached": (detached(table("all_0_0_0", blocks=2), "ignored_all_1_1_0", *BOTH), LOST),
    "part ahead of the znodes": (read_only(on_disk(inserts(), "r2", "all_2_2_0"), "r2"), OUTDATED),
    "insert after the read": (on_disk(inserts(), "r2", "all_2_2_0"), ""),
    "counter of a converted Keeper": (
        read_only(on_disk(table("all_0_5_1", blocks=3), "r2", "all_6_6_0"), "r2"),
        DOUBT,
    ),
    "perhaps truncated, by the counter of a converted Keeper": (
        read_only(on_disk(table("all_7_7_0", blocks=4), "r2", "all_0_5_1"), "r2"),
        DOUBT,
    ),
    "interrupted insert": (read_only(on_disk(table("all_0_0_0", blocks=2), "r2", "all_1_1_0"), "r2"), DOUBT),
    "perhaps truncated before a power loss": (read_only(on_disk(table(blocks=2), "r2", "all_0_0_0"), "r2"), DOUBT),
    "unlisted parts on one replica": (read_only(inserts(), "r2"), DOUBT),
    "unlisted parts on both": (read_only(read_only(inserts(), "r1"), "r2"), OUTDATED),
    "znodes of another server": (
        read_only(on_disk(inserts(), "r2", "all_2_2_0"), "r2").put(
            "replicas/r2/host", "host: r1\nport: 3\ntcp_port: 4\ndatabase: db\ntable: t\nscheme: http\n"
        ),
        DOUBT,
    ),
}


@pytest.mark.parametrize("name", TREES)
def test_constructed(name):
    tree, expected = TREES[name]
    found = [each for each in Diagnosis(tree.snapshot()).root_causes() if each.kind != "parts-were-lost"]
    assert [f"{each.severity} {each.kind}{', with steps' if each.steps else ''}" for each in found] == (
        [expected] if expected else []
    )


def test_a_part_that_may_be_lost_has_steps_to_read_it():
    (found,) = Diagnosis(TREES["merged since it was detached on both"][0].snapshot()).root_causes()
    assert attached(chosen(found, LOOK).steps) == ["all_1_1_0"] * 2


def test_accepted_directories_end_the_finding_until_they_change(tmp_path):
    def check(*arguments, **environment):
        result = chsim("check", "--snapshot", file, "--format", "jsonl", *arguments, **environment)
        return result.exit_code, json.loads(result.stdout)

    file, tree = tmp_path / "snapshot", detached(merged(), "ignored_all_4_4_0", "r1", age=5000)
    save(tree.snapshot(), file)
    code, found = check()
    (token,) = re.findall(r"--accept (\w+)", found["remedy"])
    assert (code, check("--accept", "another")[0]) == (1, 1)
    for code, found in (check("--accept", "another", "--accept", token), check(CHSIM_ACCEPT=token)):
        assert (code, found["severity"], found["kind"]) == (0, "info", "rows-detached")
    save(detached(tree, "ignored_all_5_5_0", "r1").snapshot(), file)
    assert check("--accept", token)[0] == 1


def with_id(tree, part, age, directory="deduplication_hashes"):
    tree.age = age
    return tree.put(f"{directory}/all_1_2", part)


@pytest.mark.parametrize("directory", ["deduplication_hashes", "blocks", "async_blocks"])
@pytest.mark.parametrize(
    ("part", "age", "is_reported"),
    [("all_1_1_0", 4000, True), ("all_1_1_0", 6000, False), ("all_2_2_0", 4000, False), ("7_1_1_0", 4000, False)],
)
def test_an_id_shows_that_a_detached_block_was_inserted_later(directory, part, age, is_reported):
    tree = with_id(detached(merged(), "ignored_all_1_1_0", "r2", age=5000), part, age, directory)
    found = Diagnosis(tree.snapshot()).root_causes()
    assert [each.kind for each in found] == (["rows-detached"] if is_reported else [])


@pytest.mark.parametrize(
    ("name", "is_named"), [("ignored_all_1_1_0", True), ("clone_all_0_1_1", True), ("ignored_all_4_4_0", False)]
)
def test_covered_directories_are_named_as_not_checked(name, is_named):
    diagnosis = Diagnosis(detached(merged(), name, "r2", age=5000).snapshot())
    assert any("the rows in detached/ of db.t" in phrase for phrase in diagnosis.unchecked()) == is_named


@pytest.mark.parametrize(("reason", "days", "is_read"), [("ignored", 1, True), ("ignored", 8, False), ("", 1, False)])
def test_ids_are_read_only_for_a_part_that_a_server_has_just_detached(reason, days, is_read):
    tree = detached(merged(), "all_1_1_0", "r2", age=days * 86400)
    tree.servers["r2"]["detached_parts"][0]["reason"] = reason
    assert recently_detached(tree.snapshot()) == ([tree.path] if is_read else [])


def live_causes(site):
    class Source(LiveSource):
        def read(self, work):
            return site.with_session(work)

    with patch.object(capture, "time", SimpleNamespace(time=site.now)):
        return Diagnosis(Source("", 0, site.reports).snapshot()).root_causes()


@pytest.mark.slow
@pytest.mark.parametrize("replicas", [("r1",), BOTH])
def test_rows_that_one_replica_detached_after_a_restore_are_not_hidden_by_a_merge(replicas):
    """The row 3 is only in detached/ of r1, and the row 4 has taken its block number."""

    def test(site):
        site.filled(*replicas)
        site.sleep(60)
        restore = rollbacks.backup(site)
        site.sql("r1", "SYSTEM STOP REPLICATED SENDS t")
        site.insert("r1", 3)
        restore()
        site.insert("r1", 4)
        site.settle()
        site.optimize()
        site.sleep(1500)  # until the insert's own znodes are gone
        assert site.keys("r1") == [1, 2, 4]
        (found,) = live_causes(site)
        assert (found.kind, attached(chosen(found, LOOK).steps)) == ("rows-detached", ["all_2_2_0"])

    play(lambda cluster: in_greenlet(lambda: test(ModelSite(cluster))))
