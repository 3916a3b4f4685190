"""What operators of ReplicatedMergeTree suffer from when replicas, disks and sessions are lost, and how it ends here.

The numbers are those of issues of ClickHouse.
"""

from __future__ import annotations

import asyncio

import pytest

from clickhouse_sim.simulation.model.client_history import block_of
from clickhouse_sim.simulation.model.standard_table import TABLE
from coordinator.api import Create
from coordinator.clients.delivery import Message
from replica.api.commands import Action, InsertStatus, OptimizeTable, SwitchAction
from replica.protocol.log_entry import EntryType
from replica.protocol.part_name import PartName
from replica.replication.background.attach import FORCE_FILE
from replica.replication.background.log_trimming import trim_log
from tests.support.cluster import FOLDER, ROOT, SESSION_SECONDS, Cluster, keys_of, play
from tests.support.idle import fetch_of, idle_replica

pytestmark = pytest.mark.slow

SHORT_LOG = {
    "min_replicated_logs_to_keep": "5",
    "max_replicated_logs_to_keep": "10",
    "cleanup_delay_period": "5",
    "max_cleanup_delay_period": "10",
}


def events_of(cluster: Cluster, name: str, error: int) -> list[str]:
    """The parts of which the server's part log tells that error."""
    return [event.part_name for event in cluster.state(name).server.part_log if event.error == error]


def copy_part(cluster: Cluster, name: str, source: str, target: str) -> None:
    image = cluster.world.images[name]
    image.make_folder(f"{FOLDER}/{target}")
    for file in image.names(f"{FOLDER}/{source}"):
        image.write(f"{FOLDER}/{target}/{file}", image.read(f"{FOLDER}/{source}/{file}"))


# --- the queue does not wait for what is lost (#10368, #25820) -------------------------------------------------


async def test_a_merge_whose_source_was_lost_everywhere_ends_and_the_loss_is_counted(cluster: Cluster) -> None:
    await cluster.start("r1", "r2")
    await cluster.create("r1", "r2")
    await cluster.insert("r1", 0)
    await cluster.settled("r1", "r2")
    await cluster.stop_action("r2", Action.FETCHES)
    await cluster.insert("r1", 1)
    await cluster.insert("r2", 2)
    await cluster.settled("r1")
    await cluster.execute("r1", OptimizeTable("default", "t", final=True))
    assert await cluster.keys("r1") == keys_of(0, 1, 2)
    await cluster.kill("r1")
    cluster.destruction.lose_disk("r1")
    await cluster.start("r1")
    await cluster.execute("r2", SwitchAction(Action.FETCHES, False, "default", "t"))
    await cluster.settled("r1", "r2")
    for name in ("r1", "r2"):
        assert await cluster.keys(name) == keys_of(0, 2)
        assert (await cluster.row(name))["lost_part_count"] == 2, "one part in each partition"
        assert (await cluster.row(name))["parts_to_check"] == 0
    lost = events_of(cluster, "r1", 234) + events_of(cluster, "r2", 234)
    assert [each for each in lost if each.endswith("_1_1_0")], "the part log tells which"
    # The ids of a lost part stay, so its rows need a new token.
    assert (await cluster.insert("r2", 0)).status is InsertStatus.DUPLICATE
    assert (await cluster.insert("r2", 1)).status is InsertStatus.DUPLICATE
    again = await cluster.replicas["r2"].insert(block_of(1), insert_deduplication_token="again")
    assert again.status is InsertStatus.STORED
    await cluster.settled("r1", "r2")
    assert await cluster.keys("r1") == keys_of(0, 1, 2)


