"""Each kind of broken table gets its cause, and ordinary work gets no finding."""

import random

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.findings import exit_code
from clickhouse_sim.inspector.diagnosis.remedies.steps import Effect, Type
from clickhouse_sim.inspector.diagnosis.remedies.templates import KINDS, advice
from clickhouse_sim.inspector.sources.snapshot_file import save
from tests.support.inspected import HEAD, Tree, alter, chsim, get, header, merge, mutate, records
from tests.support.paths import ROOT

MERGE = merge("all_0_0_0", "all_1_1_0", "all_0_1_1")
MUTATE = mutate("all_0_0_0", "all_0_0_0_5")
QUORUM = (
    "version: 1\npart_name: all_1_1_0\nrequired_number_of_replicas: 2\nactual_number_of_replicas: 1\nreplicas:\nr1\n"
)


def merging(tree, **reported):
    return tree.parts("r1", "all_1_1_0").parts("r2", "all_1_1_0").queue("r2", MERGE, **reported)


def locked(tree):
    return tree.put("block_numbers/all/block-0000000001", ephemeral_owner=2)


def left_to(replica):
    return f"Not executing merge for the part all_0_1_1, waiting for {replica} to execute merge."


def fetching(tries=13, **on_r1):
    failed = {"last_exception": "No active replica has part all_0_1_1", "num_tries": tries}
    return merging(Tree(age=5), **failed).queue("r1", MERGE, **(on_r1 or failed))


def detached():
    tree = Tree().stop("r2").put("replicas/r2/host")
    tree.servers["r2"] = {}
    return tree


def following(*replicas):
    tree = Tree(age=1).mutation()
    for replica in replicas:
        tree.report(replica, "replicas", is_leader=0)
    return tree


CAUSES = {
    "stuck table-detached": detached(),
    "stuck no-leader": following("r1", "r2"),
    "stuck mutation-killed": Tree().queue("r2", MUTATE, last_exception="Cannot parse"),
    "stuck sends-stopped": Tree().behind(last_exception="Transferring part to replica was cancelled"),
    "waiting wait-cycle": fetching(tries=9),
    "stuck replica-inactive": Tree().behind().stop("r2"),
    "stuck replica-lost": Tree().put("replicas/r2/is_lost", "1"),
    "stuck replica-readonly": Tree().stop("r2").report("r2", "replicas", is_readonly=1),
    "stuck log-not-copied": Tree().put("log/log-0000000000", get("all_0_0_0")),
    "stuck log-entry-rejected": Tree(age=1)
    .put("log/log-0000000000", "garbage")
    .report("r2", "replicas", last_queue_update_exception="Cannot parse input: expected 'format version: '"),
    "unknown log-entry-rejected": Tree(age=1).put("log/log-0000000000", "garbage"),
    "stuck part-on-inactive-replica": Tree().behind(last_exception="Connection refused").stop("r1"),
    "stuck part-lost": Tree().queue("r2", MERGE).queue("r2", get("all_1_1_0")),
    "stuck fetches-stopped": Tree().behind(postpone_reason="because replicated fetches are cancelled now."),
    "stuck merges-stopped": merging(Tree(), postpone_reason="because merges and mutations are cancelled now."),
    "stuck ttl-merges-stopped": merging(Tree(), postpone_reason="because merges with TTL are cancelled now."),
    "stuck merge-too-large": merging(Tree(), postpone_reason="(9 GiB) is greater than the current maximum (1 GiB)."),
    "stuck disk-full": merging(
        Tree(), last_exception="Cannot reserve 1 GiB", postpone_reason="recently it has failed"
    ),
    "stuck source-unreachable": Tree(age=1).behind(last_exception="Connection refused", num_tries=12),
    "stuck entry-failing": Tree().behind(last_exception="Checksum mismatch", num_tries=2),
    "stuck mutation-failing": Tree().mutation().queue("r2", MUTATE, last_exception="Division by zero"),
    "stuck mutation-not-assigned": Tree(age=300).mutation(),
    "stuck mutation-not-finalised": Tree().mutation(block=0),
    "stuck stale-lock": locked(Tree().mutation()),
    "stuck alter-missing": Tree().queue("r2", mutate("all_0_0_0", "all_0_0_0_5", 7)),
    "stuck not-started": Tree().behind(num_tries=0),
    "stuck parts-intersect": Tree().parts("r2", "all_1_2_1").queue("r2", MERGE),
    "stuck wait-cycle": merging(Tree(), postpone_reason=left_to("r1")).queue(
        "r1", MERGE, postpone_reason=left_to("r2")
    ),
    "waiting other-replica-merges": merging(Tree(), postpone_reason=left_to("r1")).queue(
        "r1", MERGE, is_currently_executing=1
    ),
    "waiting fetch-pool-full": Tree().behind(postpone_reason="because 16 fetches already executing, max 16."),
    "waiting fetch-bandwidth": Tree().behind(postpone_reason="fetches have already throttled by network settings"),
    "waiting executing": merging(
        Tree(), is_currently_executing=1, postpone_reason="merges and mutations are cancelled"
    ),
    "waiting source-unreachable": Tree(age=1).behind(last_exception="Connection refused", num_tries=1),
    "waiting obsolete": Tree(age=1).queue("r2", get("all_1_1_0")).put("quorum/failed_parts/all_1_1_0"),
    "waiting no-visible-cause": Tree(age=1).behind(),
    "unknown no-visible-cause": Tree().behind(),
    "unknown unreadable": Tree().behind().deny("replicas/r1/parts"),
}

