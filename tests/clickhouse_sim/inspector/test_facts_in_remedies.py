"""Remedies use what was read. These are facts that only ClickHouse reports, or that the simulated faults lack."""

from datetime import UTC, datetime

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.waits.mutation_errors import is_beside_killed
from clickhouse_sim.inspector.sources.snapshot import Snapshot
from clickhouse_sim.inspector.sources.snapshot_file import load, save
from clickhouse_sim.inspector.sources.system_tables import PART_HASH, server_report
from replica.protocol.znodes import Host
from tests.support.inspected import NOW, OLD, Tree, get, mutate
from tests.support.znode_trees import Log, diagnose

PATH = "/tables/01/t"
CREATE = "CREATE TABLE db.t (`k` UInt64) ENGINE = ReplicatedMergeTree({}) ORDER BY k"


def causes(snapshot):
    return [found for found in Diagnosis(snapshot).root_causes() if found.kind != "no-tables"]


def macros(replica, shard="01"):
    return [{"macro": "replica", "substitution": replica}, {"macro": "shard", "substitution": shard}]


def values(steps):
    return [(step.replica, step.value or step.target) for step in steps]


# --- a failing mutation ----------------------------------------------------------------------------------------

MUTATIONS = ("DELETE WHERE toUInt8(k) = 1", "DELETE WHERE toUInt8(v) = 1", "MODIFY COLUMN `w` UInt8")


def failing(exception, killed=None, column_type="UInt8"):
    tree = Tree().put("mutations", cversion=len(MUTATIONS) + (killed is not None))
    for root in ("", "replicas/r1/", "replicas/r2/"):
        tree.put(f"{root}columns", f"`w` {column_type}\n")
    for number, commands in enumerate(MUTATIONS):
        tree.mutation(3 + number, 0 if "MODIFY" in commands else -1, number, commands)
    if killed is not None:
        tree.remove(f"mutations/{killed:010}")
    for stored in ("String", "UInt8"):
        tree.report("r2", "parts_columns", column="w", type=stored)
    tree.queue("r2", mutate("all_0_0_0", "all_0_0_0_5"), last_exception=exception, num_tries=20)
    return next((found for found in causes(tree.snapshot()) if found.kind == "mutation-failing"), None)


@pytest.mark.parametrize(
    ("exception", "endings"),
    [
        ("Cannot parse: while executing 'FUNCTION toUInt8(v :: 0) -> toUInt8(v) UInt8 : 1'", ["01'"]),
        ("Cannot parse: while executing 'FUNCTION toUInt8(__table1.v :: 0) -> x UInt8 : 1'", ["01'"]),
        ("while executing 'FUNCTION _CAST(w :: 0, 'UInt8' :: 1) -> _CAST(w, 'UInt8')", ["02'", "w String"]),
        ("Division by zero", []),
        ("Memory limit exceeded: while executing 'FUNCTION toUInt8(v :: 0) -> toUInt8(v)'", []),
    ],
)
def test_only_a_mutation_that_the_exception_identifies_is_killed(exception, endings):
    """The other two mutations wait for it, so the steps are an option."""
    found = failing(exception)
    steps = [step for option in found.alternatives if option.condition.startswith("To let") for step in option.steps]
    assert found.steps == ()
    assert [step.value[-len(ending) :] for step, ending in zip(steps, endings, strict=True)] == endings


def test_the_exception_of_a_killed_mutation_is_not_blamed_on_another():
    assert failing("while executing 'FUNCTION toUInt8(1 :: 0) -> toUInt8(1)'", killed=1).steps == ()
    assert failing("Cannot convert column `w` from String to UInt8", column_type="String") is None


def test_a_killed_mutation_is_seen_on_a_keeper_that_was_converted_from_zookeeper():
    """Its cversion lacks the deletions before the conversion."""
    tree = Tree().put("mutations", cversion=9, num_children=1).mutation(5, -1, 8, MUTATIONS[0])
    (table,) = diagnose(tree).tables
    assert is_beside_killed(table, *table.mutations)


def test_each_suspect_has_the_query_that_tries_it():
    conditions = [choice.condition for choice in failing("Division by zero").alternatives]
    assert conditions[1] == "If SELECT count() FROM db.t WHERE toUInt8(v) = 1 fails with that exception"


