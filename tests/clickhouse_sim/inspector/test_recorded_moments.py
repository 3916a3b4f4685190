"""At every recorded moment of ClickHouse 18.16, `why` agrees with the servers or says that it cannot know."""

from collections import Counter

import pytest

from clickhouse_sim.inspector.diagnosis.diagnosis import Diagnosis
from clickhouse_sim.inspector.diagnosis.waits.explanations import Question
from clickhouse_sim.inspector.sources.snapshot_file import load
from tests.support.inspected import moments, recorded
from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

# These servers were killed and wait for their old session to expire before they load their queues.
RESTARTING = {("09-killed-restarted-at-once/2", "r3"), ("13-mixed/3", "r3")}

# What the scenarios did, by the message that it led to.
CAUSED_BY = {
    "merges and mutations are cancelled": {"merges-stopped"},
    "Fetching of part was cancelled": {"fetches-stopped"},
    "No active replica has part": {"fetches-stopped"},
    "for the same part is being processed": {"fetches-stopped"},
    "Host not found": {"source-unreachable"},
    "Connection re": {"source-unreachable", "part-on-inactive-replica"},
    "Cannot read all data": {"source-unreachable"},
    "greater than the current maximum": {"merge-too-large"},
    "throwIf": {"mutation-failing"},
    "Cannot find column": {"entry-failing"},
}


def reported_entries(name):
    """Yield each row of a real replication_queue with its cause from znodes alone and with the servers' rows."""
    alone, informed = Diagnosis(recorded(name, with_servers=False)), Diagnosis(recorded(name))
    for bare, full in zip(alone.waits, informed.waits, strict=True):
        for twin, replica in zip(bare.table.replicas, full.table.replicas, strict=True):
            if (name, replica.name) in RESTARTING:
                assert {full.cause(replica, entry).verdict for entry in replica.queue} <= {"unknown"}
            elif replica.server:
                rows = moments()[name]["servers"][replica.server.server]["replication_queue"]
                rows = {
                    row["node_name"]: row for row in rows if (row["database"], row["table"]) == replica.table_name
                }
                expected = {key: (row["type"], row["new_part_name"]) for key, row in rows.items()}
                assert {each.znode: (each.type, each.new_part) for each in replica.queue} == expected, name
                for entry in replica.queue:
                    yield rows[entry.znode], bare.cause(twin, entry), full.cause(replica, entry)


def test_every_queue_entry():
    compared = Counter()
    for name in moments():
        for row, alone, informed in reported_entries(name):
            assert alone.verdict == "unknown" or alone == informed, (name, row)
            if row["is_currently_executing"]:
                assert informed.kind == "executing", (name, row)
            elif text := row["postpone_reason"] or row["last_exception"]:
                (message,) = (each for each in CAUSED_BY if each in text)
                assert informed.kind in CAUSED_BY[message], (name, row)
                compared[message] += 1
    assert compared.keys() == CAUSED_BY.keys()


def test_every_mutation():
    states = set()
    for name, moment in moments().items():
        if not any(server["mutations"] for server in moment["servers"].values()):
            continue
        found = Diagnosis(recorded(name, with_servers=False)).explanations(Question())
        pending = {(each.table, each.replica, mutation) for each in found for mutation in each.mutations}
        for server, tables in moment["servers"].items():
            for row in tables["mutations"]:
                key = f"{row['database']}.{row['table']}", server, row["mutation_id"]
                assert (key not in pending) == row["is_done"], (name, row)
                states.add(row["is_done"])
    assert states == {0, 1}


def test_no_moment_is_reported_as_damaged():
    damage = {
        "unreadable",
        "part-lost",
        "part-missing",
        "parts-differ",
        "parts-intersect",
        "log-gap",
        "log-pointer-ahead",
        "log-entry-rejected",
        "replica-not-found",
        "znodes-missing",
    }
    for name in moments():
        assert not {each.kind for each in Diagnosis(recorded(name), stuck_after=0).findings()} & damage, name


def test_checksums_are_compared_in_the_old_layout():
    snapshot = recorded("01-inserts/2")
    assert Diagnosis(snapshot).findings() == []
    node = next(node for path, node in snapshot.nodes.items() if path.endswith("/checksums"))
    node.data = node.data[:-16] + bytes(16)
    assert [each.kind for each in Diagnosis(snapshot).findings()] == ["parts-differ"]


@pytest.mark.parametrize("name", ["plain", "monthly", "replacing"])
def test_the_layout_of_a_current_release(name):
    snapshot = load(ROOT / f"tests/data/clickhouse-26.9/new-tables/{name}.json")
    assert [each.kind for each in Diagnosis(snapshot, stuck_after=0).findings()] == ["replica-inactive"]
