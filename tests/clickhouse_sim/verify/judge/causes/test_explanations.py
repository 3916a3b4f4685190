"""The cause names what happened to the inserts, and the remedy all that must change. The runs are constructed."""

from collections import Counter
from dataclasses import replace

import pyarrow as pa
import pytest

from clickhouse_sim.faults.catalog import FAULTS, Kind
from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.attempts import Attempt, Route
from clickhouse_sim.verify.history.conditions import Conditions, StatementConditions
from clickhouse_sim.verify.history.observation import Exit, Observation
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.history.statements import NO_RESPONSE, History, Hit
from clickhouse_sim.verify.history.tables import Contents, Roles, Tables
from clickhouse_sim.verify.judge.causes.findings import cause_of, renumbered
from clickhouse_sim.verify.judge.deduplication import OWN_TOKEN
from clickhouse_sim.verify.judge.judgement import Judgement
from clickhouse_sim.verify.judge.tables.comparison import differences
from clickhouse_sim.verify.report import Difference
from replica.api.commands import BlockOutcome, InsertOptions, InsertStatus, PartOutcome, ViewOutcome
from replica.api.fault_points import Point
from replica.protocol.topology import Topology
from tests.clickhouse_sim.verify.judge.causes.test_wording import MOST_WORDS, words

STORED, DUPLICATE = InsertStatus.STORED, InsertStatus.DUPLICATE
COLLAPSING, REPLACING = Roles(sign="sign", key=("id",)), Roles(key=("id",))
SUMMING = Roles(sums=True, key=("id",))


def new_run(roles=None, *, shards=1, is_concurrent=False):
    """The tables are `events` and `totals`. With `roles`, their engine merges rows."""
    contents = Contents((), {"r1": Counter()}, roles or Roles())
    if roles:
        contents = replace(contents, unmerged=contents)
    tables = Tables(dict.fromkeys(("events", "totals"), contents), {})
    conditions = Conditions(
        schedule=(Injection(FAULTS["lost-response"], 1),), statements=StatementConditions(is_concurrent=is_concurrent)
    )
    return Observation(Topology.uniform(shards, 2), History(), Exit(0), tables, conditions=conditions)


def insert(run, status=STORED, *, table="events", in_view=None, key=(), token="", is_async=False, **columns):
    """Add an insert of one row. `in_view` is its status in `totals`, and `key` the columns of its sharding key."""
    history = run.history
    statement = history.add("r1", f"INSERT INTO {table}")
    options = InsertOptions(insert_deduplication_token=token, async_insert=is_async)
    block = pa.table({name: [value] for name, value in columns.items()})
    attempt = Attempt(len(history.attempts) + 1, "r1", table, options, block, statement.number)
    views = [ViewOutcome(("view",), "totals", (PartOutcome("all", in_view, 1, block_id="id"),))] if in_view else []
    attempt.outcome = BlockOutcome(0, 1, (PartOutcome("all", status, 1, block_id="id"),), views=tuple(views))
    attempt.points[Point.AFTER_COMMIT, "/events"] = 1
    if key:
        attempt.routes = [Route(table, f"cityHash64({', '.join(key)})", (), lambda listed: False, key)]
    statement.kind, statement.attempts = Kind.INSERT, [attempt]
    history.attempts.append(attempt)
    return attempt


def fail(run, attempt, fault="lost-response", position=0):
    statement = run.history.statement_of(attempt)
    statement.error = attempt.error = NO_RESPONSE
    cell = Injection(FAULTS[fault], position or attempt.number, statement.number)
    run.history.hits.append(Hit(cell, statement, attempt, attempt.number, attempt.table))
    return cell


def cause(seen, clean, table="events", *, is_due_to_lag=False, **counts):
    found = [Difference(table, (), (), 1, 1, **counts)]
    result = cause_of(seen, clean, Judgement(Verdict.WRONG, None, found, is_due_to_lag=is_due_to_lag))
    assert words(result.remedy) <= MOST_WORDS
    return result


def with_insert_before_retry(roles, row, between, **view):
    seen, clean = new_run(roles), new_run(roles)
    insert(clean, **row)
    fail(seen, insert(seen, **row))
    insert(seen, **between, in_view=view.get("in_view"))
    insert(seen, DUPLICATE, **row, in_view=DUPLICATE if view else None)
    return seen, clean


@pytest.mark.parametrize("count", ["lost", "duplicated", "changed"])
@pytest.mark.parametrize(
    ("roles", "row", "cancellation"),
    [
        (COLLAPSING, {"id": 1, "n": 5, "sign": 1}, {"id": 1, "n": 5, "sign": -1}),
        (REPLACING, {"id": 1, "n": 5}, {"id": 1, "is_deleted": 1}),
        (SUMMING, {"id": 1, "n": 5}, {"id": 1, "n": -5}),
    ],
    ids=["sign", "deletion mark", "negative amount"],
)
def test_an_insert_is_deduplicated_after_its_rows_were_cancelled(roles, row, cancellation, count):
    found = cause(*with_insert_before_retry(roles, row, cancellation), **{count: 1})
    assert found.kind == "cancelled-rows"
    assert found.explanation.startswith("Insert 3 was deduplicated as a copy of insert 1, although insert 2 had")
    assert found.remedy.startswith("Do not cancel rows")