async def test_a_part_that_an_inactive_replica_may_have_is_not_given_up(cluster: Cluster) -> None:
    await cluster.start("r1", "r2", "r3")
    await cluster.create("r1", "r2", "r3")
    for name in ("r2", "r3"):
        await cluster.stop_action(name, Action.FETCHES)
    await cluster.insert("r1", 0)
    await cluster.kill("r1")
    for name in ("r2", "r3"):
        await cluster.execute(name, SwitchAction(Action.FETCHES, False, "default", "t"))
    await asyncio.sleep(3600)
    assert await cluster.lost_parts() == 0
    assert (await cluster.row("r2"))["queue_size"] == 2
    await cluster.start("r1")
    await cluster.settled("r1", "r2", "r3")
    assert await cluster.keys("r3") == keys_of(0)


# --- lost replicas and clones -----------------------------------------------------------------------------------


async def test_a_replica_that_was_away_longer_than_the_log_clones_and_no_row_is_lost(cluster: Cluster) -> None:
    """#34704"""
    await cluster.start("r1", "r2")
    await cluster.create("r1", "r2", **SHORT_LOG)
    await cluster.insert("r2", 0)
    await cluster.settled("r1", "r2")
    await cluster.kill("r2")
    await asyncio.sleep(2 * SESSION_SECONDS)
    await cluster.insert("r1", *range(1, 21))
    await asyncio.sleep(120)
    session = await cluster.session()
    assert (await session.get(TABLE.replica("r2").is_lost))[0] == b"1"
    assert len(await session.children(TABLE.log)) <= 10
    await cluster.start("r2")
    await cluster.settled("r1", "r2")
    assert await cluster.keys("r2") == await cluster.keys("r1") == keys_of(*range(21))
    assert cluster.parts("r2") == cluster.parts("r1")


async def test_when_all_replicas_are_lost_they_say_so_and_there_is_a_way_out(cluster: Cluster) -> None:
    """#4112"""
    await cluster.start("r1", "r2")
    await cluster.create("r1", "r2")
    await cluster.insert("r1", 0)
    await cluster.settled("r1", "r2")
    await cluster.kill("r1", "r2")
    session = await cluster.session()
    for name in ("r1", "r2"):
        await session.set(TABLE.replica(name).is_lost, b"1")
    for entry in await session.children(TABLE.log):
        await session.delete(TABLE.log_entry(entry))
    await cluster.start("r1", "r2")
    await asyncio.sleep(120)
    for name in ("r1", "r2"):
        reason = (await cluster.row(name))["zookeeper_exception"]
        assert "All replicas" in reason
        assert f"set its is_lost znode (such as {TABLE.replica(name).is_lost}) to 0" in reason
    await session.set(TABLE.replica("r1").is_lost, b"0")
    await cluster.insert("r2", 1)
    await cluster.settled("r1", "r2")
    assert await cluster.keys("r1") == await cluster.keys("r2") == keys_of(0, 1)


async def test_the_most_advanced_replica_is_cloned_and_unknown_local_parts_are_detached(cluster: Cluster) -> None:
    """#4399, #15701, #9583"""
    await cluster.start("r1", "r2", "r3")
    await cluster.create("r1", "r2", "r3")
    await cluster.insert("r1", 0)
    await cluster.settled("r1", "r2", "r3")
    await cluster.kill("r2", "r3")
    await asyncio.sleep(2 * SESSION_SECONDS)
    await cluster.insert("r1", *range(1, 6))
    await cluster.settled("r1")
    copy_part(cluster, "r3", "0_0_0_0", "0_77_77_0")
    session = await cluster.session()
    header, _ = await session.get(TABLE.replica("r3").part("0_0_0_0"))
    await session.create(TABLE.replica("r3").part("0_77_77_0"), header)
    await session.set(TABLE.replica("r3").is_lost, b"1")
    for entry in (await session.children(TABLE.log))[:-1]:  # who clones r2 does not see them any more
        await session.delete(TABLE.log_entry(entry))
    await cluster.start("r3")
    await cluster.settled("r1", "r3")
    assert await cluster.keys("r3") == keys_of(*range(6))
    assert "clone_0_77_77_0" in cluster.detached("r3")


