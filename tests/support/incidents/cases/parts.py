"""Parts that are missing, lost or in conflict."""

from contextlib import suppress

import pytest

from benchmarks.processes import NotMeasured
from replica.api.errors import ClickHouseError
from tests.support.incidents.cases.replicas import NO_DROP_REPLICA, skip_log, stopped_server
from tests.support.incidents.registry import incident, lacks


@incident("part-on-inactive-replica", [1, 2, 3])
@incident(
    "part-on-inactive-replica", [1, 2], when="If its disk", remains=["parts-were-lost"], not_on_18=NO_DROP_REPLICA
)
def only_copy_offline(site):
    stopped_server(site)
    site.stop("r1")
    site.start("r2")


@incident("part-missing", [1, 2, 3, 4])
def skipped_inserts(site):
    stopped_server(site)
    site.insert("r1", 4)
    skip_log(site, "r2")
    site.start("r2")


@incident("part-missing", [1, 2, 3, 4], replica="r1", then="part-missing", when="If no DROP")
def each_skipped_an_insert(site):
    """Cloning either replica would detach a row."""
    stopped_server(site)
    skip_log(site, "r2")
    site.stop("r1")
    site.start("r2")
    site.insert("r2", 4)
    skip_log(site, "r1")
    site.start("r1")


@incident("part-missing", [1, 2], when="If no DROP")
def skipped_every_insert(site):
    """With a later block number that is in no part, this looks as if r2 had executed a DROP PARTITION."""
    site.create()
    site.stop("r2")
    site.insert("r1", 1, 2)
    site.set_znode("block_numbers/all/abandoned")
    site.delete_znode("block_numbers/all/abandoned")
    skip_log(site, "r2")
    site.start("r2")


@incident("part-missing", [2], when="If they should have been dropped", not_on_18=lacks("DROP PART"))
def skipped_drop(site):
    site.filled()
    site.stop("r2")
    site.sql("r1", "ALTER TABLE t DROP PART 'all_0_0_0'")
    skip_log(site, "r2")
    site.start("r2")


def wrong_copy(site, replica):
    """Replace the replica's all_0_0_0, and its checksums in the znodes, by those of all_1_1_0."""
    site.filled()
    site.stop(replica)
    site.remove_part(replica, "all_0_0_0")
    site.copy_part(replica, "all_1_1_0", "all_0_0_0")
    wrong, other = (f"replicas/{replica}/parts/{name}" for name in ("all_0_0_0", "all_1_1_0"))
    for child in ("", *(f"/{name}" for name in site.children(other))):
        site.set_znode(wrong + child, site.get_znode(other + child))
    site.start(replica)
    assert site.keys(replica) == [2, 2]


@incident("parts-differ", [1, 2], when="If the right copy is on")
def wrong_copy_on_r2(site):
    wrong_copy(site, "r2")


@incident("parts-differ", [1, 2], when="If it is on")
def wrong_copy_on_r1(site):
    wrong_copy(site, "r1")


@incident("parts-intersect", [1, 2, 3], when="If the overlap is only in the queue", injects_bug=True)
def intersecting_entries(site):
    site.filled()
    site.insert("r1", 3)
    site.settle()
    site.stop("r2")
    entry = site.get_znode("log/log-0000000000")
    for number, part in enumerate((b"all_0_1_1", b"all_1_2_1")):
        site.set_znode(f"replicas/r2/queue/queue-{number:010}", entry.replace(b"all_0_0_0", part))
    site.start("r2")


@incident("quorum-pending", [1, 2, 3])
def quorum_without_its_second_replica(site):
    site.filled()
    site.sql("r2", "SYSTEM STOP FETCHES default.t")
    with suppress(ClickHouseError, NotMeasured):
        site.insert("r1", 3, insert_quorum=2, insert_quorum_timeout=100)
    site.stop("r2")


@incident("too-many-parts", list(range(12)))
@incident("too-many-parts", list(range(12)), when="If inserts cannot wait", not_on_18=lacks("MODIFY SETTING"))
def unmerged_parts(site):
    site.create("r1", parts_to_throw_insert=12)
    site.sql("r1", "SYSTEM STOP MERGES default.t")
    site.insert("r1", *range(12))
    with pytest.raises((ClickHouseError, NotMeasured), match="Too many parts"):
        site.sql("r1", "INSERT INTO t VALUES (12, '')")