def test_a_cancellation_is_found_in_the_target_of_a_view():
    seen, clean = with_insert_before_retry(SUMMING, {"id": 1, "n": 5}, {"id": 1, "n": -5}, in_view=STORED)
    assert "those rows in totals" in cause(seen, clean, "totals", lost=1).explanation


@pytest.mark.parametrize(("roles", "other_id"), [(None, 1), (REPLACING, 2)], ids=["no merges", "other key"])
def test_an_insert_that_is_not_merged_with_the_rows_does_not_cancel_them(roles, other_id):
    seen, clean = with_insert_before_retry(roles, {"id": 1, "n": 5}, {"id": other_id, "n": -5})
    assert cause(seen, clean, lost=1).kind != "cancelled-rows"


def test_a_batch_of_the_input_is_no_cancellation():
    seen, clean = with_insert_before_retry(REPLACING, {"id": 1, "n": 5}, {"id": 1, "n": 6})
    insert(clean, id=1, n=6)
    assert cause(seen, clean, lost=1).kind != "cancelled-rows"


@pytest.mark.parametrize(("last", "is_cancelled"), [(5, True), (6, False)], ids=["retry", "no retry"])
def test_rows_are_cancelled_although_they_were_never_stored(last, is_cancelled):
    seen, clean = new_run(SUMMING), new_run(SUMMING)
    insert(clean, id=1, n=5)
    fail(seen, failed := insert(seen, id=1, n=5), "lost-request")
    failed.outcome, failed.points = None, Counter()
    insert(seen, id=1, n=-5)
    insert(seen, id=1, n=last)
    assert (cause(seen, clean, lost=1).kind == "cancelled-rows") == is_cancelled


@pytest.mark.parametrize(("fault", "is_due_to_lag"), [("late-request", False), ("lost-response", True)])
def test_a_late_or_stale_cursor_does_not_hide_a_cancellation(fault, is_due_to_lag):
    seen, clean = new_run(SUMMING), new_run(SUMMING)
    for run in (clean, seen):
        insert(run, id=1, n=5)
        saved = insert(run, table="cursors", height=1)
    fail(seen, saved, fault)
    write, lookup = seen.history.statement_of(saved), seen.history.add("r2", "SELECT height FROM cursors")
    write.ended, lookup.reads, lookup.stale = lookup.started + 1, {"cursors"}, {"cursors": [write]}
    insert(seen, id=1, n=-5)
    insert(seen, DUPLICATE, id=1, n=5)
    found = cause(seen, clean, lost=1, is_due_to_lag=is_due_to_lag)
    assert (found.kind, "read cursors on r2" in found.explanation) == ("cancelled-rows", is_due_to_lag)


def test_a_new_token_does_not_make_a_cancellation_safe_for_a_view():
    seen, clean = new_run(SUMMING), new_run(SUMMING)
    insert(clean, id=1, n=5, token="a", in_view=STORED)
    fail(seen, insert(seen, id=1, n=5, token="b"), "kill-between-table-and-view")
    insert(seen, id=1, n=-5, token="c", in_view=STORED)
    insert(seen, id=1, n=5, token="d", in_view=STORED)
    found = cause(seen, clean, "totals", lost=1)
    assert "failed before it reached totals. Insert 2 cancelled" in found.explanation
    assert found.remedy.endswith(OWN_TOKEN)


@pytest.mark.parametrize(
    ("expected", "found", "counts"),
    [
        ("a5+ b5+", "a5+ a5- b5+", (1, 0, 0)),
        ("a5+ b5+", "a5+ a0- b5+", (1, 0, 0)),
        ("a5+ a5- b5+", "a5+ a5- a5- b5+", (0, 1, 0)),
        ("a5+", "a5+ a0- a5+", (0, 2, 0)),
    ],
    ids=["cancelled", "cancelled by key", "copy of a cancellation", "wrong sum"],
)
def test_a_row_that_was_cancelled_counts_as_lost(expected, found, counts):
    def tables(text):
        rows = Counter((key, amount, f"{sign}1".lstrip("+")) for key, amount, sign in text.split())
        stored = Contents(("id", "n", "sign"), {"r1": rows}, COLLAPSING)
        return Tables({"events": replace(stored, unmerged=stored)}, {})

    (difference,) = differences(tables(expected), tables(found), {})
    assert (difference.lost, difference.duplicated, difference.changed) == counts


def with_new_trace(key, *, roles=None, shards=2, is_concurrent=True, fault="lost-response", token=""):
    """The retry of an asynchronous insert into a Distributed table has another `trace`."""
    seen, clean = (new_run(roles, shards=shards, is_concurrent=is_concurrent) for _ in range(2))
    row = {"id": 1, "line": "a", "key": key, "is_async": True, "token": token}
    insert(clean, trace="x", **row)
    fail(seen, insert(seen, trace="y", **row), fault)
    insert(seen, trace="z", **row)
    return seen, clean