FINDINGS = {
    "wait-cycle": fetching(),
    "table-detached": detached(),
    "replica-inactive": Tree().stop("r2"),
    "replica-lagging": Tree().behind(is_currently_executing=1),
    "all-replicas-lost": Tree().put("replicas/r1/is_lost", "1").put("replicas/r2/is_lost", "1"),
    "log-gap log-not-copied": Tree().put("log/log-0000000005", get("all_0_0_0")),
    "part-on-inactive-replica replica-inactive": Tree(age=1).behind().stop("r1"),
    "log-pointer-ahead": Tree().put("replicas/r2/log_pointer", "1"),
    "log-entry-rejected unreadable": Tree().put("log/log-0000000000", "garbage"),
    "part-missing": Tree().parts("r1", "all_1_1_0"),
    "parts-differ": Tree().put("replicas/r2/parts/all_0_0_0", header(b"b")),
    "parts-intersect": Tree(replicas=["r1"]).parts("r1", "all_1_2_1", "all_2_3_1"),
    "stale-lock": locked(Tree()),
    "quorum-pending replica-inactive": Tree(age=1).behind().stop("r2").put("quorum/status", QUORUM),
    "mutation-stuck": Tree().mutation(),
    "metadata-differs": Tree().put("replicas/r2/columns", "`k` UInt32\n"),
    "znode-growth": Tree().put("deduplication_hashes", num_children=2_000_000),
    "too-many-parts": Tree(replicas=["r1"]).parts("r1", *(f"all_{n}_{n}_0" for n in range(1000))),
    "orphaned-table": Tree(replicas=["r1"]).remove("replicas/r1"),
    "znodes-missing": Tree().remove("replicas/r2").report("r2", "replicas", is_readonly=1),
}

REMEDIES = {
    "stuck mutation-failing": "AND mutation_id = '0000000000'",
    "stuck mutation-killed": "MODIFY COLUMN <column> <old type>",
    "stuck wait-cycle": "always_fetch_merged_part = 0",
    "stuck mutation-not-assigned": "SYSTEM START MERGES db.t",
    "stuck no-leader": "replicated_can_become_leader = 1",
    "stuck stale-lock": "A persistent znode survives",
    "stuck table-detached": "ATTACH TABLE db.t",
    "stuck sends-stopped": "SYSTEM START REPLICATED SENDS db.t",
}

HEALTHY = {
    "one replica merges for all": fetching(is_currently_executing=1),
    "the leader was not queried": following("r2"),
    "leadership was not recorded": following("r2").report("r1", "replicas"),
    "mutation behind a merge": merging(Tree(age=1200)).mutation(),
    "idle": Tree(),
    "old parse error": Tree(age=1)
    .put("log/log-0000000000", get("all_0_0_0"))
    .report("r2", "replicas", last_queue_update_exception="Cannot parse input"),
    "log trimmed completely": Tree(replicas=["r1"]).put("log", cversion=14).put("replicas/r1/log_pointer", "7"),
    "retried until merged": Tree(age=5).behind(last_exception="No active replica has part", num_tries=12),
    "quorum insert": locked(Tree(age=1)).behind().put("quorum/status", QUORUM),
    "new mutation": Tree(age=1).mutation(),
    "finished mutation": Tree(replicas=["r1"]).mutation().put("replicas/r1/mutation_pointer", "0000000000"),
    "long merge": merging(Tree(age=1200)).parts("r1", "all_0_1_1"),
    "other compression": Tree().put("replicas/r2/parts/all_0_0_0", header(compression=b"b")),
    "dropped before fetched": Tree(age=1)
    .queue("r2", get("all_1_1_0"))
    .put("log/log-0000000000", f"{HEAD}drop\nall_0_2_999999999_999999999\n"),
    "pending alter": Tree(replicas=["r1"])
    .put("columns", "`x` Date\n")
    .queue("r1", alter(1), is_currently_executing=1),
    "outdated parts intersect": Tree(replicas=["r1"]).parts("r1", "all_1_2_1", "all_2_3_1", "all_0_3_2"),
    "abandoned number": Tree().put("block_numbers/all/block-0000000001"),
    "month syntax": Tree(age=1).parts("r1", "20180105_20180131_0_2_1").queue("r2", get("20180105_20180106_1_1_0")),
    "newer fields": Tree(age=1)
    .behind()
    .queue("r2", MERGE.replace("version: 4", "version: 9") + "apply_patches: 1\npatch-ab-all_2_2_0\n"),
}


