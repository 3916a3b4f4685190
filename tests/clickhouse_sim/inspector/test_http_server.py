"""What is read from a server over HTTP, and what happens if it refuses."""

import http.client
import json
import re
from dataclasses import replace
from unittest.mock import patch
from urllib.parse import parse_qs, urlsplit

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources import http_server
from clickhouse_sim.inspector.sources.snapshot_file import load, save
from clickhouse_sim.inspector.sources.sql import reports
from clickhouse_sim.inspector.sources.sql.queries import NoResponse, QueryFailed
from clickhouse_sim.inspector.sources.system_tables import COLUMNS
from clickhouse_sim.inspector.ui.views import overview
from tests.support.inspected import Tree, chsim

PART = {"database": "db", "table": "t", "name": "all_0_0_0", "active": 1, "rows": "7"}
UNEXPECTED = {"name": "TOO_MANY_UNEXPECTED_DATA_PARTS", "last_error_message": "parts of table db.u (uuid) doesn't"}
COLUMNS_DIFFER = {"name": "INCOMPATIBLE_COLUMNS", "last_error_message": "Differs. Local columns:\nsecret"}


def replica(table="t", **row):
    return {"database": "db", "table": table, "zookeeper_path": f"/{table}", "is_readonly": 0, **row}


def readonly(table, pulled=0):
    return replica(table, is_readonly=1, pulled=pulled, zookeeper_exception="")


class Connection:
    """Lacks the tables that it is not given, and refuses those that are None. A function gives changing rows."""

    def __init__(self, **tables):
        self.tables, self.queries = {"replication_queue": [], **tables}, []
        self.headers = {}

    def request(self, method, url, headers):
        (query,) = parse_qs(urlsplit(url).query)["query"]
        self.queries.append(query)
        name = re.search(r"system\.(\w+)", query)[1]
        self.status, rows = 200, self.tables.get(name)
        if rows is None:
            self.status, self.body = (
                500,
                b"Code: 497. Not enough privileges" if name in self.tables else b"Code: 60. No",
            )
            return
        if query.startswith("DESCRIBE"):
            rows = [{"name": column} for column in COLUMNS.get(name, ())]
        self.body = json.dumps({"data": rows() if callable(rows) else rows}).encode()

    def getresponse(self):
        return self

    def read(self):
        return self.body

    def close(self):
        pass

    def rows(self):
        return self.report().rows

    def report(self):
        with patch("clickhouse_sim.client.http._Connection", return_value=self):
            report = http_server.HttpServer("127.0.0.1:1").report()
        assert report.error == ""
        return report


@pytest.mark.parametrize(
    ("partial", "code"),
    [
        (b"Code: 279. All connection tries failed", 279),
        (b'{"data": [', None),
        (b'{"data": [\r\n__exception__\r\ntag\r\nCode: 722. Waited job failed: Code: 231. Broken', 722),
    ],
)
def test_an_error_is_read_from_a_response_without_its_last_chunk(partial, code):
    class Interrupted(Connection):
        def read(self):
            raise http.client.IncompleteRead(partial)

    server = http_server.HttpServer("127.0.0.1:1")
    with (
        patch("clickhouse_sim.client.http._Connection", return_value=Interrupted()),
        pytest.raises(QueryFailed) as raised,
    ):
        server.query("SELECT 1 FROM system.one")
    assert (raised.value.code, isinstance(raised.value, NoResponse)) == (code, code is None)


@pytest.mark.parametrize("databases", [[], [{"database": "db"}]])
def test_rows_are_counted_only_in_local_tables_of_replicated_databases(databases):
    def tables():
        query, rows = server.queries[-1], [{"database": "db", "name": "t", "engine": "MergeTree"}]
        if "total_rows" not in query:
            return [*rows, {"database": "db", "name": "lake", "engine": "IcebergS3"}]
        assert "database IN ('db', " in query
        assert "engine LIKE '%MergeTree'" in query
        return [rows[0] | {"total_rows": 0}]

    server = Connection(replicas=[replica()], database_replicas=databases, tables=tables)
    counts = {row["name"]: row["total_rows"] for row in server.rows()["tables"]}
    assert counts == {"t": 0 if databases else -1, "lake": -1}


