"""A cause is named only if the history has its evidence."""

import sys
import time
from collections import Counter
from dataclasses import replace

import pytest

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.conditions import Conditions
from clickhouse_sim.verify.history.facts import Facts
from clickhouse_sim.verify.history.tables import Contents, Roles, Tables
from clickhouse_sim.verify.judge.causes.findings import cause_of
from clickhouse_sim.verify.judge.causes.stale_reads import stale_cause
from clickhouse_sim.verify.judge.judgement import Judgement
from clickhouse_sim.verify.report import Difference
from clickhouse_sim.verify.search.variants import clock
from replica.api.commands import AlterTable, CreateView
from replica.api.fault_points import Point
from tests.clickhouse_sim.verify.judge.causes.test_explanations import cause, fail, insert, new_run
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, PRELUDE, failures, finding

READ_MODIFY_WRITE = """
import json
for version, change in enumerate([{"owner": "a"}, {"status": "running"}, {"status": "done"}], 1):
    found = run("SELECT * FROM jobs FINAL WHERE id = 1 FORMAT JSONEachRow", select_sequential_consistency=1)
    row = json.loads(found) if found else {"id": 1, "owner": "", "status": ""}
    run(f"INSERT INTO jobs FORMAT JSONEachRow {json.dumps({**row, **change, 'version': version})}", insert_quorum=2)
"""
JOBS = """CREATE TABLE jobs (id UInt64, owner String, status String, version UInt64)
ENGINE = ReplicatedReplacingMergeTree(version) ORDER BY id"""


def read(run, table, replica="r1"):
    statement = run.history.add(replica, f"SELECT * FROM {table}")
    statement.kind = Kind.READ
    statement.reads.add(table)
    return statement


def cause_in_next_second(seen):
    seen = replace(
        seen,
        settled_at=time.time(),
        conditions=replace(seen.conditions, clock=replace(seen.conditions.clock, next_second=True)),
    )
    found = [Difference("events", (), (), 1, 1, changed=1)]
    return cause_of(seen, new_run(), Judgement(Verdict.WRONG, None, found, is_due_to_clock=True))


@pytest.mark.parametrize("place", ["column", "token", "function", "nowhere"])
def test_the_remedy_is_about_the_time_only_if_the_program_has_sent_it(place):
    seen, now = new_run(), int(time.time())
    insert(seen, id=now if place == "column" else 1, token=f"batch-{now if place == 'token' else 1}")
    if place == "function":
        read(seen, "totals").facts = Facts(functions={"NOW"})
    found = cause_in_next_second(seen)
    assert found.explanation.startswith("The run was right after an immediate retry")
    assert ("depends on the time" in found.remedy) == (place != "nowhere")


def test_threads_can_end_differently_in_any_second():
    insert(seen := new_run(is_concurrent=True), id=1)
    assert "second" not in cause_in_next_second(seen).explanation


@pytest.mark.parametrize(("is_used", "kind"), [(True, "stale-read"), (False, "changed-rows")])
def test_a_stale_read_before_a_write_is_not_taken_for_a_clock(is_used, kind):
    write = insert(seen := new_run(), id=1)
    read(seen, "events", "r2").stale["events"] = [seen.history.statement_of(write)]
    if is_used:
        insert(seen, id=2)
    found = cause_in_next_second(seen)
    assert (found.kind, "second" in found.explanation) == (kind, not is_used)


@pytest.mark.slow
def test_a_lost_update_is_blamed_on_its_stale_read(verify, monkeypatch):
    monkeypatch.setattr(clock, "_RECOVERY_FAULTS", ("lost-response",))
    program = [sys.executable, "-c", PRELUDE + PIPELINE + READ_MODIFY_WRITE]
    runs = failures(verify("--routing round-robin --faults lost-response", program, JOBS))
    assert {run["cause"]["kind"] for run in runs} == {"stale-read"}
    assert not any("second" in run["cause"]["explanation"] for run in runs)