@pytest.mark.parametrize("expected", CAUSES)
def test_cause(expected):
    assert [f"{each.verdict} {each.cause}" for each in CAUSES[expected].why(replica="r2")] == [expected]
    if expected.startswith("stuck"):
        assert exit_code(CAUSES[expected].check()) == 1


@pytest.mark.parametrize("expected", FINDINGS)
def test_finding(expected):
    findings = FINDINGS[expected].check()
    assert {each.kind for each in findings} == set(expected.split())
    assert exit_code(findings) == 1


@pytest.mark.parametrize("name", HEALTHY)
def test_healthy(name):
    assert HEALTHY[name].check() == []


@pytest.mark.parametrize("name", REMEDIES)
def test_remedy(name):
    assert REMEDIES[name] in CAUSES[name].why(replica="r2")[0].remedy
    assert any(REMEDIES[name] in each.remedy for each in CAUSES[name].check())


@pytest.mark.parametrize(("block", "ending"), [(5, " and 0000000001 (DELETE WHERE 0)."), (6, ".")])
def test_the_oldest_mutation_of_a_failing_entry_is_named(block, ending):
    tree = Tree().mutation(4).mutation(block, number=1, commands="(DELETE WHERE 0)")
    (found,) = tree.queue("r2", MUTATE, last_exception="Division by zero").why(replica="r2", mutation="0000000001")
    assert found.explanation.endswith(f"0000000000 (DELETE WHERE k){ending}")
    assert "KILL MUTATION WHERE database = 'db' AND table = 't' AND mutation_id = '0000000000'" in found.remedy


def reporting(reason):
    return {"postpone_reason": f"because {reason} are cancelled now", "last_postpone_time": "2023-11-14 22:10:00"}


def dead_source(**reported):
    return Tree().behind(**reported).stop("r1")


NO_HOLDER, STOPPED = "part-on-inactive-replica", "fetches-stopped"
SEVERAL_CAUSES = {
    "a dead source and a stop": (dead_source(**reporting("fetches")), 0, [NO_HOLDER, STOPPED]),
    "a stop that another entry reports": (
        dead_source(last_exception="No active replica has part").queue(
            "r2", get("all_0_0_0"), **reporting("fetches")
        ),
        0,
        [NO_HOLDER, STOPPED],
    ),
    "a merge behind both, with its own stop": (
        dead_source(**reporting("fetches")).queue("r2", MERGE, **reporting("merges and mutations")),
        1,
        [NO_HOLDER, STOPPED, "merges-stopped"],
    ),
    "a dead source and a full disk": (
        dead_source(last_exception="Cannot reserve 1 GiB", num_tries=50),
        0,
        [NO_HOLDER, "disk-full"],
    ),
    "one source offline and one lost": (
        dead_source().queue("r2", get("all_2_2_0")).queue("r2", merge("all_1_1_0", "all_2_2_0", "all_1_2_1")),
        2,
        [NO_HOLDER, "part-lost"],
    ),
    "an inactive replica and its source": (dead_source().stop("r2"), 0, ["replica-inactive", NO_HOLDER]),
    "a symptom is no cause": (dead_source(last_exception="Connection refused", num_tries=50), 0, [NO_HOLDER]),
    "an available source is no cause": (Tree().behind().stop("r2"), 0, ["replica-inactive"]),
}


@pytest.mark.parametrize("name", SEVERAL_CAUSES)
def test_every_cause_of_an_entry_is_listed(name):
    tree, number, expected = SEVERAL_CAUSES[name]
    found = tree.why(entry=f"queue-{number:010}")
    assert sorted(each.cause for each in found) == sorted(expected)
    assert all(each.remedy and each.verdict == "stuck" for each in found)
    assert {each.kind for each in tree.check()} >= set(expected) - {NO_HOLDER}


