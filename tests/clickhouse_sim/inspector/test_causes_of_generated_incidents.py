"""Reports that scripts/remedies once found wrong, each reduced to its cause."""

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.sources.source import LiveSource
from clickhouse_sim.inspector.sources.system_tables import server_report
from clickhouse_sim.inspector.sources.targets import has_differences
from tests.support.inspected import OLD, Tree
from tests.support.znode_trees import Log, live

DELETE = "ALTER TABLE t (DELETE WHERE k = 1)"


def database(pending=False):
    """The Replicated database db, in which s|r2 may have yet to execute the last entry."""
    log = Log("/db", "log/").put("max_log_ptr", "2").put("logs_to_keep", "9").put("first_replica_database_name", "db")
    log.put("log").put("replicas").put("metadata").put("counter").task("")
    for name, pointer in (("s|r1", 2), ("s|r2", 1 if pending else 2)):
        log.put(f"replicas/{name}").put(f"replicas/{name}/log_ptr", str(pointer)).put(f"replicas/{name}/active")
    done = {"s|r1": "0\n", "s|r2": "0\n"}
    log.task("", done, hosts=(), extra=["committed"])
    return log.task(DELETE, {"s|r1": "0\n"} if pending else done, hosts=(), extra=["committed"])


def member(replica, pointer=2, error=""):
    names = {"database": "db", "zookeeper_path": "/db", "shard_name": "s", "replica_name": replica}
    return names | {"log_ptr": pointer, "zookeeper_exception": error}


@pytest.mark.parametrize(("age", "has_rows", "is_busy"), [(1, False, False), (1, True, True), (OLD, False, True)])
def test_a_table_that_is_still_being_created_is_not_busy(age, has_rows, is_busy):
    """It is created on one server after another and then dropped, which can spoil every read."""
    tree = Tree(age=age)
    if not has_rows:
        tree.remove("replicas/r1/parts/all_0_0_0").remove("replicas/r2/parts/all_0_0_0")

    class Source(LiveSource):
        def _snapshot(self, scope, detail):
            return live(tree)

        def _unsettled(self, snapshot):
            return [tree.path]

    diagnosis = Diagnosis(Source("", 0).snapshot())
    assert [found.kind for found in diagnosis.root_causes()] == (["table-busy"] if is_busy else [])
    assert ("created during the check" in "; ".join(diagnosis.unchecked())) != is_busy


@pytest.mark.parametrize(("code", "is_explained"), [(242, True), (241, False)])
def test_a_statement_that_needs_a_read_only_table_is_its_symptom(code, is_explained):
    snapshot = live(Tree().stop("r2"), database(pending=True))
    table = {"database": "db", "table": "t", "zookeeper_path": "/tables/01/t"}
    rows = {
        "replicas": [table | {"replica_name": "r2", "is_readonly": 1}],
        "database_replicas": [member("r2", 1, f"Code: {code}. DB::Exception: It failed.")],
    }
    snapshot.servers = [server_report("r2", rows)]
    found = {each.kind: [symptom.kind for symptom in each.also] for each in Diagnosis(snapshot).root_causes()}
    if is_explained:
        assert found == {"replica-readonly": ["database-entry-failing"]}
    else:
        assert found == {"replica-readonly": [], "database-entry-failing": []}


@pytest.mark.parametrize(("databases", "kind"), [([], "table-definition-missing"), (["db"], "table-detached")])
def test_a_table_is_not_detached_if_its_database_is_gone(databases, kind):
    """The release lists no detached tables, and the only other replica is down."""
    snapshot = live(Tree().stop("r1").stop("r2"), database())
    rows = [{"name": name, "engine_full": "Replicated('/db', 's', 'r2')"} for name in databases]
    snapshot.servers = [server_report("r2", {"replicas": [], "databases": rows})]
    assert [found.kind for found in Diagnosis(snapshot).findings() if found.replica == "r2"] == [kind]


@pytest.mark.parametrize(("has_database", "kind"), [(False, "table-definition-missing"), (True, "table-detached")])
@pytest.mark.parametrize("scope", ["", "other.t"])
def test_a_lost_database_shows_that_another_table_is_not_merely_detached(scope, has_database, kind):
    """The release lists no detached tables. A check of one table does not select the database."""
    tree = Tree().stop("r2")
    for name in ("r1", "r2"):
        tree.put(f"replicas/{name}/host", f"host: {name}\nport: 1\ntcp_port: 2\ndatabase: other\ntable: t\n")
    snapshot = live(tree, database().remove("replicas/s|r2/active"))
    if scope:
        snapshot.scope, snapshot.ddl_logs, snapshot.other_logs = scope, [], snapshot.ddl_logs
    table = {"database": "other", "table": "t", "zookeeper_path": tree.path, "replica_name": "r1"}
    definition = {"name": "db", "engine_full": "Replicated('/db', 's', '{replica}')"}
    first = {"replicas": [table], "databases": [definition], "database_replicas": [member("r1")]}
    macros = [{"macro": "shard", "substitution": "s"}, {"macro": "replica", "substitution": "r2"}]
    second = {"replicas": [], "macros": macros, "databases": [definition] if has_database else []}
    snapshot.servers = [server_report("r1", first), server_report("r2", second)]
    diagnosis = Diagnosis(snapshot)
    assert [rebuild.kind for rebuild in diagnosis.rebuilds] == [kind]
    assert [found.kind for found in diagnosis.findings() if found.table == "other.t"] == [kind]


@pytest.mark.parametrize(
    ("scope", "reads_logs"), [("db.t", True), ("db.u", False), ("db", False), ("/tables", False)]
)
def test_the_check_of_a_table_that_no_server_lists_reads_the_databases(scope, reads_logs):
    rows = {"tables": [{"database": "db", "name": "u", "engine": "Log", "create_table_query": ""}]}
    assert has_differences(scope, [server_report(name, rows) for name in ("r1", "r2")]) == reads_logs
