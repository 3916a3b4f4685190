"""Tables that the servers of a shard do not replicate to each other, and the steps that make them replicas."""

import json
import re
from functools import partial

from tests.support.cluster import ROOT
from tests.support.incidents.cases.replicas import NO_START
from tests.support.incidents.reference_site import Keeper
from tests.support.incidents.registry import incident

NOT_REPLICATED, OTHER_PATHS = "table-not-replicated", "replicas-on-different-paths"
R1, R2 = "If the rows on r1 are right", "If the rows on r2 are right"


def separate(site, engine="MergeTree", clauses="", **paths):
    """Create the table on each server: replicated at its path, or non-replicated if that is None."""
    for name, path in paths.items():
        site.start(name)
        own = f"Replicated{engine}('{path}', '{name}')" if path else engine
        site.sql(name, f"CREATE TABLE t (k UInt64, v String) ENGINE = {own} {clauses} ORDER BY k")


def fill(site, **keys):
    """Insert one block on each server."""
    for name, own in keys.items():
        site.sql(name, "INSERT INTO t VALUES " + ", ".join(f"({key}, 'v{key}')" for key in own))


@incident(NOT_REPLICATED, [1, 3, 4, 5], when=R2)
def overlapping_rows(site):
    separate(site, clauses="PARTITION BY k % 2", r1=None, r2=None, r3=None)
    fill(site, r1=[1, 2, 3], r2=[3, 4, 5, 1], r3=[4, 6])


@incident(NOT_REPLICATED, [1, 2], when=R1)
def equal_rows_of_two_inserts(site):
    separate(site, r1=None, r2=None)
    fill(site, r1=[1, 2], r2=[1])


@incident(NOT_REPLICATED, [1, 2, 3], when=R1)
def sums_that_one_server_missed(site):
    separate(site, "SummingMergeTree", r1=None, r2=None)
    fill(site, r1=[1, 2, 3], r2=[1])


@incident(NOT_REPLICATED, [1, 2], when=R1)
def half_converted(site):
    separate(site, r1=ROOT, r2=None)
    fill(site, r1=[1, 2], r2=[2, 3, 4])


@incident(NOT_REPLICATED, [1, 2], when=R1)
def created_without_replication_after_a_lost_volume(site):
    site.filled()
    site.stop("r2")
    site.lose_volume("r2")
    separate(site, r2=None)
    fill(site, r2=[3])


@incident(NOT_REPLICATED, [1, 2], when=R1)
def rows_on_one_server(site):
    separate(site, r1=None, r2=None)
    fill(site, r1=[1, 2])


@incident(OTHER_PATHS, [1, 2], when=R1)
def empty_table_on_another_path(site):
    separate(site, r1=ROOT, r2=f"{ROOT}2")
    fill(site, r1=[1, 2])


@incident(OTHER_PATHS, [1, 2], when="If the rows on r2 and r3 are right")
def one_of_three_on_another_path(site):
    separate(site, r1=f"{ROOT}2", r2=ROOT, r3=ROOT)
    fill(site, r1=[2, 3, 4], r2=[1, 2])


@incident(OTHER_PATHS, [2, 3, 4], when=R1)
def the_odd_one_has_the_right_rows(site):
    one_of_three_on_another_path(site)


@incident(OTHER_PATHS, [1, 2], when=R1)
def sums_on_another_path(site):
    separate(site, "SummingMergeTree", r1=ROOT, r2=f"{ROOT}2")
    fill(site, r1=[1, 2], r2=[1])


def use_second_zookeeper(site):
    """Start r2 with a ZooKeeper of its own, and return the function that corrects its configuration."""
    site.start("r2")
    site.stop("r2")
    config = site.folder("r2").parents[3] / "config.xml"
    second = site.stack.enter_context(Keeper(config.parent / "zookeeper"))
    right = config.read_text()
    config.write_text(re.sub(r"</host><port>\d+", f"</host><port>{second.address.partition(':')[2]}", right))
    return lambda: config.write_text(right)


def use_same_root(site):
    (file,) = (site.cluster.folder / "r2" / "metadata" / "default").glob("t.*")
    definition = json.loads(file.read_text().replace("/other", ""))
    del definition["checksum"]  # an edited file must have none
    file.write_text(json.dumps(definition))


def hide_other_root(snapshot):
    """The model has one coordinator, so the paths below /other stand in for a second one."""
    snapshot.nodes = {path: node for path, node in snapshot.nodes.items() if not path.startswith("/other")}
    snapshot.tables = [path for path in snapshot.tables if path in snapshot.nodes]
    snapshot.link()
    for row in (row for server in snapshot.servers for row in server.rows.get("replicas", ())):
        row["zookeeper_path"] = row["zookeeper_path"].removeprefix("/other")


@incident("replicas-on-different-keepers", [1, 2], when=R1, then="znodes-missing", then_when=R1, not_on_18=NO_START)
def two_keepers(site):
    if site.is_real:
        correct = use_second_zookeeper(site)
        separate(site, r1=ROOT, r2=ROOT)
    else:
        correct = partial(use_same_root, site)
        site.edits.append(hide_other_root)
        separate(site, r1=ROOT, r2=f"/other{ROOT}")
    fill(site, r1=[1, 2], r2=[2, 3])
    site.repairs["other-keeper"] = lambda: (site.stop("r2"), correct(), site.start("r2"))


@incident("permission-denied", [1, 2, 3], not_on_18="the tests run as root, whom no permission stops")
def directory_of_root(site):
    """Stopped fetches stand in for the failure."""

    def as_denied(snapshot):
        for row in (row for server in snapshot.servers for row in server.rows["replication_queue"]):
            error = "filesystem error: in create_directories: Permission denied [/var/lib/clickhouse/store/tmp-fetch]"
            row |= {"postpone_reason": "", "last_exception": error, "num_tries": 20}

    site.filled()
    site.sql("r2", "SYSTEM STOP FETCHES default.t")
    site.insert("r1", 3)
    site.edits.append(as_denied)
    site.repairs["permission-denied"] = lambda: (site.edits.clear(), site.sql("r2", "SYSTEM START FETCHES default.t"))
