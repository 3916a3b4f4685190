"""A server restarts with a wrong shard or replica macro."""

from contextlib import suppress
from dataclasses import replace

from benchmarks.processes import NotMeasured
from replica.protocol.topology import Topology
from tests.support.incidents.cases.replicas import NO_RESTORE, NO_START
from tests.support.incidents.registry import incident

ENGINE = "ReplicatedMergeTree('/clickhouse/tables/{shard}/t', '{replica}') ORDER BY k"
ROWS = [1, 2, 3]


def with_macros(site, *names):
    for name in names:
        site.start(name)
        site.sql(name, f"CREATE TABLE t (k UInt64, v String) ENGINE = {ENGINE}")
    site.settle()
    site.insert(names[0], *ROWS)
    site.settle()


def set_macros(site, server, shard="01", replica=""):
    """They apply from the server's next start."""
    if site.is_real:
        site.servers[server].configure(
            f"<macros><shard>{shard}</shard><replica>{replica or server}</replica></macros>"
        )
        return
    site.cluster.names[server] = replica or server
    topology = site.cluster.topology or Topology.one_shard(["r1", "r2"])
    macros = {**topology.macros, server: {"shard": shard}}
    site.cluster.topology = replace(topology, macros=macros)


def misconfigured(site, **macros):
    site.stop("r2")
    set_macros(site, "r2", **macros)
    site.repairs["macro-mismatch"] = lambda: set_macros(site, "r2")


def restarted(site, **macros):
    with_macros(site, "r1", "r2")
    misconfigured(site, **macros)
    site.start("r2")


def anonymous(site):
    """Nothing shows which server has which address, as behind forwarded ports."""

    def edit(snapshot):
        for path, node in snapshot.nodes.items():
            if path.endswith("/host"):
                node.data = node.data.replace(b"host: r", b"host: pod")
            elif path.endswith("/creator_info"):
                node.data = b""
        for report in snapshot.servers:
            report.rows.pop("clusters", None)
        snapshot.servers = [replace(report, name=report.name.upper()) for report in snapshot.servers]

    site.edits.append(edit)
    site.cluster.topology = site.cluster.topology or Topology.one_shard(["r1", "r2", "r3"])
    execute = site.execute
    site.execute = lambda steps: execute(replace(step, replica=step.replica.lower()) for step in steps)


@incident("macro-mismatch", ROWS, not_on_18=NO_START)
def shard_without_znodes(site):
    restarted(site, shard="02")


@incident("macro-mismatch", ROWS, not_on_18=NO_START)
def unregistered_replica_name(site):
    restarted(site, replica="r9")


@incident("macro-mismatch", ROWS, not_on_18=NO_START)
def name_of_another_replica(site):
    restarted(site, replica="r1")


@incident("macro-mismatch", ROWS, when="If {server} is the server", not_on_18=NO_START)
def server_is_not_recognized(site):
    restarted(site, replica="r9")
    anonymous(site)


@incident("macro-mismatch", ROWS, when="If {address} is another", then="replica-inactive", not_on_18=NO_RESTORE)
def dropped_while_another_is_down(site):
    with_macros(site, "r1", "r2", "r3")
    site.stop("r2")
    site.stop("r3")
    site.sql("r1", "SYSTEM DROP REPLICA 'r2' FROM TABLE t")
    site.start("r2")
    anonymous(site)


@incident("replica-inactive", ROWS, when="If it fails to start")
def server_exits(site):
    """ClickHouse 18.16 exits if it finds no znodes. The model is only stopped."""
    with_macros(site, "r1", "r2")
    misconfigured(site, shard="02")
    if site.is_old:
        with suppress(NotMeasured):
            site.start("r2")
            assert not site.has_table("r2")  # it sometimes runs on without the table instead
            site.stop("r2")
