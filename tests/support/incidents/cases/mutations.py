"""Mutations that fail or do not finish."""

from clickhouse_sim.simulation.scenarios.sql import wait
from tests.support.cluster import ROOT
from tests.support.incidents.cases.replicas import without_servers
from tests.support.incidents.registry import LET_RUN, incident, lacks

NO_KILL = lacks("KILL MUTATION")
OLD_TYPE = {"replica": "r1", "changes": [{"mutation": "0000000000"}], "column": "v", "old type": "String"}


@incident("mutation-failing", [1, 2], not_on_18=NO_KILL)
def failing_delete(site):
    site.filled()
    site.sql("r1", "ALTER TABLE t DELETE WHERE throwIf(k > 0)")


@incident("mutation-failing", [1, 2], when="If that is not possible", not_on_18=NO_KILL)
def valid_mutation_out_of_memory(site):
    site.filled()
    site.sql("r1", "ALTER TABLE t DELETE WHERE throwIf(k = 1, 'MEMORY_LIMIT_EXCEEDED')")


@incident("mutation-failing", [1, 2], when="If mutation {mutation} cannot", fills=OLD_TYPE, not_on_18=NO_KILL)
def failing_conversion(site):
    site.filled()
    site.sql("r1", "ALTER TABLE t MODIFY COLUMN v UInt8", alter_sync=0)


@incident("mutation-killed", [1, 2], not_on_18=NO_KILL)
def killed_conversion(site):
    failing_conversion(site)
    site.sleep(10)
    site.sql("r1", "KILL MUTATION WHERE table = 't'")


@incident("no-leader", [2], not_on_18=lacks("MODIFY SETTING"), when=LET_RUN)
def no_replica_may_lead(site):
    site.filled(replicated_can_become_leader=0)
    site.sql("r1", "ALTER TABLE t DELETE WHERE k = 1")


@incident("mutation-not-assigned", [2], not_on_18="18.16 assigns mutations while merges are stopped", when=LET_RUN)
def merges_stopped_everywhere(site):
    site.filled()
    for name in site.running:
        site.sql(name, "SYSTEM STOP MERGES default.t")
    site.sql("r1", "ALTER TABLE t DELETE WHERE k = 1")


@incident("mutation-not-assigned", [2], when="If max_replicated_mutations", not_on_18=lacks("RESET SETTING"))
def no_mutations_in_queue(site):
    site.filled(max_replicated_mutations_in_queue=0)
    site.sql("r1", "ALTER TABLE t DELETE WHERE k = 1")


@incident("mutation-not-finalised", [2])
def pointer_not_written(site):
    site.filled()
    site.sql("r1", "ALTER TABLE t DELETE WHERE k = 1")
    for name in site.running:
        site.until(lambda name=name: site.get_znode(f"replicas/{name}/mutation_pointer"), "the mutation is done")
    site.set_znode("replicas/r2/mutation_pointer", "")
    without_servers(site)


@incident("stale-lock", [2], not_on_18="the test cannot make a real server hold a lock")
def lock_of_a_session(site):
    site.filled()
    session = site.cluster.server("r2")._share.sessions.current
    wait(session.create(f"{ROOT}/block_numbers/all/block-", ephemeral=True, sequential=True))
    site.sql("r1", "ALTER TABLE t DELETE WHERE k = 1")


@incident("stale-lock", [1, 2])
def persistent_lock(site):
    """No mutation waits for this one, because 18.16 would crash in tryFinalizeMutations."""
    site.filled()
    holder = f"{ROOT}/temp/abandonable_lock-0000000099"
    site.set_znode(holder)
    site.with_session(
        lambda session: session.create(f"{ROOT}/block_numbers/all/block-", holder.encode(), sequential=True)
    )
