"""Replicas that execute nothing, or that have left the log or the table's definition."""

from unittest.mock import patch

import pytest

from benchmarks.processes import NotMeasured
from clickhouse_sim.inspector.diagnosis.replicas import table_checks
from tests.support.cluster import ROOT
from tests.support.incidents.registry import LET_RUN, LOOK, incident, lacks

NO_DROP_REPLICA = lacks("SYSTEM DROP REPLICA")
ONLY_CHSIM = "only a chsim server reports a table that it cannot load in system.replicas"
NO_STOP_PULLING = lacks("SYSTEM STOP PULLING REPLICATION LOG")
KEEPS_PARTS = "a replica of 18.16 that clones another keeps the parts that its source lacks"
NO_START = "ClickHouse 18.16 does not start if a table fails to load"
NO_RESTORE = lacks("SYSTEM RESTORE REPLICA")
NO_METADATA_VERSION = lacks("metadata_version")


def without_servers(site):
    """Diagnose from the znodes alone."""
    site.edits.append(lambda snapshot: snapshot.servers.clear())


def skip_log(site, replica):
    """Make a stopped replica miss the entries that it has not copied."""
    site.set_znode(f"replicas/{replica}/log_pointer", str(int(site.children("log")[-1][4:]) + 1))


@incident("replica-inactive", [1, 2, 3])
@incident("replica-inactive", [1, 2, 3], when="If it is gone", not_on_18=NO_DROP_REPLICA)
def stopped_server(site):
    site.filled()
    site.stop("r2")
    site.insert("r1", 3)


@incident("table-detached", [1, 2, 3])
def detached_table(site):
    site.filled()
    site.sql("r2", "DETACH TABLE t")
    site.insert("r1", 3)


@incident("replica-inactive", [1, 2, 3], when="If the table is detached")
def detached_table_in_znodes(site):
    detached_table(site)
    without_servers(site)


def without_detached_tables(site):
    """Diagnose as on a release before 24.8."""
    site.edits.append(lambda snapshot: [server.rows.pop("detached_tables", None) for server in snapshot.servers])


@incident("table-detached", [1, 2, 3], when="If {probe} fails")
def lost_volume(site):
    stopped_server(site)
    site.lose_volume("r2")
    without_detached_tables(site)


@incident("table-missing", [1, 2, 3])
def lost_volume_and_dropped_replica(site):
    lost_volume(site)
    site.delete_znode("replicas/r2")


@incident("replica-inactive", list(range(12)), when="If it exits at startup")
def many_broken_parts(site):
    """ClickHouse 18.16 exits if over ten merged parts are broken. The model is only stopped."""
    site.create(clauses="PARTITION BY k")
    site.insert("r1", *range(12))
    site.settle()
    site.optimize()
    site.settle()
    site.stop("r2")
    for key in range(12):
        site.remove_part("r2", f"{key}_0_0_0")
        (site.folder("r2") / f"{key}_0_0_1" / "checksums.txt").write_bytes(b"damaged")
    if site.is_old:
        with pytest.raises(NotMeasured):
            site.start("r2")


@incident("replica-lost", [1, 2, 3])
def lost_while_stopped(site):
    stopped_server(site)
    site.set_znode("replicas/r2/is_lost", "1")
    site.delete_znode("log/log-0000000000")


@incident("replica-lost", [1, 2, 3])
def lost_while_running(site):
    site.filled()
    site.set_znode("replicas/r2/is_lost", "1")
    site.insert("r2", 3)


@incident("all-replicas-lost", [1, 2, 3, 4])
def all_lost(site):
    """r1 comes first but has a gap in the log. If the others cloned it, row 3 would be detached."""
    site.filled()
    site.stop("r1")
    site.insert("r2", 3, 4)
    site.settle()
    site.stop("r2")
    site.delete_znode("log/log-0000000002")
    for name in ("r1", "r2"):
        site.set_znode(f"replicas/{name}/is_lost", "1")


@incident(
    "replica-readonly", [1, 2, 3], when="If they show the cause", not_on_18="18.16 accepts a damaged log_pointer"
)
def damaged_log_pointer(site):
    stopped_server(site)
    pointer = site.get_znode("replicas/r2/log_pointer")
    site.set_znode("replicas/r2/log_pointer", "damaged")
    site.repairs["reported-cause"] = lambda: site.set_znode("replicas/r2/log_pointer", pointer)
    site.start("r2")


