"""One SYSTEM STOP MERGES with different work behind it, and the statement that must be advised first."""

from clickhouse_sim.inspector.diagnosis.waits.explanations import Question
from tests.support.incidents.registry import LET_RUN, chosen

CURE = "SYSTEM START MERGES default.t"
DELETE = "ALTER TABLE t DELETE WHERE k = 1"


def merge(site):
    stop(site, "r1", "r2")
    site.optimize()


def mutation(site):
    stop(site, "r1", "r2")
    site.sql("r1", DELETE)


def merge_and_mutation(site):
    merge(site)
    site.sql("r1", DELETE)
    site.insert("r1", 3)


def mutation_of_the_only_replica(site):
    stop(site, "r2")
    site.sql("r2", DELETE)


def interrupted_mutation(site):
    """The stop ends an attempt, so the entry has been tried."""
    site.filled()
    site.sql("r1", "SYSTEM STOP REPLICATION QUEUES t")
    site.sql("r2", "INSERT INTO t SELECT number + 10, '' FROM numbers(3)")
    site.sql("r2", "ALTER TABLE t DELETE WHERE k >= 10 AND sleepEachRow(0.5) = 1")
    site.until(
        lambda: site.sql("r2", "SELECT 1 FROM system.merges WHERE partition_id = 'all' AND elapsed > 0.2"), "it runs"
    )
    site.sql("r2", "SYSTEM STOP MERGES t")
    site.sql("r1", "SYSTEM START REPLICATION QUEUES t")


BUILDERS = (merge, mutation, merge_and_mutation, mutation_of_the_only_replica)


def stop(site, *replicas):
    site.create(*replicas)
    site.insert("r2", 1, 2)
    site.settle()
    site.sql("r2", "SYSTEM STOP MERGES t")


def assert_the_first_statement_cures(site, build):
    def reports():
        diagnosis = site.diagnosis()
        return diagnosis.root_causes(), diagnosis.explanations(Question())

    def settled_reports():
        findings, explanations = reports()
        is_stuck = all(each.verdict == "stuck" and each.replica == "r2" for each in explanations)
        return findings + explanations if findings and explanations and is_stuck else None

    with site.stack:
        build(site)
        found = site.until(settled_reports, lambda: str(reports()))
        is_held = build is not merge  # the others have a DELETE, which only the operator may release
        assert all(bool(each.steps) != is_held for each in found), found
        firsts = [chosen(each, LET_RUN if is_held else "").steps[0] for each in found]
        assert {(step.replica, step.value) for step in firsts} == {("r2", CURE)}, found
        site.execute(firsts[:1])
        site.until(lambda: reports() == ([], []), lambda: str(reports()))