def test_parts_are_read_cheaply():
    connection = Connection(replicas=[replica()], parts=[PART], detached_parts=[PART, PART | {"table": "plain"}])
    rows = connection.rows()
    assert (rows["parts"][0]["rows"], [each["table"] for each in rows["detached_parts"]]) == (7, ["t", "plain"])
    assert any("system.detached_parts WHERE database != 'system'" in each for each in connection.queries)
    assert any("system.parts WHERE engine LIKE '%MergeTree' AND database" in each for each in connection.queries)
    assert not any("zookeeper_exception" in each or "METADATA_MISMATCH" in each for each in connection.queries)


def test_parts_that_are_refused_too_many_or_of_a_renamed_table_are_not_empty(monkeypatch):
    assert Connection(replicas=[replica()], parts=[]).rows()["parts"] == []
    assert {"parts", "detached_parts"}.isdisjoint(Connection(replicas=[replica()]).rows())
    assert "parts" not in Connection(replicas=[replica()], parts=time_out).rows()
    assert "parts" not in Connection(replicas=[[replica() | {"table": "u"}], [replica()]].pop, parts=[]).rows()
    dropped = Connection(replicas=[[], [replica()]].pop, parts=[]).rows()
    assert (dropped["replicas"], dropped["parts"]) == ([], [])
    monkeypatch.setattr(reports, "MOST_ROWS", 1)
    assert "parts" not in Connection(replicas=[replica()], parts=[PART, PART]).rows()


def time_out():
    raise TimeoutError


def checked(tmp_path, *reports, others=(), scope=()):
    """Return the exit code and the kinds of findings, which the page must have too."""
    snapshot = Tree("/t").snapshot(*others)
    snapshot.servers = list(reports)
    save(snapshot, tmp_path / "s")
    result = chsim("check", *scope, "--snapshot", tmp_path / "s")
    kinds = [json.loads(line)["kind"] for line in result.stdout.splitlines()]
    assert scope or [each["kind"] for each in overview(Diagnosis(load(tmp_path / "s")))["groups"]] == kinds
    return result.exit_code, kinds


@pytest.mark.parametrize(
    ("tables", "is_gap"),
    [
        ({"parts": None}, True),
        ({"parts": time_out}, True),
        ({"detached_parts": None}, True),
        ({"distribution_queue": None}, True),
        ({"clusters": None, "parts": [PART]}, True),
        ({"disks": None}, True),
        ({"metrics": None, "parts": [PART]}, False),
        ({}, False),
    ],
)
def test_a_system_table_that_exists_and_cannot_be_read_is_a_gap(tmp_path, tables, is_gap):
    report = Connection(replicas=[replica(replica_name="r1")], **tables).report()
    assert checked(tmp_path, report) == ((3, ["system-table-unreadable"]) if is_gap else (0, []))


def test_a_table_that_its_server_does_not_show_is_a_gap(tmp_path):
    report = Connection(replicas=[replica(replica_name="r1")]).report()
    assert checked(tmp_path, report, others=[Tree("/u", "u")]) == (3, ["table-not-listed"])
    nothing = Connection(replicas=[]).report()
    assert checked(tmp_path, replace(nothing, name="http://r2:8123")) == (3, ["table-not-listed"])
    assert checked(tmp_path, replace(nothing, name="http://gateway:8123")) == (0, [])


def test_a_table_whose_name_cannot_be_read_may_be_a_shard(tmp_path):
    assert checked(tmp_path, others=[Tree("/02").deny("replicas")], scope=["db.t"]) == (3, ["unreadable"])
    assert checked(tmp_path, others=[Tree("/u", "u").deny("replicas/r1/host")], scope=["db.t"]) == (0, [])


@pytest.mark.parametrize(
    ("replicas", "expected"),
    [
        ([readonly("t"), readonly("u")], ["", "parts of table db.u (uuid) doesn't (TOO_MANY_UNEXPECTED_DATA_PARTS)"]),
        ([readonly("t"), readonly("u", pulled=5)], ["Differs. (INCOMPATIBLE_COLUMNS)", ""]),
    ],
)
def test_a_load_error_goes_only_to_a_table_that_it_fits(replicas, expected):
    rows = Connection(replicas=replicas, errors=[COLUMNS_DIFFER, UNEXPECTED]).rows()
    assert [each["load_error"] for each in rows["replicas"]] == expected
