"""MOVE PART … TO SHARD and KILL PART_MOVE_TO_SHARD: results, znodes, errors, and other statements during a move."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from replica.api.commands import Action, OptimizeTable
from replica.api.errors import ClickHouseError, PartIsTemporarilyLocked
from replica.api.rows import Scan
from replica.protocol.log_entry import LogEntry
from replica.replication.merges.assigner import MergeAssigner
from tests.support.cluster import Cluster, definition, let_run, rows
from tests.support.part_moves import (
    DESTINATION,
    MOVE,
    MOVED,
    SETTINGS,
    SOURCE,
    STAYED,
    TASK,
    keys_by_shard,
    kill_move,
    last_move,
    reaches,
    two_shards,
)

STATEMENT = f"ALTER TABLE t MOVE PART 'all_0_0_0' TO SHARD '{DESTINATION.root}'"
NO_UUID = "00000000-0000-0000-0000-000000000000"


async def uuids(cluster: Cluster, replica: str) -> list[str]:
    parts = (await cluster.server(replica).scan(Scan("system", "parts"))).to_pylist()
    return [part["uuid"] for part in parts if part["active"]]


async def attached_move(cluster: Cluster) -> None:
    """Start a move that waits for a minute with the part on both shards."""
    await two_shards(cluster, part_moves_between_shards_delay_seconds="60")
    await cluster.server("r1").execute(MOVE)
    await reaches(cluster, "SOURCE_DROP_PRE_DELAY")


async def test_a_part_moves_there_and_back(cluster: Cluster) -> None:
    await two_shards(cluster)
    uuid = (await uuids(cluster, "r1"))[0]
    await cluster.sql(STATEMENT, "r1")
    session = await cluster.observer()
    for table in (SOURCE, DESTINATION):
        assert (await session.get(table.pinned_part_uuids))[0] == f"""{{"part_uuids":"['{uuid}']"}}""".encode()
    move = await reaches(cluster, "DONE")
    assert await keys_by_shard(cluster) == MOVED
    assert (await uuids(cluster, "r4"), cluster.detached("r4")) == ([uuid], [])
    stored = json.loads((await session.get(TASK))[0])
    assert int(stored.pop("update_time")) - int(stored.pop("create_time")) >= 6
    assert stored == {
        "dst_part_name": "all_0_0_0",
        "last_exception": "",
        "num_tries": "0",
        "part_name": "all_0_0_0",
        "part_uuid": uuid,
        "rollback": "false",
        "state": "DONE",
        "task_uuid": move["task_uuid"],
        "to_shard": DESTINATION.root,
    }
    logged = {
        name: LogEntry.from_znode(*await session.get(f"{TASK}/{name}")) for name in await session.children(TASK)
    }
    assert {name: entry.type for name, entry in logged.items()} == {
        "log_SYNC_SOURCE": "SYNC_PINNED_PART_UUIDS",
        "log_SYNC_DESTINATION": "SYNC_PINNED_PART_UUIDS",
        "log_DESTINATION_FETCH": "CLONE_PART_FROM_SHARD",
        "log_DESTINATION_ATTACH": "ATTACH_PART",
        "log_SOURCE_DROP": "DROP_PART",
    }
    assert all(entry.log_entry_id == f"{TASK}/{name}" for name, entry in logged.items())
    assert await kill_move(cluster) == "cant_cancel"

    await cluster.server("r3").execute(replace(MOVE, path=f"{SOURCE.root}/"))
    assert (await reaches(cluster, "DONE", "r4"))["dst_part_name"] == "all_2_2_0"
    assert await keys_by_shard(cluster) == STAYED


async def test_the_destination_may_have_an_active_and_a_detached_part_of_the_same_name(cluster: Cluster) -> None:
    await two_shards(cluster)
    for key in (7, 8):
        await cluster.replicas["r3"].insert(rows(key))
    await cluster.sql("ALTER TABLE t DETACH PART 'all_0_0_0'", "r3")
    for part in ("all_0_0_0", "all_1_1_0"):
        await cluster.server("r1").execute(replace(MOVE, part=part))
    await reaches(cluster, "DONE")
    await cluster.sql("ALTER TABLE t ATTACH PART 'all_0_0_0'", "r3")
    assert await keys_by_shard(cluster) == ([], [1, 2, 7, 8])


@pytest.mark.slow
@pytest.mark.parametrize("killed", [False, True])
async def test_each_state_waits_for_an_offline_replica(cluster: Cluster, killed: bool) -> None:
    await two_shards(cluster)
    await cluster.stop(offline := "r2")
    await cluster.server("r1").execute(MOVE)
    for state, following in [
        ("SYNC_SOURCE", "r4"),
        ("SYNC_DESTINATION", "r3"),
        ("DESTINATION_FETCH", "r4"),
        ("DESTINATION_ATTACH", "r2"),
        ("SOURCE_DROP", ""),
    ]:
        move = await reaches(cluster, state, tries=3)
        assert move["last_exception"] == f"Some replicas haven't processed event: ['{offline}'], will retry later."
        if killed and state == "DESTINATION_ATTACH":
            (row,) = await cluster.sql(
                "KILL PART_MOVE_TO_SHARD WHERE task_uuid = (SELECT task_uuid FROM system.part_moves_between_shards)",
                "r1",
            )
            shown = ("waiting", "default", "t", "task-0000000000", move["task_uuid"], "all_0_0_0", MOVE.path, state)
            assert tuple(map(str, row)) == shown
            assert (await reaches(cluster, state, tries=3))["rollback"] == 1
            break
        if following:
            await cluster.stop(following)
            await cluster.start(offline)
            offline = following
    await cluster.start(offline)
    move = await reaches(cluster, "CANCELLED" if killed else "DONE")
    assert (move["last_exception"], move["rollback"]) == ("", killed)
    assert await keys_by_shard(cluster) == (STAYED if killed else MOVED)


async def test_a_pinned_part_is_left_alone_on_both_shards(cluster: Cluster) -> None:
    await attached_move(cluster)
    for replica in ("r2", "r4"):
        await cluster.replicas[replica].insert(rows(5))
        await cluster.replicas[replica].insert(rows(6))
        await cluster.settled()
        (row,) = await cluster.server(replica).execute(OptimizeTable("default", "t", final=True))
        assert "which is currently pinned" in str(row)
        await cluster.server(replica).execute(OptimizeTable("default", "t"))
        assert len(cluster.parts(replica)) == 2
        with pytest.raises(PartIsTemporarilyLocked, match="currently pinned"):
            await cluster.sql("ALTER TABLE t DROP PART 'all_0_0_0'", replica)
    with pytest.raises(PartIsTemporarilyLocked, match="already pinned"):
        await cluster.server("r2").execute(MOVE)
    await cluster.sql("ALTER TABLE t DELETE WHERE k = 1", "r3")
    await let_run(10)
    assert "all_0_0_0" in cluster.parts("r3")
    await reaches(cluster, "DONE")
    await let_run(70)
    assert await keys_by_shard(cluster) == ([2, 5, 6], [5, 6])


async def test_a_merge_selected_before_the_pin_is_not_assigned(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await two_shards(cluster)
    append = MergeAssigner._append

    async def pin_first(*arguments):
        await cluster.server("r1").execute(MOVE)
        return await append(*arguments)

    monkeypatch.setattr(MergeAssigner, "_append", pin_first)
    await cluster.server("r2").execute(OptimizeTable("default", "t", final=True))
    assert cluster.parts("r2") == ["all_0_0_0", "all_1_1_0"]
    await reaches(cluster, "DONE")
    assert await keys_by_shard(cluster) == MOVED


async def test_a_mutation_of_the_source_cancels_the_move(cluster: Cluster) -> None:
    await attached_move(cluster)
    await cluster.sql("ALTER TABLE t DELETE WHERE k = 1 SETTINGS mutations_sync = 2", "r2")
    move = await last_move(cluster)
    assert move["state"] == "CANCELLED"
    assert move["last_exception"] == "Mutation 0000000000 must change part all_0_0_0 on the source"
    assert await keys_by_shard(cluster) == ([2], [])


async def test_the_copy_in_detached_cannot_be_attached_by_hand(cluster: Cluster) -> None:
    await two_shards(cluster)
    await cluster.stop_action("r4", Action.FETCHES)
    await cluster.server("r1").execute(MOVE)
    await reaches(cluster, "DESTINATION_FETCH", tries=1)
    with pytest.raises(PartIsTemporarilyLocked, match="being moved"):
        await cluster.sql("ALTER TABLE t ATTACH PARTITION ALL", "r3")
    await kill_move(cluster)
    await reaches(cluster, "CANCELLED")
    assert await keys_by_shard(cluster) == STAYED  # r4 has dropped the entry that it could not execute


async def test_dropping_the_destination_cancels_the_move(cluster: Cluster) -> None:
    await attached_move(cluster)
    for name in ("r3", "r4"):
        await cluster.sql("DROP TABLE t SYNC", name)
    for name in ("r3", "r4"):
        await cluster.execute(name, definition(partition_by=""))
    await cluster.writable()
    await cluster.replicas["r3"].insert(rows(9))  # all_0_0_0 again
    assert "was dropped" in (await reaches(cluster, "CANCELLED"))["last_exception"]
    assert await keys_by_shard(cluster) == ([1, 2], [9])


async def test_dropping_the_source_unpins_the_part_on_the_destination(cluster: Cluster) -> None:
    await attached_move(cluster)
    for name in ("r1", "r2"):
        await cluster.sql("DROP TABLE t SYNC", name)
    assert await (await cluster.observer()).exists(SOURCE.root) is None
    await cluster.sql("OPTIMIZE TABLE t FINAL", "r3")
    assert cluster.parts("r3") == ["all_0_0_1"]


async def test_a_move_continues_after_detach_rename_and_a_change_of_settings(cluster: Cluster) -> None:
    await attached_move(cluster)
    for name in ("r1", "r2"):
        await cluster.sql("ALTER TABLE t MODIFY SETTING part_moves_between_shards_enable = 0; DETACH TABLE t", name)
        await cluster.sql("ATTACH TABLE t; RENAME TABLE t TO u; RENAME TABLE u TO t", name)
    await let_run(200)
    assert (await last_move(cluster))["state"] == "SOURCE_DROP_PRE_DELAY"
    await cluster.sql("ALTER TABLE t MODIFY SETTING part_moves_between_shards_enable = 1", "r2")
    await reaches(cluster, "DONE")
    assert await keys_by_shard(cluster) == MOVED


async def test_a_statement_that_cannot_succeed_changes_nothing(cluster: Cluster) -> None:
    await two_shards(cluster)
    r1 = cluster.server("r1")

    async def error(**changes: str) -> str:
        with pytest.raises(ClickHouseError) as raised:
            await r1.execute(replace(MOVE, **changes))
        return raised.value.name

    base = definition(partition_by="", settings=SETTINGS)
    for name, changes in {
        "columns": {"columns": base.columns[:1]},
        "key": {"partition_by": "k"},
        "off": {"settings": {}},
    }.items():
        await r1.execute(replace(base, table=name, zookeeper_path=f"/{name}", **changes))
    await cluster.sql("CREATE TABLE p (k Int8) ENGINE MergeTree ORDER BY k")
    await cluster.sql("ALTER TABLE p MODIFY SETTING part_moves_between_shards_enable = 1")
    assert await error(path=f"{SOURCE.root}/") == await error(path="relative") == "BAD_ARGUMENTS"
    assert await error(path="/nowhere") == "KEEPER_EXCEPTION"
    assert await error(path="/columns") == "INCOMPATIBLE_COLUMNS"
    assert await error(path="/key") == "METADATA_MISMATCH"
    assert await error(table="off") == "SUPPORT_IS_DISABLED"
    assert await error(table="p") == "NOT_IMPLEMENTED"
    assert await error(part="all_7_7_0") == "NO_SUCH_DATA_PART"
    assert await error(part="x") == "BAD_DATA_PART_NAME"
    await cluster.replicas["r1"].insert(rows(3), insert_quorum="2", insert_quorum_parallel=False)
    assert await error(part="all_2_2_0") == "NOT_IMPLEMENTED"
    await cluster.sql("ALTER TABLE t MODIFY SETTING assign_part_uuids = 0; INSERT INTO t VALUES (4, '')", "r1")
    assert await error(part="all_3_3_0") == "NOT_IMPLEMENTED"
    await cluster.stop_action("r1", Action.MERGES)
    await cluster.stop_action("r2", Action.MERGES)
    await cluster.sql("ALTER TABLE t DELETE WHERE k = 1", "r2")
    assert await error() == "PART_IS_TEMPORARILY_LOCKED"
    assert await cluster.sql("KILL PART_MOVE_TO_SHARD WHERE 1", "r1") == []
    with pytest.raises(ClickHouseError, match="SYNC modifier"):
        await cluster.sql("KILL PART_MOVE_TO_SHARD WHERE 1 SYNC", "r1")
    assert await keys_by_shard(cluster) == ([1, 2, 3, 4], [])


@pytest.mark.parametrize("engine", ["ReplicatedMergeTree", "MergeTree"])
async def test_a_part_keeps_its_uuid_until_its_data_is_rewritten(cluster: Cluster, engine: str) -> None:
    await cluster.start("r1", "r2")
    await cluster.sql(f"CREATE TABLE t (k UInt8, v UInt8) ENGINE {engine} ORDER BY k SETTINGS assign_part_uuids = 1")
    seen = [NO_UUID]
    for statement, is_new in [
        ("INSERT INTO t VALUES (1, 1)", True),
        ("ALTER TABLE t DETACH PARTITION ALL; ALTER TABLE t ATTACH PARTITION ALL", False),
        ("DETACH TABLE t; ATTACH TABLE t", False),
        ("ALTER TABLE t UPDATE v = 1 WHERE k = 1 SETTINGS mutations_sync = 1", True),
        ("ALTER TABLE t DELETE WHERE k = 2 SETTINGS mutations_sync = 1", False),
        ("INSERT INTO t VALUES (2, 2); OPTIMIZE TABLE t FINAL", True),
    ]:
        await cluster.sql(statement, "r1")
        await cluster.settled()
        (uuid,) = await uuids(cluster, "r1")
        assert uuid not in seen if is_new else uuid == seen[-1], statement
        assert await uuids(cluster, "r2") == ([] if engine == "MergeTree" else [uuid])
        assert await cluster.sql("SELECT DISTINCT toString(_part_uuid) FROM t", "r1") == [(uuid,)]
        seen.append(uuid)
    assert await cluster.sql("CHECK TABLE t SETTINGS check_query_single_value_result = 1", "r1") == [(1,)]