# --- limits ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("age", "own_type", "expected"),
    [(60, "String", []), (OLD, "String", ["not-started"]), (60, "UInt8", ["mutation-failing"])],
)
def test_a_column_that_was_changed_back_is_given_one_backoff(age, own_type, expected):
    tree = Tree(age=age).mutation(5, 0, 0, "MODIFY COLUMN w UInt8").mutation(6, 1, 1, "(MODIFY COLUMN `w` String)")
    for root, column_type in (("", "String"), ("replicas/r1/", "String"), ("replicas/r2/", own_type)):
        tree.put(f"{root}columns", f"`w` {column_type}\n")
    exception = "Cannot convert column `w` from String to UInt8"
    tree.queue("r2", mutate("all_0_0_0", "all_0_0_0_5"), last_exception=exception, num_tries=20)
    errors = [found for found in causes(tree.snapshot()) if found.severity == "error"]
    assert [found.kind for found in errors] == expected
    assert not any("0000000001'" in found.remedy for found in errors)


@pytest.mark.parametrize(
    ("setting", "expected"), [("max_replicated_merges_in_queue", 1), ("max_bytes_to_merge_at_max_space_in_pool", 0)]
)
def test_a_mutation_that_a_setting_disables_is_reported_at_once(setting, expected):
    tree = Tree(replicas=("r1",), age=10).mutation().report("r1", "replicas", is_leader=1)
    definition = f"{CREATE} SETTINGS {setting} = 0"
    tree.report("r1", "tables", name="t", engine="ReplicatedMergeTree", create_table_query=definition)
    assert [f"RESET SETTING {setting}" in found.remedy for found in causes(tree.snapshot())] == [True] * expected


@pytest.mark.parametrize(
    ("clause", "default", "size", "expected"),
    [
        (" SETTINGS parts_to_throw_insert = 3", "3000", 1, ["error"]),
        (" SETTINGS parts_to_delay_insert = 3", "3000", 1, ["warning"]),
        (" SETTINGS max_parts_in_total = 3", "3000", 1, ["error"]),
        ("", "3", 1, ["error"]),
        (" SETTINGS parts_to_throw_insert = 4", "3", 1, []),
        ("", "3", 2**31, []),
    ],
)
def test_the_limit_on_parts_is_the_effective_one(clause, default, size, expected):
    tree = Tree(replicas=("r1",)).parts("r1", "all_1_1_0", "all_2_2_0")
    for number in range(3):
        tree.report("r1", "parts", name=f"all_{number}_{number}_0", active=1, rows=1, bytes_on_disk=size)
    tree.report("r1", "tables", name="t", engine="ReplicatedMergeTree", create_table_query=CREATE + clause)
    tree.report("r1", "merge_tree_settings", name="parts_to_throw_insert", value=default)
    assert [found.severity for found in causes(tree.snapshot())] == expected


@pytest.mark.parametrize(
    ("files", "limit", "expected"), [(999, 0, []), (750_000, 0, ["warning"]), (3, 20, ["error"])]
)
def test_a_send_queue_that_does_not_keep_up(files, limit, expected):
    queue = {"database": "db", "table": "d", "data_files": files, "data_compressed_bytes": 10 * files}
    query = f"CREATE TABLE db.d (k UInt8) ENGINE = Distributed(c, db, t) SETTINGS bytes_to_throw_insert = {limit}"
    table = {"database": "db", "name": "d", "engine": "Distributed", "create_table_query": query}
    report = server_report("s", {"replicas": [], "distribution_queue": [queue], "tables": [table]})
    assert [found.severity for found in causes(Snapshot(0, servers=[report]))] == expected


@pytest.mark.parametrize(
    ("free", "total", "expected"), [(4096, 2**40, ["disk-full"]), (2**30, 2**40, []), (0, 0, ["disk-broken"])]
)
def test_a_full_disk_is_reported_with_an_empty_queue(free, total, expected):
    tree = Tree().report("r1", "disks", name="default", free_space=free, total_space=total)
    assert [found.kind for found in causes(tree.snapshot())] == expected


def test_an_old_loss_is_only_information():
    assert [causes(Tree(age=age).put("lost_part_count", "1").snapshot())[0].severity for age in (60, 90_000)] == [
        "warning",
        "info",
    ]


# --- a server without the table ------------------------------------------------------------------------------------


def emptied(tree, arguments=f"'{PATH}', 'r1'", shard="01", query=CREATE):
    row = {"name": "t", "engine": "ReplicatedMergeTree", "create_table_query": query.format(arguments)}
    tree.report("r1", "tables", **row).servers["r1"]["macros"] = macros("r1")
    tree.servers["http://127.0.0.1:2"] = {"replicas": [], "detached_tables": [], "macros": macros("r2", shard)}
    return tree.snapshot()