@pytest.mark.slow
def test_the_remedy_of_a_lost_update_passes(verify):
    synced = READ_MODIFY_WRITE.replace(
        "    found =", '    run("SYSTEM SYNC REPLICA ON CLUSTER default jobs")\n    found ='
    )
    assert finding(verify("--routing round-robin --faults lag", PIPELINE + synced, JOBS)) == PASSED


@pytest.mark.slow
def test_an_update_whose_quorum_failed_is_not_blamed_on_its_values(verify):
    options = "--routing round-robin --faults kill-before-quorum --position 3"
    assert finding(verify(options, PIPELINE + READ_MODIFY_WRITE, JOBS)) == ("lost", "failed-quorum")
    serial = READ_MODIFY_WRITE.replace("insert_quorum=2", "insert_quorum=2, insert_quorum_parallel=0")
    assert finding(verify(options, PIPELINE + serial, JOBS)) == PASSED


def test_an_old_definition_does_not_hide_a_read_of_stale_rows():
    seen = new_run()
    write = seen.history.statement_of(insert(seen, id=1))
    alter = seen.history.add("r1", "ALTER TABLE events ADD COLUMN n Int8")
    alter.commands.append(AlterTable("default", "events", ("ADD COLUMN n Int8",)))
    read(seen, "events", "r2").stale["events"] = [write, alter]
    seen.history.statement_of(insert(seen, id=2)).stale["events"] = [alter]
    found = stale_cause(seen)
    assert found.kind == "stale-read"
    assert f"had not yet replicated {write.label}" in found.explanation
    assert "SYNC REPLICA" in found.remedy
    assert "alter_sync = 2" in found.remedy


@pytest.mark.parametrize(("table", "kind"), [("events", "repeated-update"), ("totals", "changed-rows")])
def test_an_update_was_repeated_only_if_its_own_result_was_read(table, kind):
    seen = new_run()
    fail(seen, insert(seen, id=1))
    read(seen, table)
    insert(seen, id=2)
    assert cause(seen, new_run(), changed=1).kind == kind


@pytest.mark.parametrize(("table", "kind"), [("log", "local-table"), ("totals", "unexplained")])
def test_a_local_table_is_blamed_only_if_its_rows_were_needed(table, kind):
    seen = new_run()
    insert(seen, table="log", id=1).points = Counter({(Point.AFTER_COMMIT, ""): 1})
    read(seen, table, "r2")
    assert cause(seen, new_run(), lost=1).kind == kind


@pytest.mark.parametrize(("source", "kind"), [("events", "local-view"), ("other", "unexplained")])
def test_a_local_view_is_blamed_only_for_an_insert_into_its_source(source, kind):
    seen = new_run()
    create = seen.history.add("r2", "CREATE MATERIALIZED VIEW")
    create.commands.append(CreateView("db", "view", "db", "totals", "db", source, ""))
    insert(seen, table="db.events", id=1)
    assert cause(seen, new_run(), "totals", lost=1).kind == kind


@pytest.mark.parametrize("columns", [("id",), ("id", "at")])
def test_a_computed_value_is_blamed_only_if_the_table_has_one(columns):
    tables = Tables({"events": Contents(columns, {"r1": Counter()}, Roles())}, {})
    seen, clean = replace(new_run(), tables=tables), replace(new_run(), tables=tables)
    insert(clean, id=1)
    fail(seen, insert(seen, id=1))
    insert(seen, id=1)
    found = cause(seen, clean, duplicated=1)
    assert (found.kind, "the server computes" in found.explanation) == ("id-not-found", "at" in columns)


@pytest.mark.parametrize(("kind", "expected"), [(Kind.CHANGE, "deleted-before-retry"), (Kind.READ, "unexplained")])
def test_rows_were_removed_only_if_a_statement_can_remove_them(kind, expected):
    seen = replace(new_run(), conditions=Conditions())
    read(seen, "events").kind = kind
    assert cause(seen, seen, lost=1).kind == expected
