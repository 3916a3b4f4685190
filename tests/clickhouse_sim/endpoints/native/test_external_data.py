"""Tables that a client sends with a query, over HTTP and the native protocol."""

from __future__ import annotations

import pytest
import urllib3
from clickhouse_driver.errors import ServerException


def form(**files):
    body, content_type = urllib3.encode_multipart_formdata({name: ("f", data) for name, data in files.items()})
    return {"body": body, "headers": {"Content-Type": content_type}}


def test_files_of_a_form_are_tables(http):
    sql = "SELECT k, s FROM a WHERE (k, 1.5) IN b AND k NOT IN empty"
    options = {"a_structure": "k UInt8, s String", "a_format": "CSV", "b_types": "UInt8,Decimal(5, 1)"}
    files = form(a="1,x\n2,y\n", b="2\t1.5\n", empty="")
    assert http.sql(query=sql, empty_types="UInt8", **options, **files) == "2\ty"
    assert http.sql(query="SELECT _1 FROM a", a_types="String", **form(a="other\n")) == "other"


def test_they_hide_a_temporary_table_for_one_query(http):
    session = {"session_id": "external"}
    http.sql("CREATE TEMPORARY TABLE a AS SELECT 7 AS k", **session)
    sql = "CREATE TEMPORARY TABLE kept AS SELECT k + j AS k FROM a, b"
    http.sql(query=sql, a_structure="k UInt8", b_structure="j UInt8", **form(a="1\n", b="2\n"), **session)
    assert http.outcome(query="SELECT 1", a_structure="k UInt8", **form(a="x\n"), **session)[0] == 400
    assert http.sql("SELECT * FROM a, kept", **session) == "7\t3"
    assert http.outcome("SELECT * FROM b", **session) == (404, 60)


@pytest.mark.parametrize(("options", "message"), [({}, b"a_structure"), ({"a_types": "Nope"}, b"External table a")])
def test_a_bad_structure_is_named(http, options, message):
    assert message in http.request(query="SELECT 1", **options, **form(a="1\n")).data


def test_native_blocks_are_tables(http, client):
    tables = [
        {"name": "e", "structure": [("k", "UInt64"), ("a b", "Nullable(String)")], "data": [(1, "x"), (2, None)]},
        {"name": "empty", "structure": [("k", "UInt64")], "data": []},
    ]
    assert client.execute("SELECT * FROM e WHERE k NOT IN empty", external_tables=tables) == [(1, "x"), (2, None)]
    table = http.create()
    client.execute(f"INSERT INTO {table} SELECT * FROM e", external_tables=tables)
    assert client.execute(f"SELECT * FROM {table}") == [(1, "x"), (2, "")]
    with pytest.raises(ServerException, match="does not exist"):
        client.execute("SELECT * FROM e")
