"""The inspection commands on snapshots and exports, intact and damaged."""

import csv
import gzip
import io
import json
import random
import re
from contextlib import suppress

import pytest

from clickhouse_sim.inspector.errors import InvalidSource
from clickhouse_sim.inspector.sources.snapshot_file import load, save, snapshot_lines
from replica.protocol.quoting import escape
from tests.support.inspected import NOW, OLD, Tree, chsim, get, mutate, records

STUCK = Tree().behind(num_tries=3).stop("r1").put("log/log-0000000000", get("all_0_0_0")).put("binary", b"\xff\t\\")
CONTENT = b"".join(snapshot_lines(STUCK.snapshot()))


@pytest.fixture
def saved(tmp_path):
    def write(tree, *others):
        save(tree.snapshot(*others), tmp_path / "s.jsonl")
        return f"--snapshot={tmp_path}/s.jsonl"

    return write


def exported(tree, **more):
    """Return the rows of system.zookeeper."""
    return [
        dict(zip(("path", "name"), path.rsplit("/", 1), strict=True))
        | {"value": node.data.decode(errors="surrogateescape"), "numChildren": str(len(node.children))}
        | {"ctime": "2023-11-14 20:13:20", "mtime": "2023-11-14 20:13:20", **more}
        for path, node in tree.snapshot().nodes.items()
        if node.data is not None
    ]


def as_csv(rows, **dialect):
    text = io.StringIO()
    csv.writer(text, lineterminator="\n", **dialect).writerows([rows[0], *(row.values() for row in rows)])
    return text.getvalue()


FORMATS = {
    "JSONEachRow": lambda rows: "\n".join(json.dumps(row, ensure_ascii=False) for row in rows),
    "JSON": lambda rows: json.dumps({"meta": [], "data": rows}, indent=1),
    "JSONCompact": lambda rows: json.dumps(
        {"meta": [{"name": key} for key in rows[0]], "data": [[*row.values()] for row in rows]}
    ),
    "CSVWithNames": as_csv,
    "TSV saved as CSV": lambda rows: as_csv([{key: escape(row[key]) for key in row} for row in rows]),
    "CSV from Windows": lambda rows: "\ufeff" + as_csv(rows, delimiter=";").replace("\n", "\r\n"),
    "TSVWithNames": lambda rows: "\n".join(
        "\t".join(map(escape, row)) for row in [rows[0], *(each.values() for each in rows)]
    ),
}


@pytest.mark.parametrize("name", ["s.jsonl", "s.jsonl.gz"])
def test_round_trip(name, tmp_path):
    snapshot = STUCK.snapshot(Tree("/tables/02/t").deny("log"))
    save(snapshot, tmp_path / name)
    assert load(tmp_path / name) == snapshot
    assert (tmp_path / name).stat().st_mode & 0o077 == 0


@pytest.mark.parametrize("name", FORMATS)
def test_exports(name, tmp_path):
    (tmp_path / "x").write_bytes(FORMATS[name](exported(STUCK, now=str(NOW))).encode(errors="surrogateescape"))
    values = {path: node.data for path, node in load(tmp_path / "x").nodes.items() if node.data is not None}
    assert values == {path: node.data for path, node in STUCK.nodes.items()}
    (found,) = records("why", "--snapshot", tmp_path / "x", "--entry", "0")
    assert (found["cause"], found["age_seconds"]) == ("part-on-inactive-replica", OLD)


@pytest.mark.parametrize("omitted", ["is_active", "all_0_0_0", "queue-0000000000", "nothing but the time"])
def test_an_incomplete_export_is_unknown(omitted, tmp_path):
    (tmp_path / "x").write_text(json.dumps([row for row in exported(Tree().behind()) if row["name"] != omitted]))
    assert chsim("check", "--snapshot", tmp_path / "x").exit_code == 3


def test_a_mutation_in_an_undated_export_is_unknown(tmp_path):
    (tmp_path / "x").write_text(json.dumps(exported(Tree().mutation())))
    assert [each["kind"] for each in records("check", "--snapshot", tmp_path / "x")] == ["age-unknown"]


DAMAGED = {
    "is empty": b"",
    "has no znodes": b"[]",
    "truncated JSON at line": CONTENT[:-20],
    "truncated or edited": CONTENT[: CONTENT.rindex(b"{")],
    "compressed data is truncated": gzip.compress(CONTENT)[:-20],
    "format version is 2": CONTENT.replace(b'snapshot":1', b'snapshot":2'),
    "neither JSON nor a table": b"\x89PNG\0",
    "ctime is missing": b'{"path": "/a", "value": ""}',
    "'01/02/2024', not Unix time": b"path,value,ctime\n/a,,01/02/2024\n",
    "'45244.9', not Unix time": b"path,value,ctime\n/a,,45244.9\n",
    "needs the column name": b"path,value,ctime,mtime,numChildren\n/a,x,0,0,0.0\n/a,y,0,0,0\n",
    "structure of a snapshot": b"[" * 100_000,
}


@pytest.mark.parametrize("message", DAMAGED)
def test_a_damaged_file_gets_a_clear_error(message, tmp_path):
    (tmp_path / "x").write_bytes(DAMAGED[message])
    result = chsim("check", "--snapshot", tmp_path / "x")
    assert result.exit_code == 2
    assert message in result.stderr


