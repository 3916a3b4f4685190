"""A table that cannot start is read-only with its reason, the others serve, and it can be repaired or dropped."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace

import pytest

from clickhouse_sim.simulation.model.client_history import block_of
from clickhouse_sim.simulation.model.standard_table import DEFINITION, TABLE
from clickhouse_sim.simulation.properties.broken import PropertyBroken
from clickhouse_sim.simulation.world.loop import run
from clickhouse_sim.simulation.world.tape import Tape
from replica.api.commands import (
    AttachTable,
    CreateView,
    DetachTable,
    DropTable,
    Engine,
    InsertOptions,
    InsertStatus,
    RenameTable,
    RestartReplica,
    SyncReplica,
)
from replica.api.errors import CorruptedData, LogicalError, TableAlreadyExists, TableIsReadOnly
from replica.api.rows import InsertBlock, Scan
from replica.replication.background import restart
from replica.replication.log.log_puller import LogPuller
from replica.server.engines import merge_tree, replicated_merge_tree
from replica.server.service.catalog import Catalog
from replica.server.system_tables import SYSTEM_TABLES
from tests.support.cluster import FOLDER, Cluster, keys_of, play

OTHER = replace(DEFINITION, table="other", zookeeper_path="/other")
PLAIN = replace(
    DEFINITION,
    engine=Engine.MERGE_TREE,
    zookeeper_path="",
    replica_name="",
    settings={"non_replicated_deduplication_window": "10"},
)
R1 = TABLE.replica("r1")
CATALOG_FILE = "metadata/default/t.json"


def tolerating(story) -> list[dict]:
    """Run a story in which errors are expected, and return those that reached the loop's handler."""
    tape, reported = Tape(1), []

    async def main():
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: reported.append(context))
        await story(Cluster(tape))

    run(main(), tape)
    return reported


async def prepared(cluster: Cluster, definition=DEFINITION) -> None:
    await cluster.start("r1")
    for each in (OTHER, definition):
        await cluster.execute("r1", each)
    await cluster.insert("r1", 0)


async def restarted(cluster: Cluster) -> None:
    await cluster.world.stop("r1")
    await cluster.start("r1")
    await asyncio.sleep(5)


async def insert(cluster: Cluster, table: str, number: int):
    return await cluster.server("r1").insert(InsertBlock("default", table, InsertOptions(), 0, block_of(number)))


async def rows(cluster: Cluster, table: str) -> list[dict]:
    return (await cluster.server("r1").scan(Scan("system", table))).to_pylist()


async def assert_others_serve(cluster: Cluster) -> None:
    assert (await insert(cluster, "other", 7)).status is InsertStatus.STORED
    for table in SYSTEM_TABLES.keys() - {"zookeeper"}:
        await rows(cluster, table)


async def assert_read_only(cluster: Cluster, reason: str, table: str = "t") -> None:
    await assert_others_serve(cluster)
    (row,) = [each for each in await rows(cluster, "replicas") if each["is_readonly"]]
    assert row["table"] == table
    assert reason in row["zookeeper_exception"]
    assert not cluster.server("r1").is_writable
    assert table in [each["name"] for each in await rows(cluster, "tables")]
    try:
        error = (await insert(cluster, "t", 1)).failure()
    except TableIsReadOnly as refusal:
        error = refusal
    assert error.code == TableIsReadOnly.code
    assert reason in error.message


async def assert_repaired(cluster: Cluster) -> None:
    await asyncio.sleep(61)
    assert cluster.server("r1").is_writable
    assert (await insert(cluster, "t", 0)).status is InsertStatus.DUPLICATE
    assert (await insert(cluster, "t", 1)).status is InsertStatus.STORED
    assert await cluster.keys("r1") == keys_of(0, 1)


async def assert_can_be_dropped(cluster: Cluster) -> None:
    await cluster.server("r1").execute(DropTable("default", "t"))
    assert not cluster.world.images["r1"].exists(FOLDER)
    await asyncio.sleep(120)
    assert cluster.server("r1").is_writable
    await restarted(cluster)
    assert [each["name"] for each in await rows(cluster, "tables") if each["database"] != "system"] == ["other"]


async def add_intersecting(cluster: Cluster, prefix: str) -> list[str]:
    session = await cluster.observer()
    head = "format version: 4\ncreate_time: 2026-01-01 00:00:00\nsource replica: r2\nblock_id: \nget\n"
    return [
        await session.create(prefix, f"{head}{part}\n".encode(), sequential=True) for part in ("9_1_3_1", "9_2_5_1")
    ]


# --- znodes ---


