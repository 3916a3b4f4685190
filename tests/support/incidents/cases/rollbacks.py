"""ZooKeeper is restored from a backup, and so knows less than the disks."""

from clickhouse_sim.inspector.sources.recheck import changed_znodes
from tests.support.cluster import ROOT
from tests.support.incidents.cases.replicas import NO_RESTORE
from tests.support.incidents.registry import LOOK, incident, lacks

ALL = list(range(1, 8))
R1, R2 = "If the rows on r1 are right", "If the rows on r2 are right"
NO_LIST = lacks("system.detached_parts")


def outdated(rows, **options):
    return incident("znodes-outdated", rows, not_on_18=NO_RESTORE, **options)


def backup(site):
    """Return a function that brings the coordinator back to this moment. With `restart`, servers restart."""
    restore_keeper = site.keeper_backup()

    def restore(*, restart=True):
        names = site.running if restart else []
        for name in names:
            site.stop(name)
        restore_keeper()
        for name in names:
            site.start(name)
        site.await_tables()

    def recheck(snapshot):
        snapshot.changed = changed_znodes(snapshot, site.with_session, lambda: snapshot.servers)

    site.edits.append(recheck)
    return restore


def grown(site, *replicas, **settings):
    """Take a backup at two rows, and go on to seven."""
    site.filled(*replicas, **settings)
    restore = backup(site)
    site.insert("r1", 3, 4, 5)
    site.settle()
    site.optimize()
    site.settle()
    site.insert("r1", 6, 7)
    site.settle()
    return restore


def like_clickhouse(site):
    """ClickHouse does not list the unexpected parts of a table that it cannot attach."""

    def edit(snapshot):
        for report in snapshot.servers:
            if any("look like" in row["zookeeper_exception"] for row in report.rows.get("replicas", ())):
                report.rows["parts"] = []

    site.edits.append(edit)


def without_errors(snapshot):
    for row in (row for report in snapshot.servers for row in report.rows["replicas"]):
        row.update(zookeeper_exception="", load_error="")


@outdated(ALL)
def servers_restarted(site):
    grown(site)()


@outdated(ALL)
def servers_kept_running(site):
    grown(site)(restart=False)


@outdated(ALL, then="znodes-missing")
def only_replica(site):
    grown(site, "r1")()
    like_clickhouse(site)


@outdated(ALL, then="znodes-missing")
def parts_not_listed(site):
    grown(site)()
    like_clickhouse(site)


@outdated([1, 2, 3])
def one_insert_since(site):
    site.filled("r1")
    restore = backup(site)
    site.insert("r1", 3)
    restore(restart=False)


@outdated([1, 2])
def only_a_merge_since(site):
    """No block number is new, and the registered parts have left the disks."""
    site.filled(old_parts_lifetime=1)
    restore = backup(site)
    site.optimize()
    for name in site.running:
        site.until(lambda name=name: not any(site.folder(name).glob("all_*_0")), "the sources are removed")
    restore()


@outdated([2])
def only_a_mutation_since(site):
    site.filled()
    restore = backup(site)
    site.sql("r1", "ALTER TABLE t DELETE WHERE k = 1", mutations_sync=2)
    restore(restart=False)


@outdated([*ALL, 8, 9], when=R1, then="rows-detached", then_when=LOOK, inserts=1)
def each_replica_lacks_rows(site):
    restore = grown(site)
    for name in ("r1", "r2"):
        site.sql(name, "SYSTEM STOP FETCHES t")
    site.insert("r2", 8)
    site.insert("r1", 9)
    restore()


def lagging(site):
    site.filled()
    restore = backup(site)
    site.sql("r1", "SYSTEM STOP FETCHES t")
    site.insert("r2", 3, 4, 5, 6, 7)
    restore()


@outdated(ALL)
def one_replica_is_as_old_as_the_backup(site):
    lagging(site)


@outdated(ALL, when=R2)
def block_number_used_again(site):
    """all_2_2_0 has the row 8 on r1, and the row 3 on r2."""
    lagging(site)
    site.insert("r1", 8)


