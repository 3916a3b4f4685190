"""`--expect` and `--assert`, on tables that the tests fill themselves."""

import gzip

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from clickhouse_sim.throwaway.cluster import ThrowawayCluster
from clickhouse_sim.verify.backends.model.tables.contents import read_tables
from clickhouse_sim.verify.backends.model.tables.expectations import check_options, read_stated
from clickhouse_sim.verify.history.tables import Stated
from clickhouse_sim.verify.judge.stated import failed_checks, stated_differences
from clickhouse_sim.verify.options import Options
from clickhouse_sim.verify.options.errors import BadOptions

SCHEMA = """
CREATE TABLE events (id UInt64, name String DEFAULT 'none', price Decimal(9, 2), at DateTime MATERIALIZED now())
ENGINE = ReplicatedMergeTree ORDER BY id;
CREATE TABLE spread AS events ENGINE = Distributed(default, default, events);
CREATE VIEW names AS SELECT upper(name) AS name FROM events;
CREATE MATERIALIZED VIEW totals ENGINE = ReplicatedAggregatingMergeTree ORDER BY k
AS SELECT 1 AS k, sumState(id) AS total FROM events GROUP BY k;
CREATE DATABASE other;
CREATE TABLE other.latest (id UInt64, name String) ENGINE = ReplicatedReplacingMergeTree ORDER BY id;
CREATE TABLE spread_latest AS other.latest ENGINE = Distributed(default, other, latest);
CREATE TABLE local (id UInt64) ENGINE = MergeTree ORDER BY id;
CREATE TABLE apart (id UInt64) ENGINE = ReplicatedMergeTree('/{replica}/apart', 'a') ORDER BY id;
CREATE TABLE nested (id UInt64, n Nested(a UInt8), raw UInt8 EPHEMERAL, parsed UInt8 MATERIALIZED raw)
ENGINE = ReplicatedMergeTree ORDER BY id;
SYSTEM STOP MERGES other.latest;
INSERT INTO events VALUES (1, 'a', 1.5);
INSERT INTO events VALUES (2, 'none', 2);
INSERT INTO other.latest VALUES (1, 'old');
INSERT INTO other.latest VALUES (1, 'new');
INSERT INTO nested VALUES (1, [7]);
INSERT INTO apart VALUES (1);
INSERT INTO local VALUES (1)
"""


@pytest.fixture(scope="module")
def cluster():
    with ThrowawayCluster(2) as cluster:
        cluster.reset(schema=SCHEMA)
        cluster.sql("INSERT INTO local VALUES (2); CREATE TABLE only_r2 ENGINE = Memory AS SELECT 5 AS id", "r2")
        cluster.sql("INSERT INTO apart VALUES (2)", "r2")
        cluster.wait_until_synced()
        yield cluster


@pytest.fixture(scope="module")
def tables(cluster):
    return read_tables(cluster)


@pytest.fixture
def expect(cluster, tables, tmp_path):
    def expect(table, name, data, **options):
        (tmp_path / name).write_bytes(data.encode() if isinstance(data, str) else data)
        return read_stated(cluster, Options((), expect={table: tmp_path / name}, **options), tables)

    return expect


def parquet(**columns):
    pq.write_table(pa.table(columns), sink := pa.BufferOutputStream())
    return sink.getvalue().to_pybytes()


def counts(stated):
    return [(each.lost, each.duplicated, each.changed) for each in stated_differences(stated)]


