"""A finding has one short remedy that fits the deployment. The runs here are constructed."""

import ast
from collections import Counter
from contextlib import suppress
from dataclasses import replace
from itertools import product

import pyarrow as pa
import pytest

from clickhouse_sim.faults.catalog import FAULTS, Kind
from clickhouse_sim.verify.coverage import Verdict
from clickhouse_sim.verify.history.attempts import Attempt
from clickhouse_sim.verify.history.conditions import BalancerConditions, Conditions
from clickhouse_sim.verify.history.observation import Exit, Observation
from clickhouse_sim.verify.history.schedule import Injection
from clickhouse_sim.verify.history.statements import History, Hit
from clickhouse_sim.verify.history.tables import Contents, Roles, Tables
from clickhouse_sim.verify.judge.causes import remedies
from clickhouse_sim.verify.judge.causes.findings import cause_of
from clickhouse_sim.verify.judge.causes.rare_faults import other_result
from clickhouse_sim.verify.judge.causes.stale_reads import stale_cause
from clickhouse_sim.verify.judge.deduplication import OWN_TOKEN, TOKEN_AFTER_DELETE
from clickhouse_sim.verify.judge.judgement import Judgement
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.report import Difference
from clickhouse_sim.verify.reports.text_report import report_lines
from clickhouse_sim.verify.search.confirmation import confirming_servers
from clickhouse_sim.verify.statements.description import facts_of
from replica.api.commands import (
    BlockOutcome,
    DeduplicateInsert,
    DropPartition,
    InsertOptions,
    InsertStatus,
    Mutate,
    PartOutcome,
    RowSource,
    ViewOutcome,
)
from replica.api.fault_points import Point
from replica.protocol.topology import Topology
from tests.clickhouse_sim.verify.constructed import verified
from tests.support.paths import ROOT

MOST_WORDS = 50
TABLE = "default.events"
ONE_SERVER, REPLICAS = Topology.uniform(1, 1), Topology.uniform(1, 3)
CLOUD = replace(REPLICAS, configured=replace(REPLICAS.configured, deployment="cloud"))
EARLIER = InsertOptions(
    deduplicate_insert=DeduplicateInsert.BACKWARD_COMPATIBLE_CHOICE,
    deduplicate_blocks_in_dependent_materialized_views=False,
)
OPTIONS = [
    InsertOptions(),
    InsertOptions(deduplicate_insert=DeduplicateInsert.DISABLE),
    InsertOptions(row_source=RowSource.UNSTABLE_SELECT),
    EARLIER,
    replace(EARLIER, async_insert=True),
]


def words(text):
    return sum(any(map(str.isalnum, word)) for word in text.split())


def run(topology=REPLICAS, options=OPTIONS[0], *, is_replicated=True, has_view=False, routing="failover", at="1"):
    """One insert. Only a replicated table keeps its id, and `at` is a value from the clock."""
    history, block = History(), pa.table({"id": [1], "at": [at]})
    statement = history.add("r1", "INSERT INTO events")
    attempt = Attempt(1, "r1", TABLE, options, block, statement.number)
    block_id, path, copy = ("id", "/events", "r1") if is_replicated else ("", "", "")
    parts = (PartOutcome("all", InsertStatus.STORED, 1, block_id=block_id),)
    views = [ViewOutcome(("default.v",), "default.totals", parts)] if has_view else []
    attempt.outcome = BlockOutcome(0, 1, parts, views=tuple(views))
    attempt.points[Point.AFTER_COMMIT, path] = 1
    statement.kind, statement.attempts, history.attempts = Kind.INSERT, [attempt], [attempt]
    contents = Contents(("id", "at"), {copy: Counter([("1", at)])}, Roles())
    tables = Tables(dict.fromkeys([TABLE, *(view.table for view in views)], contents), {})
    return Observation(
        topology, history, Exit(0), tables, conditions=Conditions(balancer=BalancerConditions(routing=routing))
    )


def safe_retry(seen, clean=None):
    return remedies.safe_retry(seen, clean or seen, seen.attempts[0])


def test_no_text_is_longer_than_a_remedy_may_be():
    paths = list(ROOT.glob("clickhouse_sim/verify/judge/**/*.py"))
    assert paths
    for path in paths:
        tree = ast.parse(path.read_text())
        docstrings = {node.value for node in ast.walk(tree) if isinstance(node, ast.Expr)}
        for node in set(ast.walk(tree)) - docstrings:
            if isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Constant) and isinstance(node.value, str)):
                assert words(ast.unparse(node)) <= MOST_WORDS, (path, node.lineno)


