"""With materialized_views_ignore_errors, the model and ClickHouse 26.11 have the same rows and errors."""

from itertools import count
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from clickhouse_sim.testing import ThrowawayCluster
from tests.support.clickhouse_26 import replicas, require_reference

pytestmark = pytest.mark.slow

SETTING = "materialized_views_ignore_errors"
PROFILE = f"<profiles><default><{SETTING}>1</{SETTING}></default></profiles>"
CLUSTER = "<remote_servers><main><shard><replica><host>r1</host></replica></shard></main></remote_servers>"
CHECKED = ", CONSTRAINT not_one CHECK id != 1"
FULL = "SETTINGS parts_to_throw_insert = 1"
FAILS = "SELECT id + throwIf(id = 1) AS id"
NULL = "CREATE TABLE t (id UInt32) ENGINE = Null"
_NUMBERS = count()


def table(name, constraint="", clauses=""):
    engine = f"ReplicatedMergeTree('/{{database}}/{name}', '{{replica}}')"
    return f"CREATE TABLE {name} (id UInt32{constraint}) ENGINE = {engine} ORDER BY id {clauses}"


def view(source, target, select="SELECT id"):
    return f"CREATE MATERIALIZED VIEW to_{target} TO {target} AS {select} FROM {source}"


def insert(values="(1), (2)", settings="async_insert = 0", into="t"):
    return f"INSERT INTO {into} SETTINGS {SETTING} = 1, {settings} VALUES {values}"


T, A, B = map(table, "tab")
CHAIN = [view("t", "a"), view("a", "b")]
SIBLINGS = [view("t", "a"), view("t", "b")]
UNCHECK = "ALTER TABLE a DROP CONSTRAINT not_one"
# The statements, the codes of their errors, and the ids in t, a and b.
CASES = {
    "sibling": ([T, A, B, view("t", "a", FAILS), view("t", "b"), insert()], [], "[1,2] [] [1,2]"),
    "first of a chain": ([T, A, B, view("t", "a", FAILS), view("a", "b"), insert()], [], "[1,2] [] []"),
    "last of a chain": ([T, A, B, view("t", "a"), view("a", "b", FAILS), insert()], [], "[1,2] [1,2] []"),
    "constraint": ([T, table("a", CHECKED), B, *CHAIN, insert()], [], "[1,2] [] []"),
    "retry": ([T, table("a", CHECKED), B, *CHAIN, insert(), UNCHECK, insert(), insert()], [], "[1,2] [1,2] [1,2]"),
    "asynchronous": (
        [T, table("a", CHECKED), B, *SIBLINGS, insert(settings="async_insert = 1")],
        [],
        "[1,2] [] [1,2]",
    ),
    "too many parts": ([T, table("a", "", FULL), B, *SIBLINGS, insert("(1)"), insert("(2)")], [], "[1,2] [1] [1,2]"),
    "behind Null": ([NULL, table("a", "", FULL), B, *CHAIN, insert("(1)"), insert("(2)")], [], "[] [1] [1]"),
    "quorum": ([NULL, A, B, *CHAIN, insert(settings="async_insert = 0, insert_quorum = 4")], [], "[] [] []"),
    "dropped target": ([T, A, B, *SIBLINGS, "DROP TABLE a SYNC", insert(), A], [], "[1,2] [] [1,2]"),
    "dropped lookup": (
        [
            T,
            A,
            B,
            table("j"),
            view("t WHERE id NOT IN (SELECT id FROM j)", "a"),
            view("t", "b"),
            "DROP TABLE j",
            insert(),
        ],
        [],
        "[1,2] [] [1,2]",
    ),
    "own constraint": ([table("t", CHECKED), A, B, *CHAIN, insert()], [469], "[] [] []"),
    "own parts": ([table("t", "", FULL), A, B, *CHAIN, insert("(1)"), insert("(2)")], [252], "[1] [1] [1]"),
    "insert into the view": ([T, table("a", CHECKED), B, *CHAIN, insert(into="to_a")], [469], "[] [] []"),
    "cycle": ([T, A, B, view("t", "a"), view("a", "t"), insert()], [306], "[] [] []"),
    "profile": ([T, table("a", CHECKED), B, *SIBLINGS, "INSERT INTO t VALUES (1)"], [], "[1] [] [1]"),
    "off": (
        [NULL, table("a", CHECKED), B, *CHAIN, f"INSERT INTO t SETTINGS {SETTING} = 0 VALUES (1)"],
        [469],
        "[] [] []",
    ),
}


@pytest.fixture(scope="module", params=["model", "reference"])
def url(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp(request.param)
    if request.param == "reference":
        require_reference()
        with replicas(folder, 1, users=PROFILE) as (server,):
            yield f"http://127.0.0.1:{server.http_port}"
    else:
        (folder / "config.xml").write_text(f"<clickhouse>{CLUSTER}{PROFILE}</clickhouse>")
        with ThrowawayCluster(config=[folder / "config.xml"]) as cluster:
            yield cluster.url


@pytest.mark.parametrize(("statements", "codes", "rows"), CASES.values(), ids=list(CASES))
def test_ignored_errors(url, statements, codes, rows):
    database, errors = f"case{next(_NUMBERS)}", []

    def run(sql):
        try:
            with urlopen(f"{url}/?database={database}", sql.encode()) as response:
                return response.read().decode().strip()
        except HTTPError as error:
            with error:
                errors.append(int(error.headers["X-ClickHouse-Exception-Code"]))

    urlopen(url, f"CREATE DATABASE {database}".encode()).close()
    for sql in statements:
        run(sql)
    found = [run(f"SELECT arraySort(groupArray(id)) FROM {name}") for name in "tab"]
    assert (errors, found) == (codes, rows.split())