@pytest.mark.slow
def test_nothing_is_stated_by_default(cluster, tables):
    assert read_stated(cluster, Options(()), tables) == Stated()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("table", "name", "data", "expected"),
    [
        ("events", "typed.csv", "price,id\n2.0,2\n1.50,01\n", []),
        ("events", "excel.csv", "\ufeffID;Name;\r\n1;a;\r\n2;none;\r\n", []),
        ("events", "packed.tsv.gz", gzip.compress(b"id\n1\n2\n"), []),
        ("events", "default.jsonl", '{"id": 2}\n{"id": 1, "name": "a"}', []),
        ("events", "columns.parquet", parquet(id=[1, 2]), []),
        ("events", "no header.csv", "1,a,1.5\n2,none,2\n", []),
        ("events", "more.csv", "id\n1\n2\n2\n3\n", [(2, 0, 0)]),
        ("events", "fewer.json", '[{"id": 1}]', [(0, 1, 0)]),
        ("events", "late key.jsonl", '{"id": 2}\n{"id": 1, "NAME": "b"}', [(0, 0, 1)]),
        ("events", "materialized.csv", "id,at\n1,2001-01-01 00:00:00\n2,2001-01-01 00:00:00\n", [(0, 0, 2)]),
        ("events", "empty.csv", "", [(0, 2, 0)]),
        ("events", "header.csv", "id\n", [(0, 2, 0)]),
        ("events", "empty.json", "[]", [(0, 2, 0)]),
        ("nested", "arrays.jsonl", '{"id": 1, "n.a": [8]}', [(0, 0, 1)]),
        ("latest", "final.csv", "id,name\n1,new\n", []),
        ("spread_latest", "final.csv", "id,name\n1,new\n", []),
        ("totals", "state.csv", "k,total\n1,3\n", []),
        ("totals", "larger.csv", "k,total\n1,4\n", [(1, 0, 0)]),
        ("names", "view.csv", "name\nA\nNONE\nB\n", [(1, 0, 0)]),
        ("local", "added up.csv", "id\n1\n2\n", []),
    ],
    ids=lambda value: value if isinstance(value, str) and "\n" not in value else "",
)
def test_a_file_is_compared_in_its_columns(expect, table, name, data, expected):
    assert counts(expect(table, name, data)) == expected


def test_every_replica_is_compared(expect):
    (difference,) = stated_differences(expect("apart", "a.csv", "id\n1\n"))
    assert (difference.table, difference.replicas, difference.changed) == ("default.apart", ("r2",), 1)


def test_a_key_limits_the_columns_except_in_a_merging_table(expect):
    assert counts(expect("events", "a.csv", "id,name\n1,x\n2,y\n", keys={"default.events": ("id",)})) == []
    assert counts(expect("latest", "a.csv", "id,name\n1,old\n", keys={"latest": ("id",)})) == [(0, 0, 1)]
    with pytest.raises(BadOptions, match="none of the columns of the table's --key"):
        expect("events", "a.csv", "name\na\n", keys={"events": ("id",)})


@pytest.mark.parametrize(("table", "data"), [("spread", "id\n1\n2\n"), ("names", "name\nA\nNONE\n")])
def test_the_tables_behind_a_name_count_as_stated(expect, table, data):
    stated = expect(table, "a.csv", data)
    assert (stated.tables, counts(stated), failed_checks(stated)) == ({f"default.{table}", "default.events"}, [], ())


@pytest.mark.parametrize(
    ("table", "name", "data", "message"),
    [
        ("event", "a.csv", "", "Did you mean 'events'"),
        ("events", "a.txt", "", "must end in .csv"),
        ("events", "a.csv", "id,nmae\n1,a\n", "Did you mean 'name'"),
        ("events", "a.jsonl", '{"id": 1, "nmae": "a"}', "Did you mean 'name'"),
        ("events", "a.jsonl", "{}", "no columns"),
        ("events", "a.csv", "idd\n1\n", "Did you mean 'id'"),
        ("events", "a.csv", "id\n1\n-1\n", "Row 2"),
        ("events", "a.parquet", "id\n1\n", "Parquet"),
    ],
)
def test_a_bad_file_or_table_is_a_usage_error(expect, table, name, data, message):
    with pytest.raises(BadOptions, match=message):
        expect(table, name, data)


def test_mistakes_are_found_before_a_run(tmp_path):
    with pytest.raises(BadOptions, match="no such file"):
        check_options(Options((), expect={"events": tmp_path / "a.csv"}))
    with pytest.raises(BadOptions, match="one SELECT"):
        check_options(Options((), assertions=("DROP TABLE events",)))


def test_two_files_for_one_table_are_refused(cluster, tables, tmp_path):
    (path := tmp_path / "a.csv").touch()
    with pytest.raises(BadOptions, match="already a file"):
        read_stated(cluster, Options((), expect={"events": path, "default.events": path}), tables)