SHARD, SYNC = "Shard events by columns of the input, not by `trace`. ", "Insert with async_insert = 0. "


@pytest.mark.parametrize(
    ("run", "steps"),
    [
        ({"key": ("id", "trace")}, SHARD + SYNC),
        ({"key": ("trace",), "roles": REPLACING}, SHARD.replace("columns", "ORDER BY columns") + SYNC),
        ({"key": ("trace",), "is_concurrent": False}, SHARD),
        ({"key": ("trace",), "shards": 1}, SYNC),
        ({"key": ("id",)}, SYNC),
    ],
)
def test_one_remedy_has_the_sharding_key_the_flush_and_the_token(run, steps):
    found = cause(*with_new_trace(**run), duplicated=1)
    assert found.remedy == steps + OWN_TOKEN
    assert ("sharding key of events changes with `trace`" in found.explanation) == ("Shard" in steps)


def test_the_remedy_for_a_shared_flush_also_has_the_sharding_key():
    seen, clean = with_new_trace(("trace",), token="a")
    seen.attempts[0].flushed_with = (1, 3)
    found = cause(seen, clean, duplicated=1)
    assert (found.kind, found.remedy) == ("batched-retry", (SHARD + SYNC).strip())


def test_the_remedy_for_another_shard_also_has_the_flush_and_the_token():
    seen, clean = with_new_trace(("trace",))
    seen.attempts[1].changed_key = "events"
    found = cause(seen, clean, duplicated=1)
    assert (found.kind, found.remedy) == ("changed-sharding-key", SHARD + SYNC + OWN_TOKEN)


def test_the_remedy_for_a_changed_retry_also_has_the_batches_of_a_send_queue():
    seen, clean = with_new_trace(("id",), is_concurrent=False)
    seen.attempts[1].delivered.append(replace(seen.attempts[1], origins=seen.attempts, delivered=[]))
    assert cause(seen, clean, duplicated=1).remedy == f"Set distributed_foreground_insert = 1. {OWN_TOKEN}"


@pytest.mark.parametrize(("reads", "kind"), [(set(), "changed-value"), ({"events"}, "still-running")])
def test_an_unrelated_insert_does_not_overtake_a_late_one(reads, kind):
    seen, clean = with_new_trace((), shards=1, fault="late-request")
    insert(seen, table="sources", id=1)
    late, _, other = seen.history.statements
    late.ended, other.reads = other.started + 1, reads
    assert cause(seen, clean, duplicated=1).kind == kind


def test_a_repeated_batch_is_recognized_when_threads_swap_the_batches():
    seen, clean = new_run(), new_run()
    for number in (2, 1):
        insert(clean, id=number, line=f"line {number}", level="INFO", trace=f"x{number}")
    for number in (1, 2):
        insert(seen, id=number, line=f"line {number}", level="INFO", trace=f"y{number}")
    fail(seen, insert(seen, table="sources", id=1))
    insert(seen, id=1, line="line 1", level="INFO", trace="z")
    assert "insert 1 was repeated too" in cause(seen, clean, duplicated=1).explanation


def test_a_cause_names_the_stale_lookup_that_led_to_the_retry():
    seen, clean = new_run(), new_run()
    insert(clean, id=1, trace="x")
    fail(seen, insert(seen, id=1, trace="y"))
    for number in (1, 2):
        lookup = seen.history.add("r2", f"SELECT {number}")
        lookup.kind, lookup.reads, lookup.stale = Kind.READ, {"events"}, {"events": seen.history.statements[:1]}
        insert(seen, id=number, trace=f"z{number}")
    found = cause(seen, clean, duplicated=1, is_due_to_lag=True)
    assert found.explanation == (
        "Statement 2 (SELECT 1) read events on r2, which had not yet replicated statement 1 (INSERT INTO events). "
        "The retry of insert 1 has another block id because column `trace` changed."
    )
    assert (found.kind, found.remedy) == ("changed-value", OWN_TOKEN)


def test_the_places_of_a_run_are_given_if_a_retry_has_shifted_them():
    seen = new_run()
    first = fail(seen, insert(seen, id=1))
    insert(seen, id=1)
    second = fail(seen, insert(seen, id=2), position=2)
    assert renumbered((first,), seen) == ()
    assert renumbered((second,), seen) == ("insert 3",)
    assert renumbered((first, second), seen) == ("insert 1", "insert 3")


@pytest.mark.parametrize(("other_shard", "outcome"), [(DUPLICATE, "deduplicated"), (STORED, "partly deduplicated")])
def test_a_queued_block_is_partly_deduplicated_only_if_a_shard_stores_some(other_shard, outcome):
    seen = new_run()
    attempt = insert(seen, DUPLICATE, id=1)
    queued = PartOutcome("all", InsertStatus.QUEUED, 1, shard=2)
    attempt.outcome = replace(attempt.outcome, parts=(*attempt.outcome.parts, queued))
    attempt.delivered.append(insert(new_run(), other_shard, id=1))
    assert seen.history.statements[0].outcome == f"OK, {outcome}"
