"""A remedy follows from its evidence, and names replicas."""

import re
from dataclasses import replace

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.remedies.steps import Type
from clickhouse_sim.inspector.sources.snapshot import ServerReport, Snapshot
from clickhouse_sim.inspector.sources.sql.reports import Request, read_reports
from clickhouse_sim.inspector.sources.sql.routes import SingleRoute
from clickhouse_sim.inspector.sources.system_tables import PART_HASH, server_report
from replica.protocol.znodes import Host
from tests.support.inspected import NOW, Tree, mutate

STACK = " Stack trace:\n\n0. ? @ 0x000000001dfad233"
WRONG_PASSWORD = "Code: 516. DB::Exception: sender: Authentication failed: password is incorrect."


def causes(snapshot):
    return Diagnosis(snapshot).root_causes()


@pytest.mark.parametrize(
    ("error", "cure", "alternatives"),
    [
        ("Code: 279. All connection tries failed. Log: Code: 210. Connection refused", "start a replica", 0),
        ("Code: 60. Table default.t does not exist", "create or attach", 0),
        ("Code: 16. No such column v in table default.t", "give that shard", 1),
        (WRONG_PASSWORD, None, 0),
        (f"Code: 279. All connection tries failed. Log: {WRONG_PASSWORD}", None, 0),
        ("Code: 497. sender: Not enough privileges", None, 0),
        ("Code: 241. Memory limit exceeded", None, 0),
    ],
)
def test_a_send_queue_gets_only_the_remedy_for_its_error(error, cure, alternatives):
    queue = {"database": "d", "table": "t", "data_files": 1, "last_exception": error + STACK}
    rows = {"distribution_queue": [queue], "macros": [{"macro": "replica", "substitution": "r1"}]}
    (found,) = causes(Snapshot(0, servers=[server_report("tcp://127.0.0.1:9000", rows)]))
    assert (found.kind, found.replica, found.evidence.endswith(error)) == ("send-queue-failing", "r1", True)
    assert (len(found.alternatives), "DROP or TRUNCATE" in found.risk) == (alternatives, True)
    assert found.steps[0].value.startswith(cure) if cure else not found.steps
    assert "tcp://" not in str(found.record())


def with_unread_r2(tree, error, *others):
    snapshot = tree.put("replicas/r2/host", Host("ch2", 9009, 9001, "db", "t").to_text()).snapshot(*others)
    snapshot.servers.append(ServerReport("tcp://127.0.0.1:9001", error=error))
    return snapshot


@pytest.mark.parametrize(("error", "starts"), [("cannot connect to it.", ["r2"]), (WRONG_PASSWORD, [])])
def test_a_server_that_refuses_the_password_is_not_down(error, starts):
    (found,) = causes(with_unread_r2(Tree(), error))
    assert found.evidence == f"Cannot query r2: {error}"
    assert [step.replica for option in found.alternatives for step in option.steps] == starts


def after_a_long_outage(blocks, *parts):
    """r2 is lost and has all_0_0_0. r1 has only `parts`."""
    tree = Tree().stop("r2").put("replicas/r2/is_lost", "1").put("block_numbers/all", cversion=2 * blocks)
    return with_unread_r2(tree.remove("replicas/r1/parts/all_0_0_0").parts("r1", *parts), "cannot connect to it.")


@pytest.mark.parametrize("cluster", [(1, "all_0_0_0"), (2,), (3, "all_2_2_0")], ids=["same", "dropped", "filled"])
def test_a_lost_replica_is_started(cluster):
    (found,) = causes(after_a_long_outage(*cluster))
    assert (found.kind, [each.kind for each in found.also]) == ("replica-lost", ["server-unreachable"])
    assert [(step.type, step.replica) for step in found.steps] == [(Type.START_SERVER, "r2")]


@pytest.mark.parametrize("cluster", [(1,), (2, "all_1_1_0")], ids=["empty", "other rows"])
def test_without_the_trace_of_a_drop_the_operator_decides(cluster):
    (found,) = causes(after_a_long_outage(*cluster))
    (option,) = found.alternatives
    assert (found.steps, "all_0_0_0" in option.risk, "no replica to clone" in found.remedy) == ((), True, False)


def test_the_first_option_kills_the_mutation_that_fails():
    tree = Tree().mutation(1, commands="DELETE WHERE k IN ids").mutation(2, number=1)
    tree.queue("r1", mutate("all_0_0_0", "all_0_0_0_1"), num_tries=20, last_exception="Code: 60. Unknown table ids")
    found = next(each for each in causes(tree.snapshot()) if each.kind == "mutation-failing")
    assert [option.steps[0].name for option in found.alternatives] == ["0000000000", "0000000001"]