@pytest.mark.parametrize(
    ("given", "created"),
    [
        (f"'{PATH}', 'r1'", f"'{PATH}', 'r2'"),
        ("'/tables/{shard}/t', '{replica}'", "'/tables/{shard}/t', '{replica}'"),
        ("'/tables/{uuid}', '{replica}', k", f"'{PATH}', '{{replica}}', k"),
    ],
)
def test_the_table_is_created_under_its_own_names(given, created):
    (found,) = causes(emptied(Tree().stop("r2"), given))
    assert values(found.steps) == [
        ("r2", "CREATE DATABASE IF NOT EXISTS db"),
        ("r1", "SYSTEM DROP REPLICA 'r2' FROM TABLE db.t"),
        ("r2", CREATE.format(created).replace("TABLE", "TABLE IF NOT EXISTS")),
        ("r2", ""),
    ]


def test_a_distributed_table_is_created_before_the_old_replica_is_dropped():
    definition = "db.d (k UInt8) ENGINE = Distributed(c, db, t)"
    row = {"name": "d", "engine": "Distributed", "create_table_query": f"CREATE TABLE {definition}"}
    (found,) = causes(emptied(Tree().stop("r2").report("r1", "tables", **row)))
    assert values(found.steps)[1:3] == [
        ("r2", f"CREATE TABLE IF NOT EXISTS {definition}"),
        ("r1", "SYSTEM DROP REPLICA 'r2' FROM TABLE db.t"),
    ]


def test_a_definition_with_hidden_strings_is_not_printed():
    (found,) = causes(emptied(Tree().stop("r2"), query=CREATE.replace("UInt64", "String DEFAULT 'secret'")))
    assert (found.steps[2].action, "secret" in found.remedy, "HIDDEN" in found.remedy) == ("repair", False, False)


def test_a_replica_with_the_only_copy_of_a_part_is_dropped_only_if_its_disk_is_gone():
    (found,) = causes(emptied(Tree().parts("r2", "all_1_1_0").stop("r2")))[:1]
    assert (found.steps, found.alternatives[0].condition) == ((), "If its disk is gone")
    assert "on r2 (all_1_1_0)" in found.alternatives[0].risk


def test_a_server_without_its_volume_is_not_healthy_while_its_old_session_lasts():
    assert [(found.severity, found.kind) for found in causes(emptied(Tree()))] == [("unknown", "table-not-listed")]


def test_a_server_does_not_answer_for_its_namesake_in_another_cluster():
    own, foreign = Tree().report("r2", "macros", macro="shard", substitution="01"), Tree("/other/01/u", "u")
    foreign.put("replicas/r2/host", Host("elsewhere", 9009, 9000, "db", "u", "http").to_text())
    assert Diagnosis(own.snapshot(foreign)).findings() == []


@pytest.mark.parametrize(("shard", "expected"), [("01", ["table-missing"]), ("02", [])])
def test_only_a_server_of_the_same_shard_misses_a_table(shard, expected):
    assert [found.kind for found in causes(emptied(Tree(replicas=("r1",)), shard=shard))] == expected


@pytest.mark.parametrize(("server", "expected"), [("http://a:8123", []), ("http://b:8123", ["start"])])
def test_a_host_that_responds_is_not_started(server, expected):
    queue = Log("/ddl").task("DROP TABLE t ON CLUSTER c", hosts=["a:9000"])
    queue.servers[server] = {"replicas": []}
    (found,) = diagnose(Tree(), queue).root_causes()
    assert (found.kind, [step.action for step in found.steps]) == ("ddl-host-absent", expected)


# --- lost znodes -------------------------------------------------------------------------------------------------


def without_znodes(**replicas):
    """Each replica has its parts, with one row for each block. Those in brackets are outdated.

    Parts of one name have one checksum, unless it is followed by another after a colon.
    """
    reports, table = [], {"database": "db", "table": "t"}

    def row(text):
        name = text.strip("[]").partition(":")[0]
        return {
            **table,
            "name": name,
            "active": int("[" not in text),
            "rows": blocks(name),
            PART_HASH: text.strip("[]"),
        }

    for name, parts in replicas.items():
        status = {**table, "zookeeper_path": PATH, "replica_name": name, "is_readonly": 1}
        tables = {"replicas": [status], "parts": list(map(row, parts.split()))}
        reports.append(server_report(name, tables | {"detached_tables": [], "detached_parts": []}))
    return Snapshot(NOW, servers=reports)


def blocks(part):
    _, first, last, *_ = part.split("_")
    return int(last) - int(first) + 1


