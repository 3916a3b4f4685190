"""Entries that are stopped, throttled or failing."""

from tests.support.incidents.registry import incident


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
