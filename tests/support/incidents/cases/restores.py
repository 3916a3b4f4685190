"""The znodes are lost while the replicas have different parts, or after an earlier restore."""

from tests.support.cluster import ROOT
from tests.support.incidents.cases.replicas import NO_RESTORE
from tests.support.incidents.registry import incident

BOTH = "r1", "r2"


def missing(rows, **options):
    return incident("znodes-missing", rows, not_on_18=NO_RESTORE, **options)


def lose_znodes(site):
    for name in BOTH:
        site.sql(name, "DETACH TABLE t")
    site.delete_znode(ROOT)
    for name in BOTH:
        site.sql(name, "ATTACH TABLE t")


def restore(site, name):
    site.sql(name, "SYSTEM RESTART REPLICA t; SYSTEM RESTORE REPLICA t")
    site.settle(name)


def merge(site, name, partition="all"):
    site.sql(name, f"OPTIMIZE TABLE t PARTITION ID '{partition}' FINAL", replication_alter_partitions_sync=1)


def r1_lags(site, **settings):
    site.filled(**settings)
    site.sql("r1", "SYSTEM STOP FETCHES t")
    site.insert("r2", 3, 4, 5)


@missing([1, 2, 3, 4, 5])
def lagging_replica_restored_first(site):
    r1_lags(site)
    lose_znodes(site)
    restore(site, "r1")


@missing([1, 2, 3, 4, 5])
def lagging_replica_restored_before_a_merged_one(site):
    """The outdated sources on r2 prove that its merged part has the rows of r1."""
    r1_lags(site)
    merge(site, "r2")
    lose_znodes(site)
    restore(site, "r1")


@missing([1, 2, 3, 4, 5], when="If the rows on r2 are right")
def lagging_replica_restored_and_no_sources_left(site):
    r1_lags(site, old_parts_lifetime=1)
    merge(site, "r2")
    site.until(lambda: not any(site.folder("r2").glob("all_*_0")), "the sources are removed")
    lose_znodes(site)
    restore(site, "r1")


@missing([10, 20, 21, 22], when="If the rows on r2 are right")
def second_loss_of_znodes(site):
    """After the first restore, detached/ on r2 has 2_0_1_1. A later merge there takes the same name."""
    site.create(clauses="PARTITION BY intDiv(k, 10)")
    site.insert("r1", 20, 21)
    site.settle()
    merge(site, "r1", "2")
    site.settle()
    lose_znodes(site)
    for name in BOTH:
        restore(site, name)
    if not (site.folder("r2") / "detached/2_0_1_1").exists():  # r2 may have attached it instead of fetching
        ((part,),) = site.sql("r2", "SELECT name FROM system.parts WHERE table = 't' AND active")
        site.copy_part("r2", part, "detached/2_0_1_1")
    site.insert("r1", 10)
    site.settle()
    for name in BOTH:
        site.sql(name, "SYSTEM STOP FETCHES t")
    for name, key in (("r1", 11), ("r2", 22)):
        site.insert(name, key)
        merge(site, name, str(key // 10))
    lose_znodes(site)