@pytest.mark.parametrize(
    ("r1", "r2"),
    [
        ("all_0_0_0", "all_0_1_1 [all_0_0_0]"),
        ("all_0_0_0 all_1_1_0", "all_0_0_0_2 all_1_1_0_2 [all_0_0_0] [all_1_1_0]"),
    ],
)
def test_the_replica_that_is_ahead_is_restored_first(r1, r2):
    (found,) = causes(without_znodes(r1=r1, r2=r2))
    assert [step.replica for step in found.steps if "RESTORE" in step.value] == ["r2", "r1"]


@pytest.mark.parametrize(
    ("r1", "r2"),
    [
        ("all_0_0_0", "all_0_1_1"),
        ("all_0_0_0", "all_0_1_1 [all_0_0_0:other]"),
        ("all_0_0_0 all_1_1_0", "all_0_0_0_2 all_1_1_0_2"),
        ("all_0_0_0 all_1_1_0", "all_0_0_0 all_1_1_0:other"),
        ("all_0_0_0 all_1_1_0", "all_0_0_0 all_2_2_0"),
        ("all_0_5_1", "all_6_6_0"),
        ("a_0_1_1 b_0_0_0", "a_0_0_0 b_0_1_1"),
        ("a_0_1_1 [a_0_0_0] b_0_0_0", "a_0_0_0 b_0_1_1 [b_0_0_0]"),
    ],
)
def test_a_restore_without_proof_has_an_option_for_each_replica(r1, r2):
    (found,) = causes(without_znodes(r1=r1, r2=r2))
    assert found.steps == ()
    options = sorted(found.alternatives, key=lambda option: option.condition)
    for name, option in zip(("r1", "r2"), options, strict=True):
        first = next(step.replica for step in option.steps if "RESTORE" in step.value)
        assert (option.condition, first) == (f"If the rows on {name} are right", name)
        assert "gives up" in option.risk


def test_a_release_that_cannot_restore_a_database_is_told_so():
    snapshot = Tree().report("r1", "databases", name="shop", engine_full="Replicated('/db', 's', 'r')").snapshot()
    assert [(found.kind, "25.8" in found.remedy) for found in causes(snapshot)] == [("database-znodes-missing", True)]


@pytest.mark.parametrize(
    ("name", "seconds", "holders", "expected"),
    [
        ("all_0_0_0", -1, ["r2"], ["unknown"]),
        ("all_1_1_0", -1, ["r2"], ["warning"]),
        ("all_1_1_0", 60, ["r2"], []),  # fetched or copied later
        ("all_1_1_0", -1, ["r1", "r2"], ["warning"]),  # the name is from earlier znodes
        ("all_1_1_0", 60, ["r1", "r2"], []),  # detached on purpose
        ("new_0_0_0", 60, ["r1", "r2"], ["warning"]),  # these znodes have not given out its number
        ("new_0_0_0", OLD + 1, ["r1"], []),  # inserted and detached after the znodes were read
    ],
)
def test_parts_that_clickhouse_detached_before_it_registered(name, seconds, holders, expected):
    tree, time = Tree(), datetime.fromtimestamp(NOW - OLD + seconds, UTC)
    for replica in ("r1", "r2"):
        tree.report(replica, "merges").servers[replica]["detached_parts"] = []
    for replica in holders:
        tree.report(replica, "detached_parts", name=name, modification_time=time)
    assert [found.severity for found in causes(tree.snapshot())] == expected


def test_a_file_keeps_which_replicas_were_changing(tmp_path):
    snapshot = Tree(replicas=("r1", "r2", "r3")).stop("r2").stop("r3").snapshot()
    snapshot.unsettled = [PATH, f"{PATH}/replicas/r2"]
    save(snapshot, tmp_path / "file")
    diagnosis = Diagnosis(load(tmp_path / "file"))
    found = [(found.kind, found.zookeeper_path, found.replica) for found in diagnosis.root_causes()]
    assert found == [("replica-inactive", PATH, "r3"), ("table-busy", PATH, "")]


@pytest.mark.parametrize(("reported", "expected"), [({}, []), ({"num_tries": 1}, ["part-lost"])])
def test_a_recent_fetch_is_lost_only_if_the_server_still_has_its_entry(reported, expected):
    """Between the reads of the queue and the parts, the replica can fetch the part and drop its partition."""
    tree = Tree(age=1).report("r1", "merges").report("r2", "merges").queue("r2", get("all_1_1_0"), **reported)
    snapshot = tree.snapshot()
    snapshot.changed = []
    assert [found.kind for found in causes(snapshot)] == expected
