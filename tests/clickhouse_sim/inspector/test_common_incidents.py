"""Snapshots of common incidents, rebuilt after public reports on ClickHouse 18.16 or in the model.

Each has one root cause. tests/remedies executes the cures on generated incidents of the same kinds.
"""

import json

import pytest

from tests.support.inspected import chsim, records
from tests.support.paths import ROOT


def source(name):
    return f"--snapshot={ROOT}/tests/data/inspector/incidents/{name}.jsonl.gz"


def check(name, *scope):
    return records("check", *scope, source(name))


def statements(remedy):
    return [(step["replica"], step["value"] or step["target"] or step["action"]) for step in remedy["steps"]]


def rehearsed(name, *options):
    return json.loads(chsim("rehearse", source(name), "--seeds=1", "--format=json", *options).stdout)


def test_the_failing_mutation_is_killed_and_not_the_valid_one_before_it():
    """https://github.com/ClickHouse/ClickHouse/issues/11611"""
    (found,) = check("delete-then-bad-modify")
    (option,) = (each for each in found["alternatives"] if each["condition"] == "To let it run")
    assert (found["steps"], "mutation 0000000000: DELETE" in found["remedy"]) == ([], True)
    assert statements(option) == [
        ("r1", "KILL MUTATION WHERE database = 'default' AND table = 'k' AND mutation_id = '0000000001'"),
        ("r1", "ALTER TABLE default.k MODIFY COLUMN v String"),
    ]
    also = sorted((symptom["kind"], symptom["replica"]) for symptom in found["also"])
    assert also == [("mutation-failing", "r2"), ("mutation-stuck", "r1"), ("mutation-stuck", "r2")]


def test_a_lost_volume_on_an_old_release_has_two_cures_and_their_query():
    (found,) = check("lost-volume-table")
    (other,) = found["alternatives"]
    assert statements(found) == [("o2", "ATTACH TABLE default.vol")]
    assert other["condition"].startswith("If SHOW CREATE TABLE default.vol fails on o2")
    assert [step["action"] for step in other["steps"]] == ["delete-znode", "repair", "wait"]


def test_a_database_rejoins_after_a_lost_volume():
    (found,) = check("lost-volume-database")
    assert statements(found) == [
        ("r1", "SYSTEM DROP DATABASE REPLICA '01|r2' FROM DATABASE shop"),
        ("r1", "SYSTEM DROP REPLICA 'r2' FROM DATABASE shop"),
        ("r2", "CREATE DATABASE shop ENGINE = Replicated('/clickhouse/databases/shop', '{shard}', '{replica}')"),
        ("r2", "wait"),
    ]
    assert "Start r2" not in json.dumps(records("why", source("lost-volume-database")))


def test_an_old_release_refuses_inserts_at_300_parts():
    """https://github.com/ClickHouse/ClickHouse/issues/8968"""
    (found,) = check("too-many-parts-300")
    assert (found["severity"], found["kind"]) == ("error", "too-many-parts")
    assert "parts_to_throw_insert is 300" in found["evidence"]


def test_the_fullest_replica_is_restored_first_and_the_database_last():
    """https://github.com/ClickHouse/ClickHouse/issues/52561"""
    (table,), (everything,) = check("keeper-lost", "ev"), check("keeper-lost")
    assert [replica for replica, text in statements(table) if "RESTORE" in text] == ["r2", "r3", "r1"]
    assert statements(everything)[-3:] == [(f"r{n}", "SYSTEM RESTORE DATABASE REPLICA shop") for n in (1, 2, 3)]
    assert {*statements(table), *statements(check("keeper-lost", "shop")[0])} == set(statements(everything))
    assert [each for each in statements(everything) if each in statements(table)] == statements(table)


def test_rows_that_a_restore_left_in_detached_are_reported():
    (found,) = check("keeper-lost-after-restore", "ev")
    assert (found["kind"], found["severity"]) == ("rows-detached", "warning")
    assert "no active part covers detached/all_1_1_0 on r2 and r3 (block 1 of partition all" in found["evidence"]
    assert ("r2", "ALTER TABLE chsim_backup.default_ev_1 ATTACH PART 'all_1_1_0'") in statements(
        found["alternatives"][0]
    )
    (copies,) = check("keeper-lost-after-restore", "shop.a")  # the restore has renamed the part on r1
    assert (copies["kind"], copies["steps"]) == ("rows-detached", [])


def test_a_server_that_exits_at_startup_is_pointed_to_its_log():
    """https://github.com/ClickHouse/ClickHouse/issues/29522"""
    (found,) = check("power-cut-server-exits")
    (forced,) = (each for each in found["alternatives"] if "its log" in each["condition"])
    assert statements(forced) == [
        ("", "/clickhouse/tables/01/pc/replicas/o2/flags/force_restore_data"),
        ("o2", "start"),
    ]
    assert ("move to detached/" in forced["risk"], found["risk"]) == (True, "")


def test_a_table_that_was_created_during_the_read_is_no_finding():
    assert check("busy-znodes-missing") == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "options", "verdict"),
    [
        ("delete-then-bad-modify", [], "inconclusive"),  # it lets the DELETE run
        ("delete-then-bad-modify", ["--sql", "KILL MUTATION WHERE mutation_id = '0000000000'"], "not-cured"),
        ("power-cut-undone-truncate", ["tr", "--confirm=remaining-parts"], "inconclusive"),  # it gives up rows
        ("lost-volume-database", [], "cured"),
        ("keeper-lost", ["ev", "--confirm=remaining-parts", "--confirm=parts-to-fetch"], "cured"),
        ("keeper-lost", ["ev", "--replica=r1", "--sql=SYSTEM RESTORE REPLICA ev"], "not-cured"),
    ],
)
def test_rehearsal(name, options, verdict):
    report = rehearsed(name, *options)
    assert report["verdict"] == verdict, report


@pytest.mark.slow
def test_both_causes_of_a_missing_table_are_rehearsed():
    report = rehearsed("lost-volume-table")
    (fact,) = (fact for fact in report["unknown_facts"] if fact["kind"] == "detached-table")
    assert (report["verdict"], fact["is_cured_otherwise"]) == ("inconclusive", False)
    assert (fact["with_other_steps"]["problems"], fact["with_other_steps"]["lost"]) == ([], [])