@incident("table-not-loaded", [1, 2], injects_bug=True, not_on_18=ONLY_CHSIM)
@incident("table-not-loaded", [], when="To give the table up", injects_bug=True, not_on_18=ONLY_CHSIM)
def damaged_definition(site):
    site.start("r1")
    site.sql("r1", "CREATE TABLE other (k UInt64) ENGINE = ReplicatedMergeTree('/other', 'r1') ORDER BY k")
    site.sql("r1", "CREATE TABLE t (k UInt64, v String) ENGINE = MergeTree ORDER BY k")
    site.insert("r1", 1, 2)
    site.stop("r1")
    file = site.cluster.folder / "r1/metadata/default/t.json"
    intact = file.read_bytes()
    file.write_bytes(intact[:-20])
    site.repairs["reported-cause"] = lambda: file.write_bytes(intact)
    site.start("r1")


@incident("log-not-copied", [1, 2, 3], not_on_18=NO_STOP_PULLING)
def stopped_pulling(site):
    site.filled()
    site.sql("r2", "SYSTEM STOP PULLING REPLICATION LOG default.t")
    site.insert("r1", 3)


@incident("log-not-copied", [1, 2, 3], not_on_18=NO_STOP_PULLING)
def stopped_pulling_and_new_session(site):
    """A table must pull the log to leave read-only mode."""
    stopped_pulling(site)
    site.keeper_backup()()  # this only ends the sessions
    site.until(lambda: site.is_read_only("r2") and not site.is_read_only("r1"), "r1 has a new session")


@incident("log-not-copied", [1, 2], when="If the pointer does not move")
def missed_notification(site):
    """A replica reads its pointer only when the log changes, so this is what a lost watch event leaves."""
    site.filled()
    site.set_znode("replicas/r2/log_pointer", "1")


def trim_log_past_r2(site):
    site.insert("r1", 4)
    site.settle("r1")
    for name in site.children("log")[:-1]:
        site.delete_znode(f"log/{name}")


@incident("log-gap", [1, 2, 3, 4])
def trimmed_log(site):
    stopped_server(site)
    trim_log_past_r2(site)


def missed_drop(site):
    site.filled()
    site.stop("r2")
    site.sql("r1", "ALTER TABLE t DROP PARTITION ID 'all'")


@incident("log-gap", [4], when="If the parts that are not on", not_on_18=KEEPS_PARTS)
def trimmed_log_with_a_drop(site):
    missed_drop(site)
    trim_log_past_r2(site)


@incident("log-pointer-ahead", [1, 2, 3, 4], replica="r2")
def two_pointers_ahead(site):
    """If only r2 were marked as lost, it would clone r3, which seems to be the most advanced."""
    site.filled("r1", "r2", "r3")
    for name in ("r2", "r3"):
        site.set_znode(f"replicas/{name}/log_pointer", "999")
    site.insert("r1", 3)
    site.insert("r2", 4)
    site.settle("r1")


@incident("log-pointer-ahead", [4], when="If the parts that are not on", not_on_18=KEEPS_PARTS)
def pointer_ahead_of_a_drop(site):
    missed_drop(site)
    site.set_znode("replicas/r2/log_pointer", "999")
    site.insert("r1", 4)
    site.start("r2")


def append_entry(site, text):
    return site.with_session(lambda session: session.create(f"{ROOT}/log/log-", text, sequential=True))


@incident("log-entry-rejected", [1, 2, 3], when="If a newer release")
def entry_of_a_newer_release(site):
    """An entry in the known format stands in for an upgrade of the replicas."""
    site.filled()
    known = site.get_znode("log/log-0000000001")
    path = append_entry(site, known.replace(b"\nget\n", b"\nteleport\n"))
    site.repairs["old-release"] = lambda: site.set_znode(path, known)
    site.insert("r1", 3)


@incident("log-entry-rejected", [1, 2, 3], when="If it is damaged")
def foreign_entry(site):
    site.filled()
    append_entry(site, b"garbage")
    site.insert("r1", 3)