@pytest.mark.parametrize(("detach", "detached"), [("1", ["clone_0_7_7_0"]), ("0", [])])
async def test_a_part_that_a_clone_put_away_does_not_keep_anybody_waiting(
    cluster: Cluster, detach: str, detached: list[str]
) -> None:
    await cluster.start("r1", "r2")
    await cluster.create("r1", "r2", detach_old_local_parts_when_cloning_replica=detach)
    await cluster.insert("r1", 0)
    await cluster.settled("r1", "r2")
    session = await cluster.session()
    await cluster.kill("r2")
    copy_part(cluster, "r2", "0_0_0_0", "0_7_7_0")
    header, _ = await session.get(TABLE.replica("r2").part("0_0_0_0"))
    await session.create(TABLE.replica("r2").part("0_7_7_0"), header)
    await session.set(TABLE.replica("r2").is_lost, b"1")
    # The source does not know of the part when it is cloned; both read of it later.
    await cluster.stop_action("r1", Action.PULLING_REPLICATION_LOG)
    entry = fetch_of("0_7_7_0").to_text().encode()
    await session.create(f"{TABLE.log}/log-", entry, sequential=True)
    await cluster.start("r2")
    await cluster.writable("r2")
    await cluster.execute("r1", SwitchAction(Action.PULLING_REPLICATION_LOG, False, "default", "t"))
    await cluster.settled("r1", "r2", seconds=120)
    assert await cluster.keys("r1") == await cluster.keys("r2") == keys_of(0)
    assert cluster.detached("r2") == detached
    assert await cluster.lost_parts() == 1


@pytest.mark.parametrize("seed", range(1, 6))
def test_no_outdated_entry_comes_back_with_a_clone(seed: int) -> None:
    """#24777"""

    async def told(cluster: Cluster) -> None:
        await cluster.start("r1", "r2", "r3")
        await cluster.create("r1", "r2")
        await cluster.insert("r1", *range(4))
        await cluster.settled("r1", "r2")
        async with asyncio.TaskGroup() as group:
            group.create_task(cluster.execute("r1", OptimizeTable("default", "t", final=True)))
            group.create_task(cluster.create("r3"))
        queue = cluster.state("r3").queue
        queue.check_invariant()
        for queued in queue:
            made = queued.entry.new_part
            assert made is not None
            covering = queue.current_parts.containing(made)
            assert covering in (None, made) or queued.entry.type is EntryType.GET_PART
        await cluster.settled("r1", "r2", "r3")
        assert cluster.parts("r3") == cluster.parts("r1")
        assert await cluster.keys("r3") == keys_of(*range(4))

    play(told, seed)


async def test_one_cleanup_cuts_a_log_of_any_length(cluster: Cluster) -> None:
    """#56505"""
    async with idle_replica(cluster, "r1", settings={"max_replicated_logs_to_keep": "10"}) as r1:
        entry = fetch_of("0_0_0_0").to_text().encode()
        for _ in range(3):
            await r1.session.multi([Create(f"{ROOT}/log/log-", entry, sequential=True)] * 500)
        await r1.session.set(f"{ROOT}/replicas/r1/log_pointer", b"1500")
        assert await trim_log(r1.state, r1.session) == 1490
        assert len(await r1.session.children(f"{ROOT}/log")) == 10


# --- sessions -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("label", ["request", "reply"])
async def test_a_session_that_expires_under_a_commit_leaves_the_replica_writable_soon(
    cluster: Cluster, label: str
) -> None:
    """#4901, #36343, #43106, #72705; every other moment: tests/replica/replication/keeper/test_session_death.py"""
    await cluster.start("r1")
    await cluster.create("r1")
    network = cluster.world.network
    real = network.delay

    def delay(one: str, other: str, what: Message | str) -> float | None:
        if isinstance(what, Message) and what.kind == label and what.multi:
            network.delay = real  # type: ignore[method-assign]
            cluster.world.service.expire(what.session_id)
        return real(one, other, what)

    network.delay = delay  # type: ignore[method-assign]
    before = asyncio.get_running_loop().time()
    assert (await cluster.insert("r1", 0)).status in (InsertStatus.STORED, InsertStatus.DUPLICATE)
    assert asyncio.get_running_loop().time() - before < 20
    assert await cluster.keys("r1") == keys_of(0)
    assert await (await cluster.session()).exists(TABLE.replica("r1").is_active) is not None


