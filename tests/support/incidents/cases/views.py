"""A materialized view that only one replica has."""

from tests.support.incidents.cases.misnamed import create
from tests.support.incidents.registry import incident

_NOT_ON_18 = "it was not tried on ClickHouse 18.16"


def view_on(site, servers):
    create(site, ["r1", "r2"], t=1, u=2)
    for server in servers:
        site.sql(server, "CREATE MATERIALIZED VIEW mv TO u AS SELECT k, v FROM t")


@incident("view-missing", [1], not_on_18=_NOT_ON_18)
def view_on_one_replica(site):
    view_on(site, ["r1"])


@incident("view-missing", [1], not_on_18=_NOT_ON_18)
def view_detached_on_one_replica(site):
    view_on(site, ["r1", "r2"])
    site.sql("r2", "DETACH TABLE mv")


@incident("view-missing", [1], when="If {probe} succeeds", not_on_18=_NOT_ON_18)
def view_detached_on_a_release_that_lists_none(site):
    view_detached_on_one_replica(site)
    site.edits.append(lambda snapshot: [server.rows.pop("detached_tables", None) for server in snapshot.servers])