@pytest.mark.parametrize("topology", [ONE_SERVER, REPLICAS, CLOUD], ids=["one server", "replicas", "cloud"])
def test_composed_remedies_are_short_and_fit_the_deployment(topology):
    for options, is_replicated, has_view in product(OPTIONS, (False, True), (False, True)):
        seen = run(topology, options, is_replicated=is_replicated, has_view=has_view)
        for remedy in (
            f"Retry the same insert until it succeeds. {safe_retry(seen)}",
            remedies.start_over(seen),
            remedies.shared_rows(seen, TABLE),
            remedies.fresh_subquery(seen, TABLE),
            remedies.fresh_read(seen, seen.history.statements[0], TABLE),
        ):
            assert words(remedy) <= MOST_WORDS
            assert " Or " not in remedy
            assert topology is not ONE_SERVER or not ("ON CLUSTER" in remedy or "ZooKeeper" in remedy)


def test_a_retry_that_is_deduplicated_needs_no_step():
    assert safe_retry(run()) == ""


def test_a_window_comes_with_a_token():
    window = f"Set non_replicated_deduplication_window = 1000 on {TABLE}."
    assert safe_retry(run(is_replicated=False)) == f"{window} {OWN_TOKEN}"


@pytest.mark.parametrize(("routing", "step"), [("sticky", "Set non_replicated"), ("failover", "Give default.events")])
def test_a_window_of_one_server_does_not_survive_a_failover(routing, step):
    seen = run(is_replicated=False, routing=routing)
    seen.history.add("r2", "SELECT 1")
    assert safe_retry(seen).startswith(step)


@pytest.mark.parametrize(
    ("mutated", "command", "token"),
    [
        ("events", "DELETE WHERE 1", TOKEN_AFTER_DELETE),
        ("totals", "DELETE WHERE 1", TOKEN_AFTER_DELETE),
        ("other", "DELETE WHERE 1", OWN_TOKEN),
        ("events", "UPDATE at = 0 WHERE 1", OWN_TOKEN),
    ],
)
def test_a_token_must_be_new_only_after_a_delete_in_a_table_that_the_insert_reaches(mutated, command, token):
    seen = replace(run(has_view=True), may_have_dropped_rows=True)
    seen.history.statements[0].commands.append(Mutate("default", mutated, command))
    seen.history.statements[0].facts = facts_of(f"ALTER TABLE {mutated} {command}")
    assert cause_of(seen, run(), Judgement(Verdict.LOST)).remedy.startswith(token)


def test_a_token_does_not_help_across_partitions():
    seen = run(at="2")
    assert safe_retry(seen, run()) == OWN_TOKEN
    seen = replace(seen, tables=replace(seen.tables, partition_columns={TABLE: ["at"]}))
    assert safe_retry(seen, run()) == f"Partition {TABLE} by a column of the input, not by `at`. {OWN_TOKEN}"


@pytest.mark.parametrize(
    ("reader", "text"),
    [
        ("r1", "on r1 before statement 2 (TRUNCATE events) had taken effect there. With alter_sync = 0"),
        ("r2", "on r2, which had not yet replicated statement 2"),
    ],
)
def test_a_server_does_not_replicate_its_own_statement(reader, text):
    seen = run(CLOUD)
    truncate, read = seen.history.add("r1", "TRUNCATE events"), seen.history.add(reader, "SELECT 1 FROM events")
    truncate.last_command = DropPartition("default", "events", alter_sync=0)
    read.reads, read.stale = {TABLE}, {TABLE: [truncate]}
    cause = stale_cause(seen)
    assert text in cause.explanation
    assert cause.remedy.endswith("Set alter_sync = 2 for TRUNCATE, ALTER and OPTIMIZE.")


def test_a_fallback_to_single_rows_is_named(monkeypatch):
    async def program(session):
        try:
            await session.insert("events", [1, 2])
        except Exception:
            for row in (1, 2):
                await session.insert("events", [row])

    report, _ = verified(monkeypatch, program, faults=("lost-response",))
    ((failure,),) = report.findings()
    assert "falls back to sending a batch row by row, as in insert 2" in failure.cause.explanation
    assert failure.cause.remedy.startswith("Remove that fallback")
    assert words(failure.cause.remedy) <= MOST_WORDS