@pytest.mark.parametrize("repair", [True, False])
@pytest.mark.parametrize("while_running", [True, False])
def test_intersecting_entries(while_running, repair):
    async def story(cluster):
        await prepared(cluster)
        await add_intersecting(cluster, f"{TABLE.log}/log-" if while_running else f"{R1.queue}/queue-")
        await (asyncio.sleep(5) if while_running else restarted(cluster))
        session = await cluster.observer()
        assert await session.exists(R1.is_active) is None
        await assert_read_only(cluster, "9_2_5_1 intersects previous part 9_1_3_1")
        assert await cluster.keys("r1") == keys_of(0)
        if not repair:
            return await assert_can_be_dropped(cluster)
        for name in await session.children(R1.queue):
            await session.delete(R1.queue_entry(name))
        return await assert_repaired(cluster)

    tolerating(story)


def test_intersecting_entries_that_a_statement_pulls(monkeypatch):
    wait = LogPuller._wait_for_change

    async def late(self, watch):
        await wait(self, watch)
        await asyncio.sleep(2)

    async def story(cluster):
        await prepared(cluster)
        await asyncio.sleep(10)
        await add_intersecting(cluster, f"{TABLE.log}/log-")
        with pytest.raises(LogicalError):
            await cluster.server("r1").execute(SyncReplica("default", "t"))
        await asyncio.sleep(5)
        await assert_read_only(cluster, "intersects")

    monkeypatch.setattr(LogPuller, "_wait_for_change", late)
    tolerating(story)


def test_a_simulation_still_fails_on_intersecting_entries():
    async def story(cluster):
        await prepared(cluster)
        await add_intersecting(cluster, f"{R1.queue}/queue-")
        await restarted(cluster)

    with pytest.raises(PropertyBroken, match=r"LogicalError: .* intersects"):
        play(story)


async def all_znodes(session, path: str) -> list[str]:
    below = [await all_znodes(session, f"{path}/{name}") for name in await session.children(path)]
    return [path, *(each for paths in below for each in paths)]


@pytest.mark.sample(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    "garbage", [b"\xff\x00", *(pytest.param(each, marks=pytest.mark.slow) for each in (b"9" * 30, None))]
)
def test_garbage_in_any_znode_stops_no_other_table(garbage):
    """None stands for a child with a meaningless name."""

    async def story(cluster):
        await prepared(cluster)
        session = await cluster.observer()
        for number, path in enumerate(await all_znodes(session, TABLE.root)):
            if path == R1.is_active or await session.exists(path) is None:
                continue
            old, _ = await session.get(path)
            await (session.set(path, garbage) if garbage else session.create(f"{path}/x", b"x"))
            await restarted(cluster)
            assert (await insert(cluster, "other", number)).status is InsertStatus.STORED, path
            await rows(cluster, "replicas")
            if await session.exists(changed := path if garbage else f"{path}/x"):
                await (session.set(changed, old) if garbage else session.delete(changed))
        await assert_can_be_dropped(cluster)

    tolerating(story)


# --- files ---


def without_checksum(content: bytes, **changes) -> bytes:
    record = json.loads(content) | changes
    del record["checksum"]
    return json.dumps(record).encode()


DAMAGE = {
    "catalog": (DEFINITION, CATALOG_FILE, lambda old: old[:50], "t.json is corrupted"),
    "definition": (DEFINITION, CATALOG_FILE, lambda old: without_checksum(old, order_by="gone"), "gone"),
    "path": (DEFINITION, CATALOG_FILE, lambda old: without_checksum(old, zookeeper_path="/{gone}"), "gone"),
    "type of a key": (DEFINITION, CATALOG_FILE, lambda old: without_checksum(old, order_by=5), "cannot be loaded"),
    "log": (PLAIN, f"{FOLDER}/deduplication_logs/deduplication_log_1.txt", lambda old: b"x\n" + old, "line 1"),
    "mutation": (PLAIN, f"{FOLDER}/mutation_7.txt", lambda old: b"\xff", "mutation_7.txt"),
    "replacement": (PLAIN, f"{FOLDER}/replacement.json", lambda old: b"[", "replacement.json is corrupted"),
}


async def damaged(cluster: Cluster, kind: str):
    """Return the function that undoes the damage."""
    definition, path, change, _ = DAMAGE[kind]
    await prepared(cluster, definition)
    image = cluster.world.images["r1"]
    old = image.read(path) if image.exists(path) else None
    image.write(path, change(old))
    await restarted(cluster)
    return lambda: image.remove(path) if old is None else image.write(path, old)


