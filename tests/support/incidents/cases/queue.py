"""Entries that are stopped, throttled or failing."""

import os
import signal

from clickhouse_sim.simulation.world.network import NetworkConditions
from replica.definition.metadata.settings import ServerSettings
from tests.support.incidents.registry import LET_RUN, incident, lacks

NO_QUOTA = "the test cannot limit the disk of a real server"


def reworded(site, **columns):
    """Give the entries of r2 a reason that only ClickHouse has. The model waits for a similar one."""

    def edit(snapshot):
        for row in snapshot.servers[1].rows["replication_queue"]:
            if not row["is_currently_executing"]:
                row |= {"last_exception": "", "last_postpone_time": row["last_attempt_time"], **columns}

    site.edits.append(edit)


def fill_disk(site):
    image = site.cluster.world.images["r2"]
    image.full = True
    site.repairs["disk-full"] = lambda: setattr(image, "full", False)


@incident("fetches-stopped", [1, 2, 3])
def stopped_fetches(site):
    site.filled()
    site.sql("r2", "SYSTEM STOP FETCHES default.t")
    site.insert("r1", 3)


@incident("merges-stopped", [1, 2])
def stopped_merges(site):
    site.filled()
    site.sql("r2", "SYSTEM STOP MERGES default.t")
    site.optimize()


@incident("ttl-merges-stopped", [2], not_on_18=lacks("TTL"), when=LET_RUN)
def stopped_ttl_merges(site):
    site.create(clauses=f"TTL toDateTime({int(site.now()) + 20} + (k - 1) * 1000000)")
    site.sql("r2", "SYSTEM STOP TTL MERGES default.t")
    site.sql("r1", "INSERT INTO t VALUES (1, 'expires'), (2, 'stays')")


@incident("sends-stopped", [1, 2, 3], not_on_18="18.16 closes the connection, which is source-unreachable")
def stopped_sends(site):
    site.filled()
    site.sql("r1", "SYSTEM STOP REPLICATED SENDS default.t")
    site.insert("r1", 3)


@incident("source-unreachable", [1, 2, 3], when="If sends are stopped")
def stopped_sends_without_a_message(site):
    stopped_sends(site)
    if not site.is_old:
        reworded(site, last_exception="Connection reset by peer", postpone_reason="")


@incident("source-unreachable", [1, 2, 3], when="If they stay stopped", not_on_18="the first alternative restarts")
def sends_that_stay_stopped(site):
    stopped_sends_without_a_message(site)


@incident("not-started", [1, 2, 3])
def stopped_queue(site):
    site.filled()
    site.sql("r2", "SYSTEM STOP REPLICATION QUEUES default.t")
    site.insert("r1", 3)


@incident("not-loaded", [1, 2])
def entry_created_by_hand(site):
    site.filled()
    site.set_znode("replicas/r2/queue/queue-0000000001", site.get_znode("log/log-0000000001"))


@incident("source-unreachable", [1, 2, 3])
def wrong_address(site):
    site.filled()
    host = site.get_znode("replicas/r1/host")
    first, _, *rest = host.split(b"\n")
    site.set_znode("replicas/r1/host", b"\n".join([first, b"port: %d" % site.closed_port(), *rest]))
    site.repairs["source-unreachable"] = lambda: site.set_znode("replicas/r1/host", host)
    site.insert("r1", 3)


@incident("merge-too-large", [1, 2], not_on_18=NO_QUOTA)
def no_space_to_merge(site):
    """A simulated disk is either full or unlimited."""
    site.filled()
    fill_disk(site)
    reworded(site, postpone_reason="source parts size (2 GiB) is greater than the current maximum (1 GiB).")
    site.optimize()


@incident("mutation-too-large", [2], not_on_18=NO_QUOTA)
def no_space_to_mutate(site):
    site.filled()
    fill_disk(site)
    reworded(site, postpone_reason="source parts size (2 GiB) is greater than the current maximum (1 GiB).")
    site.sql("r1", "ALTER TABLE t DELETE WHERE k = 1")


@incident("wait-cycle", [1, 2], not_on_18=lacks("always_fetch_merged_part"))
def no_replica_merges(site):
    site.filled(always_fetch_merged_part=1)
    site.optimize()


@incident("fetch-pool-full", [1, 2, 3], transient=True, not_on_18=lacks("pool for fetches"))
def one_slot_for_fetches(site):
    site.cluster.settings = ServerSettings(background_fetches_pool_size=1)
    site.create()
    site.cluster.world.network.slow_down("r1", "r2", NetworkConditions(1, 1))
    site.insert("r1", 1, 2, 3)


@incident("fetch-limit", [1, 2, 3], transient=True)
def limited_fetches(site):
    if not site.is_real:
        one_slot_for_fetches(site)
        reworded(site, last_exception="Too many fetches from replicas, maximum: 1", postpone_reason="")
        return
    site.create(replicated_max_parallel_fetches_for_table=1)
    site.sql("r2", "SYSTEM STOP REPLICATION QUEUES default.t")
    site.insert("r1", 1, 2, 3)
    source = site.servers["r1"]._process.pid
    os.kill(source, signal.SIGSTOP)  # keeps the first fetch running
    site.paused.add("r1")
    site.repairs["wait"] = lambda: (os.kill(source, signal.SIGCONT), site.paused.clear())
    site.sql("r2", "SYSTEM START REPLICATION QUEUES default.t")


@incident("fetch-bandwidth", [1, 2, 3], transient=True, not_on_18=lacks("max_replicated_fetches_network_bandwidth"))
def limited_bandwidth(site):
    site.create(max_replicated_fetches_network_bandwidth=100)
    site.insert("r1", 1)
    site.sleep(1)
    site.insert("r1", 2, 3)


@incident("ttl-pool-full", [1, 2, 3], transient=True, not_on_18=lacks("TTL"))
def limited_ttl_merges(site):
    """The model limits TTL merges only when it assigns them, so another pool stands in."""
    one_slot_for_fetches(site)
    reworded(site, postpone_reason="because 2 merges with TTL already executing, maximum 2.")