def test_a_later_run_needs_no_file_and_a_missing_table_is_a_finding(cluster, tables, tmp_path):
    (path := tmp_path / "a.csv").write_text("id\n1\n")
    options = Options((), expect={"gone": path}, assertions=("SELECT count() = 1 FROM gone",))
    cluster.sql("CREATE VIEW gone AS SELECT 1 AS id")
    first = read_stated(cluster, options, tables)
    cluster.sql("DROP TABLE gone")
    path.unlink()
    later = read_stated(cluster, options, tables, first)
    assert (counts(first), failed_checks(first), counts(later)) == ([], (), [(1, 0, 0)])
    assert "gone" in failed_checks(later)[0].partition("fails")[2]


@pytest.mark.parametrize(
    ("sql", "outcome", "read"),
    [
        ("SELECT count() = uniqExact(id) FROM events;", "", "events"),
        ("SELECT count() = 1, true FROM spread GROUP BY id FORMAT JSON", "", "events"),
        ("SELECT sumMerge(total) = 3 FROM totals", "", "totals"),
        ("SELECT count() = 2 FROM local", "", "local"),
        ("SELECT id = 5 FROM only_r2", "", "only_r2"),
        ("SELECT id = 1 FROM apart", "is not true on r2 (`id` is 2)", "apart"),
        ("SELECT id = 1 FROM events", "is not true on r1, r2 (`id` is 2)", "events"),
        ("SELECT maxOrNull(id) < 9 FROM events WHERE 0", "is not true on r1, r2 (`maxOrNull(id)` is NULL)", "events"),
        ("SELECT id = 0 FROM apart", "is not true on r1 (`id` is 1) and is not true on r2 (`id` is 2)", "apart"),
        ("SELECT 1 FROM names WHERE 0", "returns no rows on r1, r2", "events"),
    ],
)
def test_assertion(cluster, tables, sql, outcome, read):
    stated = read_stated(cluster, Options((), assertions=(sql,)), tables)
    expected = (f"The assertion `{sql}` {outcome}.",) if outcome else ()
    assert failed_checks(stated) == expected
    assert stated.tables == {f"default.{read}"}


@pytest.mark.parametrize(
    ("sql", "seen"),
    [
        ("SELECT sum(price) = 600 FROM events FORMAT JSON", "`sum(price)` is 3.5"),
        ("SELECT count() BETWEEN 3 AND 4 AND NOT min(id) = -1 FROM events", "`count()` is 2, `min(id)` is 1"),
        ("WITH 7 AS n SELECT (max(id) AS top) = n AS ok FROM events", "`top` is 2, `n` is 7"),
        ("SELECT sum(price) < 2 FROM events GROUP BY name", "`name` is none, `sum(price)` is 2"),
        ("SELECT id IN (5, 6) FROM events ORDER BY id", "`id` is 1, in the first of 2 such rows"),
        ("SELECT (SELECT count() FROM events) = 3", "`(SELECT count() FROM events)` is 2"),
        ("SELECT true UNION ALL SELECT count() = 3 FROM events", "`count()` is 2"),
        ("SELECT min(id > 1) FROM events", "`min(id > 1)` is 0"),
        ("SELECT count() = 3 FROM events SETTINGS max_threads = 1", "`count()` is 2"),
        ("SELECT * FROM (SELECT count() = 3, true FROM events)", ""),
        ("SELECT id > 5 AND intDiv(1, id - 1) = 1 FROM events", ""),
    ],
)
def test_a_false_assertion_shows_the_values_that_it_saw(cluster, tables, sql, seen):
    [failure] = failed_checks(read_stated(cluster, Options((), assertions=(sql,)), tables))
    assert failure.partition(" is not true on r1, r2")[2] == (f" ({seen})." if seen else ".")


@pytest.mark.parametrize(
    ("sql", "message"),
    [
        ("TRUNCATE TABLE events", "one SELECT"),
        ("SELECT 1; TRUNCATE TABLE events", "one SELECT"),
        ("INSERT INTO events (id) SELECT 1", "one SELECT"),
        ("SELECT count() FROM events", "returns 2 instead of true or false"),
        ("SELECT idd = 1 FROM events", "idd"),
        ("SELECT 1 FROM evens", "evens"),
        ("count() = 2", "--assert"),
        ("", "no statement"),
    ],
)
def test_a_bad_assertion_is_a_usage_error_and_changes_nothing(cluster, tables, sql, message):
    with pytest.raises(BadOptions, match=message):
        read_stated(cluster, Options((), assertions=(sql,)), tables)
    assert cluster.sql("SELECT count() FROM events") == [(2,)]