@outdated([1, 2, 8], when=R1)
def reused_block_number_was_merged(site):
    block_number_used_again(site)
    site.optimize()


@outdated(ALL)
def replica_added_since(site):
    site.filled("r1")
    restore = backup(site)
    site.insert("r1", 3, 4, 5, 6)
    site.create("r2")
    site.sql("r1", "SYSTEM STOP FETCHES t")
    site.insert("r2", 7)
    restore()


@incident("replica-readonly", ALL, when="If ZooKeeper was restored", then="znodes-missing", not_on_18=NO_RESTORE)
def no_error_is_reported(site):
    parts_not_listed(site)
    site.edits.append(without_errors)


@incident("too-many-unexpected-parts", ALL, when="If only {replica}", then="znodes-missing", not_on_18=NO_RESTORE)
def unlisted_parts_on_one_replica(site):
    lagging(site)
    like_clickhouse(site)


@outdated([*ALL, 8], then="rows-detached", then_when=LOOK, inserts=1)
def one_replica_has_detached_its_only_copy(site):
    site.filled()
    restore = backup(site)
    for name in ("r1", "r2"):
        site.sql(name, "SYSTEM STOP FETCHES t")
    site.insert("r2", 3, 4, 5, 6, 7)
    site.insert("r1", 8)
    restore()


@incident("replica-inactive", ALL, when="If ZooKeeper was restored", then="znodes-missing", not_on_18=NO_RESTORE)
def servers_are_stopped(site):
    restore = grown(site)
    site.stop("r1")
    site.stop("r2")
    restore()


@outdated(ALL, then="znodes-missing")
def disks_of_stopped_servers_are_read(site):
    """As in a local cluster."""
    servers_are_stopped(site)
    site.edits.append(lambda snapshot: read_stopped_disks(site, snapshot))


def read_stopped_disks(site, snapshot, databases=("default",)):
    for report in (report for report in snapshot.servers if report.is_down):
        for database in databases:
            folder = site.folder(report.name).parent.parent / database / "t"
            names = [path.name for path in folder.iterdir()]
            report.on_disk.append({"database": database, "table": "t", "parts": names})


def detached(rows, when=LOOK, **options):
    return incident("rows-detached", rows, when=when, not_on_18=NO_LIST, **options)


@detached([1, 2, 3], inserts=1)
def few_rows_since(site):
    """The servers start, because the share of unexpected rows is below replicated_max_ratio_of_wrong_parts."""
    site.filled()
    restore = backup(site)
    site.insert("r1", 3)
    site.settle()
    restore()


def forced(site):
    """ClickHouse starts with the unexpected parts active, and detaches them only at the second restart."""
    grown(site)()
    for name in site.running:
        site.set_znode(f"replicas/{name}/flags/force_restore_data")
        site.sql(name, "SYSTEM RESTART REPLICA t")
        if site.is_real:
            site.sql(name, "ALTER TABLE t MODIFY SETTING replicated_max_ratio_of_wrong_parts = 1")
            site.sql(name, "SYSTEM RESTART REPLICA t")
    site.settle()


@detached(ALL, inserts=5)
def merged_part_overlaps(site):
    forced(site)


@detached(ALL, inserts=5)
def sources_of_the_merged_part_are_gone(site):
    forced(site)
    for name in site.running:
        site.sql(name, "ALTER TABLE t DROP DETACHED PART 'ignored_all_3_3_0'", allow_drop_detached=1)


@detached([*ALL, *range(11, 16)], inserts=5)
def inserts_took_the_same_numbers(site):
    forced(site)
    site.sleep(2)  # system.zookeeper has times in whole seconds
    site.insert("r1", *range(11, 16))
    site.settle()
    site.optimize()
    site.settle()


@incident("table-detached-everywhere", ALL, then="znodes-missing", not_on_18=lacks("system.detached_tables"))
def znodes_dropped_while_detached(site):
    grown(site)
    for name in site.running:
        site.sql(name, "DETACH TABLE t")
    site.delete_znode(ROOT)
