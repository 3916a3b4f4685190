"""Cloning from a replica with a stale version, and the order in which the mutations of ALTERs are assigned."""

import pytest

from replica.api.commands import Action
from replica.replication.state.replicated import TableState
from tests.support.cluster import ROOT, eventually, let_run


async def cloning_a_stale_replica(cluster, version, *, has_pending_alter):
    await cluster.start("r1", "r2")
    await cluster.sql(
        f"CREATE TABLE t (k UInt8, a UInt8) ENGINE = ReplicatedMergeTree('{ROOT}', '{{replica}}') ORDER BY k"
    )
    await cluster.sql("INSERT INTO t VALUES (1, 7)", "r1")
    await cluster.settled()
    await cluster.stop("r2")
    await cluster.sql("ALTER TABLE t ADD COLUMN c UInt8", "r1")
    await cluster.sql("ALTER TABLE t RENAME COLUMN a TO b", "r1")
    if has_pending_alter:
        await cluster.stop_action("r1", Action.PULLING_REPLICATION_LOG)
        await cluster.stop_action("r1", Action.REPLICATION_QUEUES)
        await cluster.sql("ALTER TABLE t ADD COLUMN d UInt8 SETTINGS alter_sync = 0", "r1")
    session = await cluster.observer()
    await session.set(f"{ROOT}/replicas/r1/metadata_version", version)
    await session.set(f"{ROOT}/replicas/r2/is_lost", b"1")
    await cluster.start("r2")
    await let_run(30)
    return session


@pytest.mark.parametrize("version", [b"0", b"1"])
async def test_a_clone_waits_until_the_version_of_its_source_is_corrected(cluster, version):
    session = await cloning_a_stale_replica(cluster, version, has_pending_alter=False)
    assert "r1/metadata_version" in cluster.state("r2").readonly_reason
    await session.set(f"{ROOT}/replicas/r1/metadata_version", b"2")
    await cluster.settled()
    assert cluster.state("r2").definition.metadata_version == 2
    assert await cluster.sql("SELECT b FROM t", "r2") == [(7,)]


@pytest.mark.parametrize("version", [b"0", b"1"])
async def test_a_pending_alter_of_a_stale_source_gives_its_version(cluster, version, monkeypatch):
    taken, redefine = [], TableState.redefine

    async def recording(state, definition, structure):
        if state.znodes.name == "r2":
            taken.append(definition.metadata_version)
        await redefine(state, definition, structure)

    monkeypatch.setattr(TableState, "redefine", recording)
    await cloning_a_stale_replica(cluster, version, has_pending_alter=True)
    await cluster.settled("r2")
    assert taken == [2, 3]
    assert await cluster.sql("SELECT b FROM t", "r2") == [(7,)]


async def test_a_later_alter_does_not_fill_the_queue_before_an_earlier_one_is_assigned(cluster):
    await cluster.start("r1", "r2")
    await cluster.sql(
        "CREATE TABLE t (k UInt8, a UInt8) ENGINE = ReplicatedMergeTree PARTITION BY k ORDER BY k "
        "SETTINGS max_replicated_mutations_in_queue = 1"
    )
    await cluster.writable()
    await cluster.stop_action("r1", Action.FETCHES)  # so r1 can assign only its own part
    await cluster.stop_action("r2", Action.MERGES)
    await cluster.sql("INSERT INTO t VALUES (1, 7)", "r1")
    await cluster.sql("INSERT INTO t VALUES (2, 8)", "r2")
    for new_type in ("UInt16", "UInt32"):
        await cluster.sql(f"ALTER TABLE t MODIFY COLUMN a {new_type} SETTINGS alter_sync = 0", "r1")
        await let_run()
    await cluster.sql("SYSTEM START FETCHES t", "r1")
    await cluster.sql("SYSTEM START MERGES t", "r2")
    await eventually(lambda: not cluster.state("r1").mutations.unfinished())
    assert await cluster.sql("SELECT a, toTypeName(a) FROM t ORDER BY k") == [(7, "UInt32"), (8, "UInt32")]
