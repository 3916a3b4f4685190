"""A mutation of a wide part reads and writes only the columns that it touches, and links the other files."""

import pytest

from replica.api.errors import ClickHouseError
from replica.storage.parts.data_files import DataFiles
from replica.storage.parts.part_files import part_schema
from replica.storage.parts.part_store import PartStore
from tests.support.cluster import FOLDER

COLUMNS = "k UInt8, a Int32, s String, d Date, al Int64 ALIAS a * 2, m Int64 MATERIALIZED al + 1"
STORED = {"k", "a", "s", "d", "m"}
WIDE = "SETTINGS min_bytes_for_wide_part = 0"
INSERT = "INSERT INTO t VALUES (0, 10, 'x', '2100-01-01'), (1, 11, 'y', '2100-01-01'), (2, 12, 'z', '2100-01-01')"

# Commands, the columns that they read from a wide part, and those whose files they write.
CASES = [
    ("UPDATE s = 'w' WHERE k = 1", {"k", "s"}, {"s"}),
    ("UPDATE a = a + 1 WHERE 1", {"a", "m"}, {"a", "m"}),
    ("UPDATE s = 'w' WHERE k = 9", {"k", "s"}, set()),
    ("UPDATE s = 'w' WHERE al IN (SELECT 22)", {"a", "s"}, {"s"}),
    ("UPDATE _row_exists = 0 WHERE k = 1", {"k"}, {"_row_exists"}),
    ("DELETE WHERE k = 9", {"k"}, set()),
    ("DELETE WHERE k = 1", STORED, STORED),
    ("APPLY DELETED MASK", set(), set()),
    ("DROP COLUMN s", set(), set()),
    ("RENAME COLUMN s TO r", set(), set()),
    ("MODIFY COLUMN s LowCardinality(String) FIRST", {"s"}, {"s"}),
    ("CLEAR COLUMN a", {"a", "m"}, {"m"}),
    ("ADD COLUMN n Int64 DEFAULT k + 1, MATERIALIZE COLUMN n", {"k"}, {"n"}),
    ("MODIFY TTL d + 1", {"d"}, set()),
]


async def filled(cluster, engine="ReplicatedMergeTree", compact=()):
    await cluster.start("r1", *compact)
    await cluster.sql(f"CREATE TABLE t ({COLUMNS}) ENGINE = {engine} ORDER BY k {WIDE}")
    for name in compact:
        await cluster.sql("ALTER TABLE t RESET SETTING min_bytes_for_wide_part", name)
    await cluster.sql(INSERT, "r1")


def files_of(cluster, part, name="r1"):
    return cluster.world.images[name].names(f"{FOLDER}/{part}")


async def written_columns(cluster, source):
    """Return the columns of the active part whose files are not links to those of `source`."""
    image, store = cluster.world.images["r1"], cluster.state("r1").store
    (part,) = store.active
    old = [f"{FOLDER}/{source}/{file}" for file in files_of(cluster, source)]
    return {
        name
        for position, name in enumerate(part_schema(await store.files(part)).names)
        if not any(image.is_same_file(f"{FOLDER}/{part}/column{position}.arrow", each) for each in old)
    }


@pytest.mark.parametrize(("commands", "read", "written"), CASES)
async def test_a_mutation_touches_only_its_columns(cluster, monkeypatch, commands, read, written):
    await filled(cluster, "MergeTree")
    (source,), decoded, batches = cluster.parts("r1"), set(), DataFiles.batches
    monkeypatch.setattr(DataFiles, "batches", lambda d, names, n: decoded.update(names) or batches(d, names, n))
    await cluster.sql(f"ALTER TABLE t {commands} SETTINGS mutations_sync = 2")
    assert cluster.parts("r1") != [source]
    assert (decoded, await written_columns(cluster, source)) == (read, written)
    assert await cluster.sql("CHECK TABLE t SETTINGS check_query_single_value_result = 1") == [(1,)]


@pytest.mark.slow
@pytest.mark.parametrize("commands", [commands for commands, _, _ in CASES])
async def test_replicas_with_different_layouts_compute_the_same_part(cluster, commands):
    await filled(cluster, compact=["r2"])
    await cluster.settled()
    await cluster.sql("OPTIMIZE TABLE t FINAL SETTINGS alter_sync = 2", "r1")  # each writes its own layout
    settings = "mutations_sync = 2, alter_sync = 2, allow_nondeterministic_mutations = 1"
    await cluster.sql(f"ALTER TABLE t {commands} SETTINGS {settings}", "r1")
    (wide,), (compact,) = (cluster.state(name).store.active_parts() for name in ("r1", "r2"))
    assert wide.header == compact.header
    assert "column0.arrow" in files_of(cluster, wide.name)
    assert "data.arrow" in files_of(cluster, compact.name, "r2")  # so it was not fetched


async def test_later_commands_see_the_columns_that_earlier_ones_changed(cluster):
    await filled(cluster, "MergeTree")
    await cluster.sql("ALTER TABLE t ADD COLUMN n Int64 DEFAULT a + 100")
    await cluster.sql(
        "ALTER TABLE t UPDATE s = toString(n) WHERE k = 0, UPDATE a = 1 WHERE k < 2,"
        " UPDATE _row_exists = 0 WHERE k = 2, UPDATE s = concat(s, toString(n), toString(m)) WHERE 1,"
        " DELETE WHERE s = 'y1013' SETTINGS mutations_sync = 2"
    )
    assert await cluster.sql("SELECT k, a, s, m, n FROM t") == [(0, 1, "1101013", 3, 101)]


@pytest.mark.parametrize(
    ("file", "position"),
    [("column2.arrow", 300), ("count.txt", 0), ("checksums.txt", 41), ("checksums.txt", 50)],
    ids=["kept column", "count", "size of a stream", "hash of a stream"],
)
async def test_a_corrupted_part_is_not_mutated(cluster, file, position):
    await filled(cluster, "MergeTree")
    (source,) = cluster.parts("r1")
    cluster.world.images["r1"].corrupt(f"{FOLDER}/{source}/{file}", position)
    with pytest.raises(ClickHouseError, match=r"CORRUPTED_DATA|CHECKSUM_DOESNT_MATCH|checksums\.txt|differs"):
        await cluster.sql("ALTER TABLE t UPDATE d = d + 1 WHERE 1 SETTINGS mutations_sync = 2")
    assert cluster.parts("r1") == [source]


async def test_a_corrupted_column_can_be_dropped(cluster):
    await filled(cluster, "MergeTree")
    cluster.corrupt("r1", *cluster.parts("r1"), "column2.arrow")
    await cluster.sql("ALTER TABLE t DROP COLUMN s")
    assert await cluster.sql("CHECK TABLE t SETTINGS check_query_single_value_result = 1") == [(1,)]


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_files_are_copied_if_the_source_has_gone(cluster, monkeypatch, is_replaced):
    await filled(cluster, "MergeTree")
    write = PartStore.write_temporary

    async def without_source(store, prefix, image, source):
        path = f"{FOLDER}/{source.name}/column2.arrow"
        if is_replaced:
            cluster.world.images["r1"].write(path, b"another copy")
            monkeypatch.setattr(store, "get", lambda _: None)
        else:
            cluster.world.images["r1"].remove(path)
        return await write(store, prefix, image, source)

    monkeypatch.setattr(PartStore, "write_temporary", without_source)
    await cluster.sql("ALTER TABLE t UPDATE d = d + 1 WHERE 1 SETTINGS mutations_sync = 2")
    monkeypatch.undo()
    assert await cluster.sql("SELECT s FROM t ORDER BY k") == [("x",), ("y",), ("z",)]
