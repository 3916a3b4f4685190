"""Views that only some servers have, and the order in which a new replica gets its tables and views."""

import re

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.steps import Type
from clickhouse_sim.inspector.sources.snapshot_file import load, save
from clickhouse_sim.inspector.sources.source import LiveSource, RecordedSource
from clickhouse_sim.inspector.sources.system_tables import server_report
from tests.clickhouse_sim.inspector.test_causes_of_generated_incidents import database, member
from tests.clickhouse_sim.inspector.test_compared_servers import (
    APART,
    TOGETHER,
    diagnosed,
    distributed,
    findings,
    replicated,
    table,
)
from tests.support.inspected import OLD, Tree
from tests.support.znode_trees import Log

PAUSE, RESUME = "pause-inserts", "resume-inserts"


def shared(name, **row):
    return replicated(path=f"/tables/01/{name}", name=name, **row)


def view(name="v", source="t", target="s", head="", where="", **row):
    query = (
        f"CREATE MATERIALIZED VIEW db.{name}{head} TO db.{target} (`k` UInt64) AS SELECT k FROM db.{source}{where}"
    )
    return table(name=name, engine="MaterializedView", create_table_query=query, **row)


def server(*rows):
    """Add the dependencies that a server lists for each table."""
    linked = []
    for row in rows:
        views = [each["name"] for each in rows if re.search(rf"FROM db\.{row['name']}\b", each["create_table_query"])]
        linked.append(row | {"dependencies_database": ["db"] * len(views), "dependencies_table": views})
    return linked


def check(first, second, *logs, shards=TOGETHER, scope=""):
    """The znodes have each replicated table on the servers that have it."""
    servers = {"r1": server(*first), "r2": server(*second)}
    holders = {}
    for name, rows in servers.items():
        for row in (row for row in rows if row["engine"].startswith("Replicated")):
            holders.setdefault(row["name"], []).append(name)
    trees = [Tree(f"/tables/01/{name}", name, replicas) for name, replicas in holders.items() if scope in ("", name)]
    return diagnosed(*servers.values(), shards=shards, trees=[*trees, *logs], scope=scope)


def reported(diagnosis):
    """The parts of these servers are not in their znodes, which is not the subject here."""
    kinds = ("view-missing", "table-missing", "table-busy", "definitions-differ")
    return [found for found in findings(diagnosis) if found.kind in kinds]


def plan(found):
    steps = (step for step in found.steps if step.type not in (Type.CREATE_DATABASE, Type.WAIT))
    return [step.table[1] if step.table else step.target for step in steps]


BOTH = shared("t"), shared("s")


@pytest.mark.parametrize("scope", ["", "t", "s", "db.v"])
def test_a_view_on_one_server(scope):
    (found,) = reported(check([*BOTH, view()], BOTH, scope=scope))
    assert (found.severity, found.kind, found.table, found.replica) == ("warning", "view-missing", "db.v", "r2")
    assert "db.s lacks the rows of any insert into db.t on r2" in found.evidence
    assert "already lacks" in found.risk
    assert plan(found) == ["v"]


@pytest.mark.parametrize(
    "tables", [(table(engine="Null"), shared("s")), (shared("t"), distributed(name="s", arguments="'c', 'x', 'y'"))]
)
def test_a_null_source_and_a_distributed_target_are_shared_too(tables):
    assert [found.kind for found in reported(check([*tables, view()], tables))] == ["view-missing"]


@pytest.mark.parametrize(
    ("first", "second", "unchecked"),
    [
        ([*BOTH, view(comment="made per-server")], BOTH, "db.v, marked per-server"),
        ([*BOTH, view(head=" REFRESH EVERY 1 HOUR")], BOTH, ""),
        ([*BOTH, view()], [*BOTH, view("other_name")], ""),
        ([shared("t"), table(name="s"), view()], [shared("t"), table(name="s")], "db.v, which only some servers"),
        ([table(), shared("s"), view()], [table(), shared("s")], "db.v, which only some servers"),
        ([*BOTH, distributed()], BOTH, "db.d, which only some servers"),
    ],
)
def test_what_one_server_may_have_alone(first, second, unchecked):
    diagnosis = check(first, second)
    assert reported(diagnosis) == []
    assert unchecked in "; ".join(diagnosis.unchecked())


