"""What is read from a server over HTTP, and what happens if it refuses."""

import json
import re
from urllib.parse import parse_qs, urlsplit

import pytest

from clickhouse_sim.inspector.sources import http_server
from clickhouse_sim.inspector.sources.system_tables import COLUMNS

PART = {"database": "db", "table": "t", "name": "all_0_0_0", "active": 1, "rows": "7"}
UNEXPECTED = {"name": "TOO_MANY_UNEXPECTED_DATA_PARTS", "last_error_message": "parts of table db.u (uuid) doesn't"}
COLUMNS_DIFFER = {"name": "INCOMPATIBLE_COLUMNS", "last_error_message": "Differs. Local columns:\nsecret"}


def replica(table="t", **row):
    return {"database": "db", "table": table, "zookeeper_path": f"/{table}", "is_readonly": 0, **row}


def readonly(table, pulled=0):
    return replica(table, is_readonly=1, pulled=pulled, zookeeper_exception="")


class Connection:
    """Refuses the tables that it is not given. A function gives other rows for each query."""

    def __init__(self, **tables):
        self.tables, self.queries = {"replication_queue": [], **tables}, []

    def request(self, method, url, headers):
        (query,) = parse_qs(urlsplit(url).query)["query"]
        self.queries.append(query)
        name = re.search(r"system\.(\w+)", query)[1]
        self.status, rows = 200 if name in self.tables else 497, self.tables.get(name)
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
        server = http_server.HttpServer("127.0.0.1:1")
        server._connect = lambda: self
        report = server.report()
        assert report.error == ""
        return report.rows


def test_parts_are_read_cheaply():
    connection = Connection(replicas=[replica()], parts=[PART], detached_parts=[PART, PART | {"table": "query_log"}])
    rows = connection.rows()
    assert (rows["parts"][0]["rows"], [each["table"] for each in rows["detached_parts"]]) == (7, ["t"])
    assert any("system.parts WHERE engine LIKE 'Replicated%' LIMIT" in each for each in connection.queries)
    assert not any("zookeeper_exception" in each or "errors" in each for each in connection.queries)


def test_parts_that_are_refused_too_many_or_of_a_renamed_table_are_not_empty(monkeypatch):
    def time_out():
        raise TimeoutError

    assert Connection(replicas=[replica()], parts=[]).rows()["parts"] == []
    assert {"parts", "detached_parts"}.isdisjoint(Connection(replicas=[replica()]).rows())
    assert "parts" not in Connection(replicas=[replica()], parts=time_out).rows()
    assert "parts" not in Connection(replicas=[[replica("u")], [replica()]].pop, parts=[]).rows()
    monkeypatch.setattr(http_server, "_MOST_PARTS", 1)
    assert "parts" not in Connection(replicas=[replica()], parts=[PART, PART]).rows()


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