async def test_a_replica_that_was_killed_and_starts_at_once_waits_and_says_how_long(cluster: Cluster) -> None:
    """#33714, #14208, #31478"""
    await cluster.start("r1")
    await cluster.create("r1")
    await cluster.insert("r1", 0)
    await cluster.kill("r1")
    await asyncio.sleep(1)
    await cluster.start("r1")
    await asyncio.sleep(3)
    row = await cluster.row("r1")
    assert row["is_readonly"] == 1
    assert "appears to be already active" in row["zookeeper_exception"]
    assert f"expires within {SESSION_SECONDS} s" in row["zookeeper_exception"]
    assert await cluster.keys("r1") == keys_of(0), "it can be read meanwhile"
    await cluster.writable("r1", seconds=SESSION_SECONDS)
    assert (await cluster.row("r1"))["zookeeper_exception"] == ""


async def test_a_second_server_under_a_living_name_is_refused_and_does_no_harm(cluster: Cluster) -> None:
    cluster.names["r3"] = "r1"
    await cluster.start("r1")
    await cluster.create("r1")
    await cluster.insert("r1", 0)
    images = cluster.world.images
    for path in images["r1"].entries_below("metadata"):  # the catalog of r1, none of its parts, another server
        if path.endswith(".json"):
            images["r3"].make_folder(path.rpartition("/")[0])
            images["r3"].write(path, images["r1"].read(path))
    await cluster.start("r3")
    await asyncio.sleep(5)
    assert f"expires within {SESSION_SECONDS} s" in cluster.state("r3").readonly_reason
    await asyncio.sleep(4 * SESSION_SECONDS)
    reason = cluster.state("r3").readonly_reason
    assert "appears to be already active" in reason
    assert "another server runs under the same name" in reason
    assert await cluster.registered("r1") == ["0_0_0_0", "1_0_0_0"], "the living one keeps what it has registered"
    await cluster.insert("r1", 1)
    assert await cluster.keys("r1") == keys_of(0, 1)


# --- the disk and the znodes do not fit (#26716, KB "removing lost parts") ------------------------------------------


async def test_a_part_that_went_while_the_server_was_down_is_fetched(cluster: Cluster) -> None:
    await cluster.start("r1", "r2")
    await cluster.create("r1", "r2")
    await cluster.insert("r1", 0, 1)
    await cluster.settled("r1", "r2")
    await cluster.kill("r1")
    cluster.world.images["r1"].remove(f"{FOLDER}/0_1_1_0")
    await cluster.start("r1")
    await cluster.settled("r1", "r2")
    assert await cluster.keys("r1") == keys_of(0, 1)
    assert await cluster.lost_parts() == 0


async def test_a_part_that_went_and_is_nowhere_else_becomes_an_empty_one(cluster: Cluster) -> None:
    await cluster.start("r1")
    await cluster.create("r1")
    await cluster.insert("r1", 0, 1)
    await cluster.kill("r1")
    cluster.world.images["r1"].remove(f"{FOLDER}/0_1_1_0")
    await cluster.start("r1")
    await cluster.settled("r1")
    assert await cluster.keys("r1") == [key for key in keys_of(0, 1) if key not in (4, 6)]
    assert await cluster.lost_parts() == 1
    assert "0_1_1_0" in cluster.parts("r1")
    assert events_of(cluster, "r1", 234)[-1] == "0_1_1_0"