def test_another_shard_need_not_have_the_view():
    others = [replicated(path=f"/tables/02/{name}", name=name) for name in "ts"]
    assert reported(diagnosed(server(*BOTH, view()), server(*others), shards=APART)) == []


@pytest.mark.parametrize("statement", ["CREATE MATERIALIZED VIEW db.v ON CLUSTER c TO db.s", "DROP VIEW db.v"])
@pytest.mark.parametrize(
    ("finished", "age", "expected"),
    [(["a:9000"], OLD, []), (["a:9000", "b:9000"], 1, ["table-busy"]), (["a:9000", "b:9000"], 60, ["view-missing"])],
)
def test_a_statement_under_way(statement, finished, age, expected):
    queue = Log("/ddl").task(statement, dict.fromkeys(finished, "0\n"))
    diagnosis = check([*BOTH, view(age=age)], BOTH, queue)
    assert [found.kind for found in reported(diagnosis)] == expected
    assert ("may be under way" in "; ".join(diagnosis.unchecked())) == (not expected)


@pytest.mark.parametrize(("pending", "expected"), [(True, []), (False, [("view-missing", ())])])
def test_a_replicated_database_delivers_its_views_until_it_has_caught_up(pending, expected):
    snapshot = check([*BOTH, view()], BOTH, database(pending)).snapshot
    for report in snapshot.servers:
        report.rows["databases"] = [{"name": "db", "engine_full": "Replicated('/db', 's', '{replica}')"}]
        report.rows.update(server_report("", {"database_replicas": [member(report.name)]}).rows)
    assert [(found.kind, found.steps) for found in reported(Diagnosis(snapshot))] == expected


def test_a_view_that_is_gone_at_the_second_read_is_not_reported():
    """Its DROP ON CLUSTER began after the DDL queue was read."""
    snapshots = [check([*BOTH, view()], BOTH).snapshot, check(BOTH, BOTH).snapshot]

    class Source(LiveSource):
        def _snapshot(self, scope, detail):
            return snapshots.pop(0)

        def _unsettled(self, snapshot):
            return []

    assert reported(Diagnosis(Source("", 0).snapshot())) == []


def test_a_view_that_another_has_replaced_is_not_created():
    """With both, the target would get each insert twice."""
    found = reported(check([*BOTH, view("v2", where=" WHERE k > 1")], [*BOTH, view()]))
    assert {(each.kind, each.table, each.steps) for each in found} == {
        ("view-missing", "db.v", ()),
        ("view-missing", "db.v2", ()),
    }


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ([*BOTH], [], ["s", "t"]),
        ([*BOTH, view()], [], [PAUSE, "s", "t", "v", RESUME]),
        ([*BOTH, view(comment="per-server")], [], ["s", "t"]),
        ([*BOTH, view()], [shared("t")], ["s", "v"]),
        ([*BOTH, view(), distributed()], [], [PAUSE, "d", "s", "t", "v", RESUME]),
        (
            [*BOTH, table(name="n", engine="Null"), view("a", "n", "s"), view("b", "t", "n")],
            [],
            [PAUSE, "s", "t", "n", "b", "a", RESUME],
        ),
        ([*BOTH, shared("u"), view(), view("w", "s", "u")], [*BOTH, shared("u")], [PAUSE, "w", "v", RESUME]),
    ],
)
def test_no_table_takes_inserts_before_it_has_its_views(first, second, expected):
    (found,) = reported(check(first, second))
    assert plan(found) == expected