@pytest.mark.slow
@pytest.mark.parametrize("repair", [True, False])
@pytest.mark.parametrize("kind", DAMAGE)
def test_a_damaged_file(kind, repair):
    async def story(cluster):
        undo = await damaged(cluster, kind)
        await assert_read_only(cluster, DAMAGE[kind][-1])
        if kind in ("log", "mutation"):
            assert await cluster.keys("r1") == keys_of(0)
        else:
            with pytest.raises(TableIsReadOnly):
                await cluster.keys("r1")  # never an empty or partial result
        with pytest.raises(TableAlreadyExists):
            await cluster.server("r1").execute(DEFINITION)
        if not repair:
            return await assert_can_be_dropped(cluster)
        undo()
        return await assert_repaired(cluster)

    assert tolerating(story)


def test_a_simulation_still_fails_on_a_table_that_cannot_be_loaded():
    with pytest.raises(PropertyBroken, match=r"default\.t cannot be loaded"):
        play(lambda cluster: damaged(cluster, "log"))


@pytest.mark.parametrize(
    "commands", [[RestartReplica("default", "t")], [DetachTable("default", "t"), AttachTable("default", "t")]]
)
def test_statements_report_the_reason_and_load_a_repaired_table_at_once(commands):
    async def story(cluster):
        undo = await damaged(cluster, "catalog")

        async def execute():
            for command in commands:
                await cluster.server("r1").execute(command)

        with pytest.raises(CorruptedData, match=r"t\.json"):
            await execute()
        undo()
        await execute()
        assert await cluster.keys("r1") == keys_of(0)

    tolerating(story)


@pytest.mark.parametrize(
    "command", [RenameTable("default", "t", "default", "u"), DropTable("default", "t", if_empty=True)]
)
def test_statements_that_need_the_definition_or_the_rows_change_nothing(command):
    async def story(cluster):
        undo = await damaged(cluster, "catalog")
        with pytest.raises(TableIsReadOnly):
            await cluster.server("r1").execute(command)
        undo()
        await assert_repaired(cluster)

    tolerating(story)


def test_a_view_that_cannot_be_loaded_is_not_bypassed_and_keeps_its_table():
    async def story(cluster):
        await prepared(cluster)
        view = CreateView(
            "default",
            "v",
            source_database="default",
            source_table="t",
            target_database="",
            target_table="",
            select="SELECT * FROM default.t",
            inner=PLAIN,
        )
        await cluster.server("r1").execute(view)
        await insert(cluster, "t", 2)
        image, path = cluster.world.images["r1"], "metadata/default/v.json"
        old = image.read(path)
        image.write(path, without_checksum(old).replace(b"UInt64", b"Gone"))
        await restarted(cluster)
        await assert_read_only(cluster, "Gone", "v")
        image.write(path, old)
        await asyncio.sleep(61)
        assert sorted((await cluster.server("r1").scan(Scan("default", "v")))["k"].to_pylist()) == keys_of(2)

        image.write(path, b"{")  # now it is not even known to be a view
        with pytest.raises(CorruptedData, match=r"v\.json"):
            await Catalog(cluster.world.life("r1").environment.disk).contents()

    tolerating(story)


# --- bugs ---


@pytest.mark.parametrize(
    ("owner", "name"),
    [(replicated_merge_tree, "check_up_parts"), (restart, "confirm_own_parts"), (restart, "clean_up")],
)
def test_a_bug_makes_one_table_read_only(owner, name, monkeypatch):
    original = getattr(owner, name)

    async def failing(state, *arguments, **options):
        if state.name == "t":
            raise KeyError("a bug")
        await original(state, *arguments, **options)

    async def story(cluster):
        await prepared(cluster)
        monkeypatch.setattr(owner, name, failing)
        await restarted(cluster)
        await assert_read_only(cluster, "KeyError: 'a bug'")
        monkeypatch.undo()
        await assert_repaired(cluster)

    assert tolerating(story)


@pytest.mark.parametrize(
    ("definition", "owner", "name"), [(DEFINITION, restart, "clean_up"), (PLAIN, merge_tree, "delete_old_parts")]
)
def test_a_task_that_fails_twice_is_restarted_and_does_not_block_a_drop(definition, owner, name, monkeypatch):
    calls = []

    async def failing(state, *arguments):
        if state.name == "t":
            calls.append(state)
            try:
                await asyncio.sleep(1 if len(calls) == 1 else 10_000)
            finally:
                raise KeyError("a bug")

    async def story(cluster):
        await prepared(cluster, definition)
        await asyncio.sleep(30)
        assert len(calls) == 2
        async with asyncio.timeout(300):
            await assert_can_be_dropped(cluster)

    monkeypatch.setattr(owner, name, failing)
    assert len(tolerating(story)) == 2
