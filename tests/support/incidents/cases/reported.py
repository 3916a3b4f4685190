"""Incidents from public reports. test_reported_incidents.py has the links."""

from contextlib import suppress

from benchmarks.processes import NotMeasured
from replica.api.errors import ClickHouseError
from tests.support.incidents.cases.queue import reworded, stopped_ttl_merges
from tests.support.incidents.cases.replicas import append_entry
from tests.support.incidents.registry import LET_RUN, incident, lacks


@incident("replica-address-shared", [1, 2, 3])
def same_host_name(site):
    site.filled()
    own = site.get_znode("replicas/r1/host")
    site.set_znode("replicas/r1/host", site.get_znode("replicas/r2/host"))
    site.repairs["source-unreachable"] = lambda: site.set_znode("replicas/r1/host", own)
    site.insert("r1", 3)


@incident("quorum-part-gone", [4])
def dropped_before_its_quorum(site):
    site.filled()
    site.sql("r2", "SYSTEM STOP FETCHES default.t")
    sequential = {} if site.is_old else {"insert_quorum_parallel": 0}
    with suppress(ClickHouseError, NotMeasured):
        site.insert("r1", 3, insert_quorum=2, insert_quorum_timeout=100, **sequential)
    status = site.get_znode("quorum/status")
    site.sql("r1", "ALTER TABLE t DROP PARTITION tuple()")
    site.sql("r2", "SYSTEM START FETCHES default.t")
    site.settle()
    if not site.is_old:
        site.set_znode("quorum/status", status)
    site.insert("r1", 4)


@incident("ttl-slots-leaked", [2], not_on_18=lacks("TTL"), when=LET_RUN)
def miscounted_ttl_merges(site):
    """SYSTEM STOP stands in for the counter: a restart of the server ends both."""
    stopped_ttl_merges(site)
    reworded(site, postpone_reason="because 2 merges with TTL already executing, maximum 2.")
    site.sleep(60)


@incident("part-lost", [1, 3], when="If the entries stay")
def middle_source_lost(site):
    """The model would replace the part by an empty one, so its fetches are stopped until the DETACH."""
    site.filled()
    site.insert("r1", 3)
    site.settle()
    names = site.running
    for name in names:
        site.sql(name, "SYSTEM STOP REPLICATION QUEUES default.t")
    site.optimize()
    for name in names:
        site.until(lambda name=name: site.children(f"replicas/{name}/queue"), "the merge is queued")
        site.stop(name)
        site.remove_part(name, "all_1_1_0")
        site.set_znode(f"replicas/{name}/flags/force_restore_data")
    for name in names:
        site.start(name)
        if not site.is_old:
            site.sql(name, "SYSTEM STOP FETCHES default.t")
    site.repairs["wait"] = lambda: [site.sql(name, "SYSTEM START FETCHES default.t") for name in names]


@incident("log-entry-rejected", [1, 2, 3], when="If a newer release")
def newer_format_version(site):
    """18.16 reads up to version 4. An entry in the known format stands in for the upgrade."""
    site.filled()
    known = site.get_znode("log/log-0000000001")
    path = append_entry(site, b"format version: %d\n" % (5 if site.is_old else 99) + known.partition(b"\n")[2])
    site.repairs["old-release"] = lambda: site.set_znode(path, known)
    site.insert("r1", 3)