def test_a_send_queue_with_rows_waits_for_the_views():
    snapshot = check([*BOTH, view(), distributed()], []).snapshot
    queue = {"database": "db", "table": "d", "data_files": 3, "is_blocked": 0, "error_count": 0}
    queue |= {"data_path": "shard1_all_replicas", "last_exception": "", "data_compressed_bytes": 1}
    snapshot.servers[0].rows["distribution_queue"] = [queue | {"broken_data_files": 0}]
    (found,) = reported(Diagnosis(snapshot))
    assert [(step.replica, step.value) for step in (found.steps[1], found.steps[-2])] == [
        ("r1", "SYSTEM STOP DISTRIBUTED SENDS db.d"),
        ("r1", "SYSTEM START DISTRIBUTED SENDS db.d"),
    ]


def test_a_target_whose_znodes_were_not_read_is_not_copied():
    (found,) = reported(check([*BOTH, view()], [], scope="t"))
    assert plan(found) == [PAUSE, "t", "s", "v", RESUME]
    assert "without a table name" in found.steps[-4].value


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (view(where=" WHERE v = 'a'"), view(where=" WHERE v = 'b'"), "the query has another string than on r1"),
        (table("`v` String DEFAULT 'a'"), table("`v` String DEFAULT 'b'"), "the column v has another string"),
        (view(head=" REFRESH EVERY 1 DAY"), view(head=" REFRESH EVERY 1 DAY APPEND"), "mode is APPEND (REPLACE"),
        (
            table(),
            table(engine="MergeTree ORDER BY k SETTINGS non_replicated_deduplication_window = 9"),
            "the setting non_replicated_deduplication_window is 9 (0 on r1)",
        ),
    ],
)
def test_a_difference_that_changes_rows(first, second, expected, tmp_path):
    save(diagnosed([first], [second]).snapshot, tmp_path / "file.jsonl")
    (found,) = reported(Diagnosis(load(tmp_path / "file.jsonl")))
    assert (found.kind, expected in found.evidence) == ("definitions-differ", True), found.evidence
    assert not re.search(r"'[ab]'", (tmp_path / "file.jsonl").read_text())


@pytest.mark.parametrize(
    ("first", "second", "unchecked"),
    [
        (view(where=" WHERE v = 'a'"), view(where=" WHERE v = 'a'"), ""),
        (table("`v` String COMMENT 'a'"), table("`v` String COMMENT 'b'"), ""),
        (*(view(where=f" WHERE k IN mysql('h', 'd', 't', 'u', '{word}')") for word in ("secret1", "secret2")), ""),
        (table(), table(engine="MergeTree ORDER BY k SETTINGS ttl_only_drop_parts = false"), ""),
        (table(), table(engine="MergeTree ORDER BY k SETTINGS replicated_deduplication_window = 9"), ""),
        (table(), table("`k` UInt64 CODEC(ZSTD(1)), `v` String"), "the codecs, storage rules and most settings"),
        (*[view(where=" WHERE v = '[HIDDEN]'")] * 2, "the strings in the definition of db.v"),
    ],
)
def test_a_difference_that_changes_no_rows_or_is_unknown(first, second, unchecked):
    diagnosis = diagnosed([first], [second])
    assert reported(diagnosis) == []
    assert unchecked in "; ".join(diagnosis.unchecked())


@pytest.mark.parametrize(
    ("finished", "kind"), [(["a:9000"], "table-busy"), (["a:9000", "b:9000"], "definitions-differ")]
)
@pytest.mark.parametrize(
    ("first", "second"),
    [
        ([table(age=60)], [table("`k` UInt32, `v` String", age=60)]),
        (server(table(), view(age=60)), server(table(), view(age=60, where=" WHERE k > 1"))),
        (server(table(), view("v", "u", "t", age=60)), server(table(), view("v", "w", "t", age=60))),
    ],
)
def test_a_check_of_one_table_knows_the_pending_statements(first, second, finished, kind):
    queue = Log("/clickhouse/task_queue/ddl").task("RENAME db.t TO db.v", dict.fromkeys(finished, "0\n"))
    whole = diagnosed(first, second, trees=[Tree("/unrelated", "unrelated", ["r9"]), queue])
    narrow = Diagnosis(RecordedSource("", whole.snapshot).snapshot("db.t"))
    assert [found.kind for found in reported(narrow)] == [found.kind for found in reported(whole)] == [kind]
    assert narrow.ddl_queues == []
