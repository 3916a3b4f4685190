"""Steps are concrete, quote names, and are withheld where they could cost rows."""

import json
import tomllib

import pytest

from clickhouse_sim.inspector.diagnosis.remedies.steps import Step, Type
from clickhouse_sim.inspector.diagnosis.remedies.templates import KINDS, advice
from clickhouse_sim.inspector.sources.snapshot_file import save
from replica.protocol.znodes import Host
from tests.support.inspected import HEAD, Tree, chsim, get, mutate, records
from tests.support.paths import ROOT


def templates(remedy):
    return [step for step in remedy.get("steps", ()) if not isinstance(step, str)]


def ahead(*replicas):
    tree = Tree()
    for name in replicas:
        tree.put(f"replicas/{name}/log_pointer", "9")
    return tree


def gap():
    tree = Tree().put("log/log-0000000005", get("all_0_0_0")).put("replicas/r1/log_pointer", "6")
    return tree.stop("r2")


def all_lost():
    return Tree().put("replicas/r1/is_lost", "1").put("replicas/r2/is_lost", "1")


def lacking():
    return Tree().put("block_numbers/all", cversion=8).parts("r1", "all_1_2_1")


def failing():
    return Tree().queue("r2", mutate("all_0_0_0", "all_0_0_0_5"), last_exception="Division by zero")


def orphan():
    return Tree(replicas=["r1"]).remove("replicas/r1")


def older():
    tree = Tree().put("replicas/r2/columns", "`k` UInt32\n")
    return tree.put("replicas/r1/metadata_version", "1")


SAFE = {
    "log-pointer-ahead": ahead("r2"),
    "log-gap": gap(),
    "all-replicas-lost": all_lost(),
    "part-missing": lacking(),
    "mutation-failing": failing().mutation(),
    "orphaned-table": orphan(),
    "metadata-differs": older(),
}

UNSAFE = {
    "log-pointer-ahead on every replica": ahead("r1", "r2"),
    "log-pointer-ahead with an inactive source": ahead("r2").stop("r1"),
    "log-pointer-ahead with the only copy of a part": ahead("r2").parts("r2", "all_1_1_0"),
    "log-pointer-ahead with unreadable parts": ahead("r2").deny("replicas/r2/parts"),
    "log-gap with the only copy of a part": gap().parts("r2", "all_1_1_0"),
    "replica-inactive after a gap": gap(),
    "log-not-copied after a gap": gap().put("replicas/r2/is_active", ephemeral_owner=2),
    "replica-lost without a source": all_lost(),
    "all-replicas-lost with different parts": all_lost().parts("r1", "all_1_1_0").parts("r2", "all_2_2_0"),
    "part-missing that overlaps": lacking().parts("r2", "all_2_3_1"),
    "part-missing on an inactive holder": lacking().stop("r1"),
    "part-missing after DROP PARTITION": lacking().remove("replicas/r2/parts/all_0_0_0"),
    "part-missing after DROP PART": lacking()
    .put("log/log-0000000000", f"{HEAD}drop\nall_1_2_1\n")
    .put("replicas/r1/log_pointer", "1")
    .put("replicas/r2/log_pointer", "1"),
    "mutation-failing with two mutations": failing().mutation(4).mutation(number=1),
    "mutation-failing of an ALTER": failing().mutation(alter_version=1),
    "orphaned-table above another table": orphan().put("nested"),
    "orphaned-table that a server has": orphan().report("r1", "replicas", is_readonly=1),
    "metadata-differs in a newer version": older().put("replicas/r2/metadata_version", "2"),
    "metadata-differs on the source too": (
        older().put("replicas/r2/metadata_version", "1").put("replicas/r1/columns", "`y` Date\n")
    ),
    "part-lost": Tree().queue("r2", get("all_1_1_0")),
}


def reports(tree, kind):
    found = [each for each in tree.check() if each.kind == kind] + [each for each in tree.why() if each.cause == kind]
    assert found, [each.kind for each in tree.check()]
    return found


@pytest.mark.parametrize("kind", SAFE)
def test_safe_steps_are_offered(kind):
    assert all(each.steps and "no safe remedy" not in each.remedy for each in reports(SAFE[kind], kind))


def test_without_znodes_the_remedy_is_to_restore_the_connection():
    found = advice("znodes-not-read")
    assert found.remedy.startswith("Restore the connection to Keeper")
    assert (found.first.steps, "Do not restore, drop or recreate a replica" in found.first.risk) == ((), True)


@pytest.mark.parametrize("name", UNSAFE)
def test_unsafe_steps_are_withheld(name):
    for each in reports(UNSAFE[name], name.split()[0]):
        assert (each.steps, "There is no safe remedy" in each.remedy) == ((), not each.advice.options)


def test_a_replica_that_has_only_begun_to_clone_is_not_made_the_source():
    (found,) = all_lost().remove("replicas/r1/parts/all_0_0_0").check()
    assert found.steps[0] == Step(Type.UNMARK_LOST, name="r2", path="/tables/01/t")


def test_a_statement_has_the_name_of_the_table_on_its_replica_and_quotes_it():
    tree = Tree(replicas=["r1", "r'{2}"]).stop("r'{2}")
    tree.put("replicas/r1/host", Host("r1", 9009, 9000, "a b", "t`", "http").to_text())
    (found,) = tree.check()
    statement = r"SYSTEM DROP REPLICA 'r\'{2}' FROM TABLE `a b`.`t\``"
    assert [(step.replica, step.value) for step in found.alternatives[-1].steps] == [("r1", statement)]


def test_an_unknown_value_gives_a_placeholder_and_no_steps():
    found = advice("fetches-stopped", None, "/t", "r1")
    assert (found.remedy, found.first.steps) == ("Run on r1:\n  SYSTEM START FETCHES <table>;", ())


def test_a_long_list_is_shortened_only_in_the_text():
    (found,) = Tree().put("block_numbers/all").parts("r1", *(f"all_{n}_{n}_0" for n in range(1, 101))).check()
    assert (len(found.steps), "lists the other 95" in found.remedy, len(found.remedy) < 1200) == (101, True, True)


def test_the_output_has_the_steps(tmp_path):
    save(gap().snapshot(), file := tmp_path / "gap.jsonl")
    (steps,) = (each["steps"] for each in records("check", "--snapshot", file) if each["kind"] == "log-gap")
    assert steps[1] == {
        "action": "set-znode",
        "replica": "",
        "target": "/tables/01/t/replicas/r2/is_lost",
        "value": "1",
    }
    assert json.dumps(steps) in chsim("check", "--snapshot", file, "--format", "tsv").stdout
    lines = [each.strip() for each in chsim("check", "--snapshot", file, "--format", "pretty").stdout.splitlines()]
    assert "3. Start r2." in lines


def test_the_files_have_only_known_keys_and_define_each_kind_once():
    files = (ROOT / "clickhouse_sim/inspector/diagnosis/remedies").glob("*.toml")
    assert sorted(kind for file in files for kind in tomllib.loads(file.read_text())) == sorted(KINDS)
    for kind, keys in KINDS.items():
        texts = {"setting", "before", "collect", "note", "risk", "when"}
        assert set(keys) <= {*texts, "needs", "steps", "most", "alternatives"}, kind
        assert "needs" not in keys or "collect" in keys or "alternatives" in keys, kind
        for remedy in (keys, *keys.get("alternatives", ())):
            assert remedy is keys or set(remedy) <= {"when", "needs", "each", "steps", "risk", "note", "most"}, kind
            assert all(set(step) <= {"do", "on", "name", "text"} for step in templates(remedy)), kind
