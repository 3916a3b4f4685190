"""EXCHANGE or RENAME ran on only one server."""

from tests.support.cluster import ROOT
from tests.support.incidents.registry import incident

NAMES_DIFFER, AS_ON_R1 = "table-names-differ", "If the names on r1 are the right ones"


def create(site, servers, **keys):
    """Create replicated tables, each with one row."""
    for server in servers:
        site.start(server)
        for name in keys:
            engine = f"ReplicatedMergeTree('{ROOT}_{name}', '{server}')"
            site.sql(server, f"CREATE TABLE {name} (k UInt64, v String) ENGINE = {engine} ORDER BY k")
    for name, key in keys.items():
        site.sql(servers[0], f"INSERT INTO {name} VALUES ({key}, '')")


@incident(NAMES_DIFFER, [2], when=AS_ON_R1, not_on_18="ClickHouse 18.16 has no EXCHANGE")
def exchanged_on_one_of_three(site):
    create(site, ["r1", "r2", "r3"], t=1, u=2)
    site.sql("r1", "EXCHANGE TABLES t AND u")


@incident(NAMES_DIFFER, [2], when=AS_ON_R1)
def rotated_on_one(site):
    create(site, ["r1", "r2"], t=1, u=2, w=3)
    site.sql("r1", "RENAME TABLE t TO x, u TO t, w TO u, x TO w")


@incident(NAMES_DIFFER, [2], when=AS_ON_R1)
def replaced_on_one(site):
    create(site, ["r1", "r2"], t=1, t_next=2)
    site.sql("r1", "RENAME TABLE t TO t_old, t_next TO t")