@incident("log-entry-rejected", [1, 2, 3], when="If it is damaged", then="part-missing", not_on_18=NO_STOP_PULLING)
def damaged_insert(site):
    stopped_pulling(site)
    site.settle("r1")
    site.set_znode("log/log-0000000002", "damaged")
    site.sql("r2", "SYSTEM START PULLING REPLICATION LOG default.t")


@incident("metadata-differs", [1, 2], not_on_18=NO_METADATA_VERSION)
def missed_alter(site):
    site.filled()
    site.stop("r2")
    site.sql("r1", "ALTER TABLE t ADD COLUMN x UInt8")
    skip_log(site, "r2")
    site.start("r2")


@incident("alter-missing", [1, 2], not_on_18=NO_METADATA_VERSION, when=LET_RUN)
def mutation_of_a_missed_alter(site):
    site.filled()
    site.stop("r2")
    site.sql("r1", "ALTER TABLE t MODIFY COLUMN v Nullable(String)", alter_sync=0)
    site.sleep(10)
    site.set_znode("replicas/r2/log_pointer", "3")
    site.start("r2")


@incident("znodes-missing", [1, 2, 3], not_on_18=NO_RESTORE)
def replica_znodes_deleted(site):
    stopped_server(site)
    site.delete_znode("replicas/r2")
    site.start("r2")


@incident("znodes-missing", [1, 2], when="If no replica that was not read", not_on_18=NO_RESTORE)
def table_znodes_deleted(site):
    site.filled()
    site.stop("r1")
    site.stop("r2")
    site.delete_znode(ROOT)
    site.start("r1")


@incident("rows-detached", [1, 2, 3], when=LOOK, inserts=1, not_on_18=NO_RESTORE)
def emptiest_replica_restored_first(site):
    stopped_server(site)
    site.stop("r1")
    site.delete_znode(ROOT)
    for name in ("r2", "r1"):
        site.start(name)
        site.sql(name, "SYSTEM RESTART REPLICA t; SYSTEM RESTORE REPLICA t")


@incident("rows-detached", [1, 2, 3], when="For each part whose rows the table has", not_on_18=NO_RESTORE)
def rows_left_by_a_restore_were_inserted_again(site):
    emptiest_replica_restored_first(site)
    site.insert("r2", 3)


@incident("table-missing", [1, 2, 3], when="If {probe} succeeds", then="znodes-missing", not_on_18=NO_RESTORE)
def detached_and_dropped(site):
    detached_table(site)
    site.sql("r1", "SYSTEM DROP REPLICA 'r2' FROM TABLE t")
    without_detached_tables(site)


@incident("znodes-missing", [1, 2, 3], when="If only some", fills={"replica": "r2"}, not_on_18=NO_RESTORE)
def queue_znode_deleted(site):
    stopped_server(site)
    site.delete_znode("replicas/r2/queue")
    site.start("r2")


@incident(
    "znodes-missing",
    [1, 2, 3],
    when="If shared znodes",
    fills={"replica": "r2"},
    then="znodes-missing",
    not_on_18=NO_RESTORE,
)
def log_znode_deleted(site):
    site.filled()
    site.stop("r1")
    site.insert("r2", 3)
    site.stop("r2")
    site.delete_znode("log")
    site.start("r1")
    site.start("r2")


@incident("orphaned-table", [], remains=["no-tables"])
def no_replica_left(site):
    site.filled("r1")
    site.sql("r1", "DETACH TABLE t")
    site.delete_znode("replicas/r1")
    site.stop("r1")


@incident(
    "znode-growth",
    [1, 2],
    when="For each unused partition",
    fills={"replica": "r1", "partition": "7"},
    not_on_18=lacks("FORGET PARTITION"),
)
def unused_partition(site):
    site.stack.enter_context(patch.object(table_checks, "_MOST_UNUSED_PARTITIONS", 0))
    site.filled(clauses="PARTITION BY k", old_parts_lifetime=1)
    site.insert("r1", 7)
    site.sql("r1", "ALTER TABLE t DROP PARTITION 7")
    site.until(
        lambda: not site.sql("r1", "SELECT 1 FROM system.parts WHERE partition_id = '7'"), "its parts are gone"
    )
    site.sql("r1", "SYSTEM START CLEANUP t")  # the model does not list the empty part that the next cleanup removes
    site.settle()
