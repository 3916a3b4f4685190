"""Disks that differ from the znodes, and entries whose part is on no replica."""

from tests.support.cluster import ROOT
from tests.support.incidents.cases.replicas import NO_RESTORE, NO_START, skip_log
from tests.support.incidents.cases.rollbacks import like_clickhouse, without_errors
from tests.support.incidents.registry import incident
from tests.support.inspected import get, mutate

WITH_CARE = "If inserts into partition"


def enqueue(site, replica, text):
    site.set_znode(f"replicas/{replica}/queue/queue-0000009999", text)


def register(site, replica, part, like=""):
    source = f"replicas/r1/parts/{like or part}"
    for child in ("", *(f"/{name}" for name in site.children(source))):
        site.set_znode(f"replicas/{replica}/parts/{part}{child}", site.get_znode(source + child))


def forget_losses(site):
    """Only current releases count lost parts."""

    def edit(snapshot):
        for path, node in snapshot.nodes.items():
            node.data = b"0" if path.endswith("/lost_part_count") else node.data

    site.edits.append(edit)


@incident("part-not-on-disk", [1, 2, 3])
def registered_but_never_fetched(site):
    site.filled()
    site.stop("r2")
    site.insert("r1", 3)
    skip_log(site, "r2")
    site.start("r2")
    site.settle()
    register(site, "r2", "all_2_2_0")


@incident("part-on-no-disk", [1, 2], when="If its rows")
def registered_everywhere(site):
    site.filled()
    for name in ("r1", "r2"):
        register(site, name, "all_2_2_0", like="all_1_1_0")
    forget_losses(site)


@incident("part-already-on-disk", [1, 2])
def znodes_of_parts_deleted(site):
    """Without force_restore_data, this many unexpected parts would stop the table."""
    site.filled()
    for part in ("all_0_0_0", "all_1_1_0"):
        site.delete_znode(f"replicas/r2/parts/{part}")


@incident("part-already-on-disk", [1, 2])
def fetch_of_an_unregistered_part(site):
    site.filled()
    site.delete_znode("replicas/r2/parts/all_1_1_0")
    site.with_session(lambda session: session.create(f"{ROOT}/log/log-", get("all_1_1_0").encode(), sequential=True))


@incident("part-unregistered", [1], when="If the rows are saved")
def znode_of_the_only_copy_deleted(site):
    site.filled("r1")
    site.delete_znode("replicas/r1/parts/all_1_1_0")


@incident("part-unregistered", [1, 2], when="If the rows are needed", then="znodes-missing", not_on_18=NO_RESTORE)
def znode_of_needed_rows_deleted(site):
    znode_of_the_only_copy_deleted(site)


@incident("too-many-unexpected-parts", [1, 2], then="part-missing", not_on_18=NO_START)
def started_without_znodes_of_parts(site):
    znodes_of_parts_deleted(site)
    site.stop("r2")
    site.start("r2")


@incident("replica-readonly", [1, 2], when="If they show TOO_MANY", then="part-missing", not_on_18=NO_START)
def unexpected_parts_without_a_reason(site):
    started_without_znodes_of_parts(site)
    site.edits.append(without_errors)


@incident("too-many-unexpected-parts", [1, 2], when="If another replica", then="part-missing", not_on_18=NO_START)
def unexpected_parts_are_not_listed(site):
    started_without_znodes_of_parts(site)
    like_clickhouse(site)


@incident("merged-part-missing", [1, 2], when=WITH_CARE)
def result_of_a_merge_is_awaited_forever(site):
    site.filled()
    site.stop("r2")
    enqueue(site, "r2", get("all_0_1_1"))
    site.start("r2")


@incident("merged-part-missing", [1, 2, 3], when=WITH_CARE)
def only_the_other_replica_has_all_rows(site):
    """On r1, which comes first, the remedy would lose row 3."""
    site.filled()
    site.stop("r1")
    site.sql("r2", "SYSTEM STOP MERGES default.t")
    site.insert("r2", 3)
    skip_log(site, "r1")
    enqueue(site, "r1", get("all_0_1_1"))
    site.start("r1")


@incident("part-dropped", [3])
def mutation_of_a_dropped_part(site):
    site.filled()
    site.sql("r1", "ALTER TABLE t DROP PARTITION ID 'all'")
    site.insert("r1", 3)
    site.settle()
    enqueue(site, "r2", mutate("all_0_0_0", "all_0_0_0_1"))