def test_the_backlog_of_an_inactive_replica_is_that_of_one_table():
    (found,) = Tree().behind().stop("r2").check()
    assert found.evidence.endswith("For this table, it has 1 entry queued and 0 to copy from the log.")


def test_a_mutation_has_all_causes_of_its_entries():
    found = dead_source(**reporting("fetches")).mutation().why(replica="r2", mutation="0000000000")
    assert [each.cause for each in found] == [NO_HOLDER, STOPPED]


def test_an_entry_that_was_never_copied_does_not_hide_a_lost_part():
    found = Tree(replicas=["r1"]).put("log/log-0000000000", get("all_1_1_0")).check()
    assert {each.kind for each in found} >= {"log-not-copied", "part-lost"}


def test_entries_are_grouped_under_their_root():
    (found,) = Tree().behind().queue("r2", MERGE).stop("r1").why(replica="r2")
    assert found.explanation == (
        "r2 waits for merge queue-0000000001, which needs part all_1_1_0. Only r1 has it, and r1 is not active."
    )
    assert found.entries == ["queue-0000000000", "queue-0000000001"]
    assert found.remedy.endswith("SYSTEM DROP REPLICA 'r1' FROM TABLE db.t;")


def test_the_selection_rules_find_an_overlap_with_running_work():
    tree = merging(Tree(), is_currently_executing=1).queue("r2", get("all_0_1_1_5"))
    tree.report("r2", "merges", result_part_name="all_0_1_1", progress=0.5, elapsed=9)
    (found,) = tree.why(entry="queue-0000000001")
    assert found.explanation.endswith("for merge queue-0000000000. r2 is executing it. It is 50% done after 9 s.")


def test_a_fetch_without_progress_is_stuck():
    tree = Tree().behind(is_currently_executing=1)
    assert (
        tree.report("r2", "replicated_fetches", result_part_name="all_1_1_0", elapsed=900).why()[0].verdict == "stuck"
    )


def test_an_alter_waits_for_the_mutation_of_the_previous_one():
    tree = Tree().mutation(alter_version=1).put("replicas/r2/metadata_version", "1")
    tree.queue("r2", mutate("all_0_0_0", "all_0_0_0_5", 1), last_exception="Cannot parse").queue("r2", alter(2))
    (found,) = tree.why(entry="queue-0000000001")
    assert found.cause == "mutation-failing"
    assert "waits for mutation 0000000000" in found.explanation


@pytest.mark.parametrize(("block", "cause"), [(2, "executing"), (5, "part-lost")])
def test_a_mutation_waits_only_for_earlier_parts(block, cause):
    tree = Tree().queue("r2", get("all_3_3_0")).behind(is_currently_executing=1).mutation(block)
    assert [each.cause for each in tree.why(replica="r2", mutation="0000000000")] == [cause]


def test_the_manual_lists_every_kind():
    manual = (ROOT / "docs/reference/findings.md").read_text()
    assert [kind for kind in KINDS if f"`{kind}`" not in manual] == []


def test_a_long_chain_is_followed_and_shortened():
    tree = Tree().queue("r2", get("all_1_1_0_1"))
    for version in range(1500, 0, -1):
        tree.queue("r2", mutate(f"all_1_1_0_{version}", f"all_1_1_0_{version + 1}"))
    (found,) = tree.why(entry="queue-0000000001")
    assert (found.cause, len(found.explanation) < 400) == ("part-lost", True)


@pytest.mark.parametrize(
    "path",
    [
        *("log", "replicas", "mutations", "quorum", "block_numbers/all", "columns", "replicas/r2"),
        *(
            f"replicas/r2/{name}"
            for name in ("queue", "parts", "parts/all_0_0_0", "log_pointer", "is_lost", "metadata")
        ),
    ],
)
def test_an_unreadable_znode_is_neither_healthy_nor_broken(path):
    assert exit_code(Tree().deny(path).check()) == 3


