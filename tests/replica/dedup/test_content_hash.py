"""What is said of deduplication by a hash of content, sentence by sentence: each is true here.

Where a sentence says it less exactly than it is, docs/concepts/replication.md has it, and a test beside.
"""

from __future__ import annotations

import struct
import weakref
from collections.abc import AsyncIterator, Iterator
from typing import Any

import numpy as np
import pyarrow as pa
import pytest

from clickhouse_sim.sql.statements.parse import parse_statements
from replica.api.commands import ColumnDefinition, DeduplicateInsert, InsertOptions, InsertStatus
from replica.api.rows import InsertBlock, Scan
from replica.dedup import block_id
from replica.dedup.column_stream import column_stream
from replica.dedup.tokens import SourceToken
from replica.hashing.siphash import siphash128
from replica.replication.insert.sink import insert_tokens
from replica.schema.table import TableSchema
from replica.schema.types import DataType
from replica.storage.telemetry.profile_events import ProfileEvent
from tests.support.cluster import Cluster, Replica, definition, eventually, rows
from tests.support.idle_table import IdleTable, idle_table

STORED, DUPLICATE = InsertStatus.STORED, InsertStatus.DUPLICATE


@pytest.fixture
async def table(cluster: Cluster) -> AsyncIterator[IdleTable]:
    async with idle_table(cluster) as made:
        yield made


# --- what is hashed -------------------------------------------------------------------------------------------


def id_of(extension: str, partition_id: str = "0") -> str:
    first, second = siphash128(extension.encode())
    return f"{partition_id}_{first}_{second}"


async def test_the_hash_is_over_the_data_column_by_column(table: IdleTable) -> None:
    (part,) = (await table.insert(block=pa.table({"k": [2, 4], "v": ["a", "bc"]}))).parts
    first, second = siphash128(struct.pack("<2Q3s2Q", 2, 4, b"abc", 1, 3))
    assert part.block_id == id_of(f"{first}_{second}:source-id-empty:source-number-0")


def test_only_one_column_is_materialized_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    made: list[weakref.ref[np.ndarray]] = []
    alive: list[int] = []

    def noted(values: pa.ChunkedArray, data_type: DataType) -> Iterator[np.ndarray]:
        alive.append(sum(each() is not None for each in made))
        for buffer in column_stream(values, data_type):
            made.append(weakref.ref(buffer))
            yield buffer

    monkeypatch.setattr(block_id, "column_stream", noted)
    names = ("a", "b", "c")
    schema = TableSchema.from_definitions([ColumnDefinition(name, "UInt64") for name in names])
    column = pa.array([1, 2, 1], pa.uint64()).dictionary_encode()
    block_id.data_hash(pa.table(dict.fromkeys(names, column)), schema)
    assert len(made) == 3
    assert alive == [0, 0, 0]


async def test_the_hash_is_per_token_and_not_per_block(table: IdleTable) -> None:
    await table.together(("", [2, 4]), ("", [6]))
    assert table.count(ProfileEvent.DUPLICATION_DATA_HASH_COMPUTATIONS) == 2
    assert (await table.insert(2, 4)).status is DUPLICATE
    assert (await table.insert(6)).status is DUPLICATE
    assert (await table.insert(2, 4, 6)).status is STORED


