"""No verdict depends on the names of tables and columns, even if they are words of SQL."""

import random
from dataclasses import replace

import pytest

from clickhouse_sim.verify.statements.description import facts_of
from tests.clickhouse_sim.verify.programs import PASSED, PIPELINE, finding

WORDS = (
    *("processes", "processlist", "cluster", "clusterAllReplicas", "mutations", "replicas", "query_log", "parts"),
    *("system", "select", "exchange", "rename", "update", "kill", "flush", "sync", "final", "ttl", "today", "limit"),
    *("ON CLUSTER", "ORDER BY", "IF NOT EXISTS", "SYSTEM FLUSH LOGS", "_row_exists_", "distributed_ddl", "default"),
)
STATEMENTS = [
    "SELECT count() FROM `{t}` WHERE `{c}` > 0",
    "SELECT `{c}` FROM `{t}` ORDER BY `{c}`",
    "SELECT 1 FROM clusterAllReplicas(default, system.processes) AS `{t}`",
    "INSERT INTO `{t}` (`{c}`) VALUES",
    "INSERT INTO `{t}` SELECT `{c}` FROM `{u}`",
    "ALTER TABLE `{t}` DELETE WHERE `{c}` = 1",
    "ALTER TABLE `{t}` ON CLUSTER default UPDATE `{c}` = 1 WHERE 1",
    "EXCHANGE TABLES `{t}` AND `{u}`",
    "CREATE TEMPORARY TABLE `{t}` (`{c}` UInt8)",
    "SYSTEM FLUSH ASYNC INSERT QUEUE `{t}`",
    "SYSTEM SYNC REPLICA `{t}`",
]
SCHEMA = "".join(
    f"CREATE TABLE `{{{table}}}` (`{{c}}` UInt64) ENGINE = ReplicatedMergeTree ORDER BY `{{c}}`;" for table in "tu"
)
CHECKS_FIRST = """
def send(**settings): once("INSERT INTO `{t}` VALUES (1)", deduplicate_insert="disable", **settings)
def stored():
    once("SYSTEM SYNC REPLICA ON CLUSTER default `{t}`")
    return once("SELECT count(`{c}`) FROM `{t}`") != "0"
def running(): return once("SELECT 1 FROM clusterAllReplicas(default, system.processes) WHERE query_id = 'first'")
try: send(query_id="first")
except OSError:
    done = stored()  # the request can end between this check and the next
    if running():
        while running(): pass
        done = stored()
    if not done: send()
"""
COPIES = """
run("INSERT INTO `{u}` VALUES (1), (2)")
def copy():
    %s
    once("INSERT INTO `{t}` SELECT `{c}` FROM `{u}` ORDER BY ALL")
attempts(copy)
"""
PROGRAMS = {
    "late request": (CHECKS_FIRST, "late-request", ("duplicated", "still-running")),
    "stale copy": (COPIES % "pass", "lost-response", ("lost", "stale-read")),
    "synced copy": (COPIES % 'once("SYSTEM SYNC REPLICA `{u}`")', "lost-response", PASSED),
}


def names(seed):
    """The first seeds put each word in the place of the first table."""
    table = WORDS[seed % len(WORDS)]
    other, column = random.Random(seed).sample([word for word in WORDS if word != table], 2)
    return {"t": table, "u": other, "c": column}


@pytest.mark.parametrize("template", STATEMENTS)
def test_other_names_change_no_fact_but_the_tables(template):
    usual = facts_of(template.format(t="t", u="u", c="c"))
    assert usual.actions
    for renamed in map(names, range(len(WORDS))):
        tables = {(database, renamed.get(table, table)) for database, table in usual.tables}
        facts = facts_of(template.format(**renamed))
        assert (facts, facts.lists_queries) == (replace(usual, tables=tables), usual.lists_queries)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize("name", PROGRAMS)
def test_other_names_change_no_verdict(verify, no_clock_tick, name, seed):
    program, faults, expected = PROGRAMS[name]
    renamed = names(seed)
    result = verify(f"--faults {faults} --fail-fast", PIPELINE + program.format(**renamed), SCHEMA.format(**renamed))
    assert finding(result) == expected