def test_random_damage_raises_only_invalid_source(tmp_path):
    rng = random.Random(1)
    for _ in range(200):
        rows = [json.loads(line) for line in CONTENT.splitlines()]
        row = rng.choice([rows[0], rows[0]["servers"][0], rng.choice(rows)])
        row[rng.choice(list(row))] = rng.choice([None, [1], {"a": 1}, "x", -1, 1e400, "\ud800"])
        (tmp_path / "x").write_text(json.dumps(rows))
        with suppress(InvalidSource):
            assert load(tmp_path / "x").nodes


def test_ages_count_from_the_snapshots_time(saved):
    source = saved(Tree(age=10).behind())
    assert chsim("check", source).exit_code == 0
    assert chsim("check", source, "--stuck-after", 5).exit_code == 1


def test_queue_log_and_znodes(saved):
    source = saved(STUCK)
    assert [(row["new_part_name"], row["num_tries"]) for row in records("queue", source)] == [("all_1_1_0", 3)]
    assert [row["entry"] for row in records("log", "t", source)] == ["log-0000000000"]
    assert [row["path"] for row in records("znodes", source)] == ["/", "/tables", "/tables/01", "/tables/01/t"]
    assert records("znodes", "get", "/tables/01/t/columns", source)[0]["data"] == "`k` UInt64\n"
    assert "no such znode" in chsim("znodes", "get", "/tables/01/t/x", source).stderr
    assert "not in the snapshot" in chsim("znodes", "get", "/x", source).stderr


@pytest.mark.parametrize("tree", [Tree().stop("r2"), Tree().deny("replicas/r2/queue")])
def test_queue_gives_no_false_all_clear(saved, tree):
    assert chsim("queue", saved(Tree())).stderr == "The queues are empty.\n"
    assert "empty" not in chsim("queue", saved(tree)).stderr


@pytest.mark.parametrize(
    ("table", "count"), [("db.t", 2), ("t", 2), ("`db`.`u`", 1), ("/a", 2), ("/a/01/", 1), ("/", 3)]
)
def test_selecting_tables(saved, table, count, tmp_path):
    source = saved(*(Tree(*each).stop("r1") for each in [("/a/01", "t"), ("/a/02", "t"), ("/ab/01", "u")]))
    (outage,) = records("check", table, source)
    assert len([outage, *outage["also"]]) == count
    chsim("snapshot", table, source, "-o", tmp_path / "part")
    assert len(load(tmp_path / "part").tables) == count


def test_one_outage_in_many_tables_is_one_paragraph(saved):
    source = saved(*(Tree(f"/t/{number}", "\x1b[2J").stop("r1") for number in range(20)))
    text = chsim("check", source, "--format", "pretty").stdout
    assert (text.count("Remedy"), "16 more" in text, "\x1b" in text) == (1, True, False)


@pytest.mark.parametrize("command", ["why", "check"])
@pytest.mark.parametrize(("second", "titles"), [("Division by zero", ["r1 and r2"]), ("Cannot parse", ["r1", "r2"])])
def test_one_failure_on_many_replicas_is_one_paragraph(saved, command, second, titles):
    tree, entry = Tree().mutation(), mutate("all_0_0_0", "all_0_0_0_5")
    tree.queue("r1", entry, last_exception="Division by zero", num_tries=12)
    source = saved(tree.queue("r2", entry, last_exception=second, num_tries=13))
    assert re.findall("mutation-failing on (.*)", chsim(command, source, "--format", "pretty").stdout) == (
        titles if command == "why" else ["r1 and r2"]
    )


def test_a_quoted_name_in_a_remedy_is_not_wrapped(saved):
    name = "a " * 60 + "z"
    source = saved(Tree(name=name).stop("r1"))
    assert f"db.`{name}`" in chsim("check", source, "--format", "pretty").stdout


def test_check_mentions_work_that_is_not_overdue_yet(saved):
    result = chsim("check", saved(Tree(age=1).behind().mutation()))
    assert (result.exit_code, "Pending but not overdue: 1 entry and 1 mutation" in result.stderr) == (0, True)


def test_listing_a_path_outside_the_snapshot_fails(saved):
    result = chsim("znodes", "/elsewhere", saved(STUCK))
    assert (result.exit_code, result.stdout, "not in the snapshot" in result.stderr) == (1, "", True)
    assert chsim("znodes", "/tables", saved(STUCK)).exit_code == 0


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("why --part all_1_1_0", "r1 (not active) has all_1_1_0"),
        ("why --entry queue-7", "no pending entry queue-0000000007"),
        ("why --mutation 3", "no mutation 0000000003"),
        ("why --part x", "not a part name"),
        ("why --entry 1 --mutation 1", "only one of"),
        ("why --replica r9", "The replicas are r1 and r2"),
        ("check other.t", "UNKNOWN_TABLE"),
        ("check --tls", "--tls needs --zookeeper"),
        ("znodes watch /", "A snapshot does not change"),
    ],
)
def test_messages(saved, arguments, message):
    assert message in chsim(*arguments.split(), saved(STUCK)).stderr