@pytest.mark.parametrize(
    ("counts", "summary"),
    [
        ((4, 4, 0, 2), "the totals are too large in 2 of 4 rows"),
        ((4, 4, 1, 0), "the totals are too small in 1 of 4 rows"),
        ((4, 3, 3, 0), "expected 4 rows, found 3 (1 lost), and the totals are too small in 2"),
        ((4, 4, 1, 1), "expected 4 rows, found 4 (1 lost, 1 duplicated)"),
        ((4, 6, 0, 2, 1), "expected 4 rows, found 6 (2 duplicated, 1 changed)"),
    ],
)
def test_wrong_totals_are_not_called_rows(counts, summary):
    assert Difference("t", (), (), *counts).summary == f"t: {summary}"


def test_a_label_has_one_pair_of_parentheses():
    assert History().add("r1", "(refused before it was read)").label == "statement 1 (refused before it was read)"


def test_a_bug_that_most_faults_show_does_not_push_its_finding_off_the_screen(monkeypatch):
    async def program(session):
        with suppress(Exception):
            await session.insert("events", [1])

    report, _ = verified(monkeypatch, program)
    short, whole = (list(report_lines(report, verbose=verbose)) for verbose in (False, True))
    table = short[2 : short.index("", 2)]
    assert (len(table), table[1].split()[0]) == (10, "lost-request")
    assert "other faults" in table[-1]
    assert "lost" in table[-1]
    assert whole.index("", 2) > 20


@pytest.mark.parametrize(("attempts", "advice"), [(1, "retry the statement."), (3, "retry for longer.")])
def test_a_program_that_has_retried_is_not_told_to_retry(monkeypatch, attempts, advice):
    async def program(session):
        for _ in range(attempts - 1):
            with suppress(Exception):
                return await session.insert("events", [1])
        return await session.insert("events", [1])

    report, _ = verified(monkeypatch, program, faults=("outage",))
    ((failure,),) = report.findings()
    assert (failure.gap, failure.cause.remedy.endswith(advice)) == ("gave-up", True)


@pytest.mark.parametrize(("topology", "servers"), [(ONE_SERVER, 1), (REPLICAS, 2)])
def test_lag_is_confirmed_on_no_more_servers_than_the_run_had(topology, servers):
    judgement = Judgement(Verdict.DUPLICATED, is_due_to_lag=True)
    assert len(confirming_servers(Options(("loader",)), (), judgement, run(topology))) == servers


def test_an_error_under_status_200_needs_progress_headers(monkeypatch):
    async def program(session):
        await session.insert("events", [1])

    report, _ = verified(monkeypatch, program, faults=("error-under-200",))
    ((gap,),) = report.findings()
    assert "no progress headers" in gap.cause.explanation


@pytest.mark.parametrize("restarts", [0, 1])
def test_a_program_that_exits_at_a_broken_result_has_not_used_its_rows(restarts):
    seen = run()
    read = seen.history.add("r1", "SELECT id FROM events")
    seen.history.hits.append(Hit(Injection(FAULTS["lost-result"]), read, None, 0, ""))
    seen.history.add("r1", "INSERT INTO events").start = restarts
    assert bool(other_result(seen)) == (not restarts)


@pytest.mark.parametrize(("retries_swap", "advice"), [(True, "do not retry the swap"), (False, "retry for longer")])
def test_an_outage_is_no_reason_to_retry_a_swap(retries_swap, advice):
    seen = replace(run(), exit=Exit(1))
    swap = "EXCHANGE TABLES a AND b"
    for sql in (swap, swap if retries_swap else "CREATE TABLE c AS a"):
        failed = seen.history.add("r1", sql)
        failed.fault, failed.facts = "outage", facts_of(sql)
    seen.history.hits.append(Hit(Injection(FAULTS["outage"]), seen.history.statements[1], None, 0, ""))
    assert advice in cause_of(seen, run(), Judgement(Verdict.GAVE_UP, gap="gave-up")).remedy


@pytest.mark.parametrize("restarts", [0, 1])
def test_only_a_refusal_in_the_last_start_explains_its_exit(restarts):
    seen = replace(run(), exit=Exit(1, restarts=restarts))
    refused = seen.history.add("r1", "SELECT * FROM versions")
    refused.error, refused.refusal = "UNKNOWN_TABLE", "Table default.versions does not exist."
    seen.history.restarts = restarts
    cause = cause_of(seen, run(), Judgement(Verdict.GAVE_UP, gap="gave-up"))
    assert ("UNKNOWN_TABLE" in cause.explanation) == (not restarts)