@pytest.mark.parametrize(
    ("scope", "is_table_gone"),
    [((), False), (("t",), False), (("/tables/01",), False), ((), True), (("db.t",), True)],
)
@pytest.mark.parametrize(("is_readonly", "kind", "code"), [(0, "replica-not-found", 3), (1, "znodes-missing", 1)])
def test_a_server_whose_znodes_are_gone_is_not_healthy(tmp_path, scope, is_table_gone, is_readonly, kind, code):
    tree = Tree().remove("replicas/r2").report("r2", "replicas", is_readonly=is_readonly)
    other = Tree("/tables/02/other", "other")
    other.servers, tree.servers = tree.servers, {}
    other.report("r2", "replicas")
    whole, part = tmp_path / "whole.jsonl", tmp_path / "part.jsonl"
    save(other.snapshot() if is_table_gone else other.snapshot(tree), whole)
    assert chsim("snapshot", *scope, "--snapshot", whole, "-o", part).exit_code == 0
    for source in (("--snapshot", whole, *scope), ("--snapshot", part)):
        assert [(each["kind"], each["replica"]) for each in records("check", *source)] == [(kind, "r2")]
        assert chsim("check", *source).exit_code == code
        for command in ("why", "queue"):
            assert "/tables/01/t/replicas/r2 was not found" in chsim(command, *source).stderr
    assert chsim("check", "other", "--snapshot", whole).exit_code == 0


@pytest.mark.parametrize(("log_changed", "code"), [(11, 1), (9, 3)])
def test_a_recent_pointer_beyond_the_log_is_an_error_once_an_entry_is_skipped(log_changed, code):
    tree = Tree(age=1).put("log", pzxid=log_changed).put("replicas/r2/log_pointer", "999", mzxid=10)
    assert ([each.kind for each in tree.check()], exit_code(tree.check())) == (["log-pointer-ahead"], code)


def test_an_entry_that_is_too_new_for_a_server_is_not_blamed_on_stopped_pulls():
    error = "Cannot read the log entry in /tables/01/t/log/log-0000000000, so later entries are blocked"
    tree = Tree(age=1).put("log/log-0000000000", get("all_0_0_0"))
    (found,) = tree.report("r2", "replicas", last_queue_update_exception=error).why(replica="r2")
    assert (found.verdict, found.cause, "upgrade r2" in found.remedy.lower()) == ("stuck", "log-entry-rejected", True)


def test_an_unknown_entry_type_does_not_hide_other_entries():
    tree = Tree().queue("r2", f"{HEAD}teleport\nall_0_0_0\n").queue("r2", get("all_1_1_0"))
    assert [each.cause for each in tree.why()] == ["part-lost", "unreadable"]
    assert "teleport" in tree.why()[1].explanation


def test_a_server_is_matched_with_its_own_shard_below_a_chroot():
    first = Tree("/prod/tables/01/t").behind(postpone_reason="fetches are cancelled")
    first.report("r2", "replicas", zookeeper_path="/tables/01/t")
    tables = Diagnosis(first.snapshot(Tree("/prod/tables/02/t").behind())).tables
    assert [table.replicas[1].server is not None for table in tables] == [True, False]


def test_a_choice_with_a_step_that_can_change_answers_has_a_risk():
    def can_change_answers(step):
        return isinstance(step, dict) and Type[step["do"]].effect in effects

    effects = (Effect.DECIDES, Effect.DROPS, Effect.FORCES, Effect.LOSES, Effect.TRUSTS, Effect.RESTORES)
    risks = [
        (kind, choice.get("risk") or ("steps" not in keys and keys.get("risk")))
        for kind, keys in KINDS.items()
        for choice in (keys, *keys.get("alternatives", ()))
        if any(can_change_answers(step) and "SETTING" not in step["do"] for step in choice.get("steps", ()))
    ]
    assert risks
    assert [kind for kind, risk in risks if not risk] == []


def test_a_read_only_replica_is_shown_with_its_reason():
    tree = Tree().stop("r2").report("r2", "replicas", is_readonly=1, zookeeper_exception="The disk may be wrong")
    tree.servers["r2"]["replicas"].pop(0)
    assert "read-only. It reports: The disk may be wrong." in tree.check()[0].evidence


def test_remedies_quote_names():
    assert advice("replica-inactive", ("d b", "t`;"), "/t", "r'1").remedy.endswith(r"'r\'1' FROM TABLE `d b`.`t\`;`;")


def test_damaged_znodes_never_raise():
    rng = random.Random(1)
    for _ in range(300):
        tree = locked(Tree()).behind().queue("r2", MERGE).queue("r1", MUTATE).queue("r1", alter(1)).mutation()
        tree.put("quorum/status", QUORUM).put("log/log-0000000000", MERGE)
        for path in rng.sample([each.removeprefix(f"{tree.path}/") for each in tree.nodes][1:], 4):
            value = rng.choice([b"", b"\xff", b"-1", b"9" * 5000, MERGE])
            change, *arguments = rng.choice(
                [(tree.remove, path), (tree.deny, path), (tree.put, path, value), (tree.put, f"{path}/x", value)]
            )
            change(*arguments)
        assert tree.check()