@pytest.mark.parametrize(("partitions", "has_steps"), [(1, True), (6, True), (7, False), (12, False)])
def test_merges_do_not_cure_too_many_partitions(partitions, has_steps):
    tree = Tree(replicas=["r1"]).remove("replicas/r1/parts/all_0_0_0")
    tree.parts("r1", *(f"{number % partitions}_{number}_{number}_0" for number in range(12)))
    tree.report("r1", "replicated_merge_tree_settings", name="max_parts_in_total", value="12")
    (found,) = causes(tree.snapshot())
    assert (found.kind, bool(found.steps), "PARTITION BY" in found.remedy) == (
        "too-many-parts",
        has_steps,
        not has_steps,
    )


def test_a_server_is_started_after_the_steps_of_all_its_tables():
    trees = [Tree(f"/tables/{name}", name).stop("r2") for name in "abc"]
    (found,) = causes(trees[0].snapshot(*trees[1:]))
    (option,) = (each for each in found.alternatives if "its log" in each.condition)
    assert [step.type for step in option.steps] == [*[Type.FORCE_RESTORE] * 3, Type.START_SERVER]
    assert re.search(r"1\. Create the .*\n2\. Continue .* other 2\.\n3\. Start r2", found.remedy)


def test_only_the_servers_of_a_local_cluster_are_started_by_chsim():
    snapshot = Tree().stop("r2").snapshot()
    snapshot.servers = [ServerReport("r2", is_down=True)]
    assert "chsim start r2" in causes(snapshot)[0].remedy
    assert "chsim start" not in causes(replace(snapshot, is_from_sql=True))[0].remedy


def without_znodes(tables):
    """`tables` has the numbers of the blocks on r1 and r2."""

    def report(replica, side):
        rows = {"replicas": [], "parts": [], "detached_tables": []}
        for name, blocks in tables.items():
            own = {"database": "db", "table": name}
            rows["replicas"].append(own | {"zookeeper_path": f"/{name}", "replica_name": replica, "is_readonly": 1})
            rows["parts"] += (
                own | {"name": f"all_{number}_{number}_0", "active": 1, "rows": 10, PART_HASH: f"{name}{number}"}
                for number in blocks[side]
            )
        return server_report(replica, rows)

    return Snapshot(NOW, servers=[report("r1", 0), report("r2", 1)])


def restored(steps):
    return [(step.replica, step.table[1]) for step in steps if step.type is Type.RESTORE_REPLICA]


def test_one_script_restores_all_tables():
    (found,) = causes(without_znodes({f"t{number}": ([0], [0]) for number in range(100)} | {"lag": ([0], [0, 1])}))
    assert [step.type for step in (found.steps[0], found.steps[-1])] == [Type.PAUSE_INSERTS, Type.RESUME_INSERTS]
    assert [replica for replica, table in restored(found.steps) if table == "lag"] == ["r2", "r1"]
    assert (found.remedy.count("SYSTEM RESTORE REPLICA"), found.remedy.count("Run on")) == (202, 3)


def test_diverged_tables_are_one_decision_that_names_the_parts_at_stake():
    tables = {"equal": ([0], [0]), "a": ([0, 1], [0, 2]), "b": ([0, 3], [0, 4]), "lag": ([0], [0, 1])}
    (found,) = causes(without_znodes(tables))
    assert (found.steps, len(found.alternatives)) == ((), 2)
    for option, first, parts in zip(found.alternatives, ("r1", "r2"), ("24", "13"), strict=True):
        order = restored(option.steps)
        assert sorted(order) == sorted((replica, table) for replica in ("r1", "r2") for table in tables)
        firsts = {table: replica for replica, table in reversed(order)}
        assert firsts == {"equal": first, "a": first, "b": first, "lag": "r2"}
        assert re.findall(r"all_(\d)_", option.risk) == list(parts)


def test_an_external_database_is_not_asked_for_its_detached_tables():
    class Connection:
        name, responders, queries = "r1", set(), []

        def query(self, select, settings=None):
            self.queries.append(select)
            if select.startswith("DESCRIBE"):
                return [{"name": name} for name in ("name", "engine", "database", "table")]
            databases = [{"name": "shop", "engine": "Atomic"}, {"name": "crm", "engine": "PostgreSQL"}]
            return databases if "system.databases" in select else []

    read_reports(SingleRoute(Connection(), "r1"), Request(["databases", "detached_tables"]))
    assert "FROM system.detached_tables WHERE NOT (database IN ('crm', 'system'))" in Connection.queries[-1]