@pytest.mark.parametrize("way", ["znode", "file"])
async def test_too_many_unexpected_parts_stop_the_start_until_an_operator_forces_it(
    cluster: Cluster, way: str
) -> None:
    await cluster.start("r1")
    await cluster.create("r1")
    await cluster.insert("r1", 0, 1, 2)
    await cluster.kill("r1")
    session = await cluster.session()
    for part in ("0_0_0_0", "0_1_1_0", "1_0_0_0", "1_1_1_0"):
        await session.delete(TABLE.replica("r1").part(part))
    await cluster.start("r1")
    await asyncio.sleep(60)
    reason = (await cluster.row("r1"))["zookeeper_exception"]
    assert "8 rows of 12 total rows in filesystem are suspicious" in reason
    assert FORCE_FILE in reason
    assert cluster.detached("r1") == [], "nothing is touched before"
    if way == "znode":
        await session.create(TABLE.replica("r1").force_restore_data)
    else:
        await cluster.kill("r1")
        cluster.world.images["r1"].make_folder("flags")
        cluster.world.images["r1"].write(FORCE_FILE, b"")
        await cluster.start("r1")
    await cluster.settled("r1")
    assert cluster.detached("r1") == [f"ignored_{part}" for part in ("0_0_0_0", "0_1_1_0", "1_0_0_0", "1_1_1_0")]
    assert await cluster.keys("r1") == keys_of(2)
    assert await session.exists(TABLE.replica("r1").force_restore_data) is None
    assert not cluster.world.images["r1"].exists(FORCE_FILE)


async def test_a_merge_that_was_killed_before_its_commit_gives_its_sources_back(cluster: Cluster) -> None:
    await cluster.start("r1")
    await cluster.create("r1", merge_selecting_sleep_ms="10000000", max_merge_selecting_sleep_ms="10000000")
    await cluster.insert("r1", 0, 1)
    await cluster.kill("r1")
    copy_part(cluster, "r1", "0_0_0_0", "0_0_1_1")  # its sources are replaced by it when the parts are loaded
    await cluster.start("r1")
    await cluster.settled("r1")
    assert await cluster.keys("r1") == keys_of(0, 1)
    assert cluster.detached("r1") == ["ignored_0_0_1_1"]
    assert PartName.parse("0_1_1_0") in [part.name for part in cluster.state("r1").store.active_parts()]


# --- a part rots --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("file", ["data.arrow", "checksums.txt", "count.txt", "columns.txt"])
async def test_a_rotten_part_is_found_when_it_is_read_and_fetched_again(cluster: Cluster, file: str) -> None:
    await cluster.start("r1", "r2")
    await cluster.create("r1", "r2")
    await cluster.insert("r1", 0)
    await cluster.settled("r1", "r2")
    cluster.corrupt("r1", "0_0_0_0", file)
    with pytest.raises(Exception, match=r"checksums|columns|count|the part|data"):
        await cluster.keys("r1")
    await asyncio.sleep(10)
    await cluster.settled("r1", "r2")
    assert await cluster.keys("r1") == keys_of(0)
    assert cluster.detached("r1") == ["broken_0_0_0_0"]
    assert await cluster.lost_parts() == 0


async def test_a_rotten_part_is_not_sent_and_its_owner_learns_of_it(cluster: Cluster) -> None:
    await cluster.start("r1", "r2")
    await cluster.create("r1", "r2")
    await cluster.stop_action("r2", Action.FETCHES)
    await cluster.insert("r1", 0)
    cluster.corrupt("r1", "0_0_0_0")
    await cluster.execute("r2", SwitchAction(Action.FETCHES, False, "default", "t"))
    await cluster.settled("r1", "r2")
    assert await cluster.lost_parts() == 1
    for name in ("r1", "r2"):
        assert await cluster.keys(name) == [1, 3]
    assert cluster.detached("r1") == ["broken_0_0_0_0"]