async def test_two_different_blocks_with_the_same_content_hash_collide_and_the_second_is_dropped(
    table: IdleTable, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("replica.dedup.info.data_hash", lambda block, schema: (1, 2))
    assert (await table.insert(2)).status is STORED
    assert (await table.insert(4, 6)).status is DUPLICATE
    assert await table.keys() == [2]


async def test_the_content_hash_is_computed_once_even_when_the_block_spans_several_partitions(
    table: IdleTable,
) -> None:
    outcome = await table.insert(1, 2, 3, 4)
    assert len(outcome.parts) == 2
    assert outcome.data_hash_computations == table.count(ProfileEvent.DUPLICATION_DATA_HASH_COMPUTATIONS) == 1


@pytest.mark.parametrize(
    "options", [{"deduplicate_insert": DeduplicateInsert.DISABLE}, {"insert_deduplication_token": "t"}]
)
async def test_it_is_only_computed_when_deduplication_is_enabled_and_no_user_token_was_supplied(
    table: IdleTable, options: dict[str, Any]
) -> None:
    assert (await table.insert(1, 2, **options)).data_hash_computations == 0


async def test_the_block_id_is_the_partition_and_the_two_halves_of_the_hash(table: IdleTable) -> None:
    ids = [part.block_id.split("_") for part in (await table.insert(1, 2)).parts]
    assert [partition for partition, *_ in ids] == ["1", "0"]
    assert ids[0][1:] == ids[1][1:]
    assert all(0 <= int(half) < 2**64 for half in ids[0][1:])


async def test_the_same_data_again_means_the_whole_block_not_the_rows_of_a_partition(table: IdleTable) -> None:
    await table.insert(1, 2)
    assert (await table.insert(2)).status is STORED
    assert (await table.insert(1, 2)).status is DUPLICATE


async def test_the_same_rows_in_another_partition_are_no_duplicates(table: IdleTable) -> None:
    first = await table.insert(1, insert_deduplication_token="t")
    second = await table.insert(2, insert_deduplication_token="t")
    assert first.parts[0].block_id.split("_")[1:] == second.parts[0].block_id.split("_")[1:]
    assert second.status is STORED


async def test_a_retry_with_a_different_physical_layout_still_deduplicates(table: IdleTable) -> None:
    keys = pa.array([2, 4, 6], pa.uint64())
    layouts = [
        pa.table({"k": keys, "v": pa.array(["x", "x", "x"])}),
        pa.table({"k": keys, "v": pa.array(["x", "x", "x"]).dictionary_encode()}),
        pa.table({"k": pa.chunked_array([keys[:1], keys[1:]]), "v": pa.chunked_array([["x", "x"], ["x"]])}),
        pa.table({"k": keys.cast(pa.int16()), "v": pa.array([b"x"] * 3, pa.large_binary())}),
    ]
    statuses = [(await table.insert(block=block)).status for block in layouts]
    assert statuses == [STORED, DUPLICATE, DUPLICATE, DUPLICATE]


def test_the_same_low_cardinality_values_have_the_same_hash_whatever_their_dictionary() -> None:
    schema = TableSchema.from_definitions([ColumnDefinition("s", "LowCardinality(String)")])
    values = pa.array(["x", "yy", "x"])
    dictionaries = [
        values,
        values.dictionary_encode(),
        pa.DictionaryArray.from_arrays(pa.array([2, 0, 2], pa.int8()), pa.array(["yy", "unused", "x"])),
    ]
    assert len({block_id.data_hash(pa.table({"s": each}), schema) for each in dictionaries}) == 1


async def test_two_tokens_with_the_same_content_but_different_provenance_are_not_duplicates(table: IdleTable) -> None:
    assert (await table.insert(2, number=0)).status is STORED
    assert (await table.insert(2, number=1)).status is STORED


async def test_the_number_of_the_block_does_not_count_for_an_asynchronous_insert(table: IdleTable) -> None:
    assert (await table.insert(2, number=0)).status is STORED
    assert (await table.together(("", [2]))).status is DUPLICATE
    tokens = [SourceToken(1, source_number=7)]
    again = await insert_tokens(table.replica.state, InsertOptions(), tokens, rows(2), is_async=True)
    assert again.status is DUPLICATE


async def test_of_equal_tokens_in_one_block_the_first_remains(table: IdleTable) -> None:
    (part,) = (await table.together(("a", [2]), ("a", [4]), ("b", [6]))).parts
    assert (part.status, part.removed_rows) == (STORED, 1)
    assert await table.keys() == [2, 6]


# --- views -------------------------------------------------------------------------------------------------------


async def behind_a_view(cluster: Cluster) -> Replica:
    """Table t, and a view that makes `k - k % 10` of each row for table tens."""
    r1 = await cluster.start("r1")
    for name in ("t", "tens"):
        path = f"/clickhouse/tables/{{shard}}/{name}"
        await r1.server.execute(definition(table=name, partition_by="", zookeeper_path=path))
    (view,) = parse_statements("CREATE MATERIALIZED VIEW mv TO tens AS SELECT k - k % 10 AS k FROM t")
    await r1.server.execute(view)  # type: ignore[arg-type]
    for name in ("t", "tens"):
        await eventually(lambda name=name: not r1.table(name).state.is_readonly)
    return r1


async def test_two_different_source_blocks_that_give_identical_view_rows_are_both_stored(cluster: Cluster) -> None:
    """Not for the view's id, which is the same for both: the id behind a view begins with the hash of the source."""
    r1 = await behind_a_view(cluster)
    outcomes = [await r1.insert(rows(key)) for key in (11, 12, 12)]
    assert [outcome.views[0].parts[0].status for outcome in outcomes] == [STORED, STORED, DUPLICATE]
    assert (await r1.server.scan(Scan("default", "tens"))).column("k").to_pylist() == [10, 10]


async def test_the_views_id_keeps_what_it_passes_on_apart_from_the_same_block_inserted_directly(
    cluster: Cluster,
) -> None:
    r1 = await behind_a_view(cluster)
    block = rows(11)
    assert (await r1.server.insert(InsertBlock("default", "tens", InsertOptions(), 0, block))).status is STORED
    outcome = await r1.insert(block)
    assert outcome.views[0].parts[0].status is STORED
    assert sorted((await r1.server.scan(Scan("default", "tens"))).column("k").to_pylist()) == [10, 11]


# --- the user's token -----------------------------------------------------------------------------------------


async def test_the_same_token_means_a_duplicate_and_a_different_one_new_data(table: IdleTable) -> None:
    assert (await table.insert(2, insert_deduplication_token="batch-1")).status is STORED
    assert (await table.insert(4, insert_deduplication_token="batch-1")).status is DUPLICATE
    assert (await table.insert(2, insert_deduplication_token="batch-2")).status is STORED


async def test_the_token_replaces_the_content_hash_in_the_extension_string(table: IdleTable) -> None:
    (part,) = (await table.insert(2, number=3, insert_deduplication_token="batch-1")).parts
    assert part.block_id == id_of("user-token-batch-1:source-id-empty:source-number-3")


async def test_multiple_partitions_written_by_one_insert_can_carry_the_same_token(table: IdleTable) -> None:
    outcome = await table.insert(1, 2, insert_deduplication_token="t")
    assert [part.status for part in outcome.parts] == [STORED, STORED]
    outcome = await table.insert(2, 1, insert_deduplication_token="t")
    assert [part.status for part in outcome.parts] == [DUPLICATE, DUPLICATE]
