"""Which asynchronous inserts wait together, and until when: none is lost, none overtakes another of its shape."""

from __future__ import annotations

import zlib
from dataclasses import replace

import pyarrow as pa
from hypothesis import given
from hypothesis import strategies as st

from replica.api.commands import DeduplicateInsert, InsertOptions
from replica.replication.async_insert.buffers import Buffer, Buffers, QueuedInsert, Shape

OPTIONS = InsertOptions(
    async_insert=True,
    async_insert_use_adaptive_busy_timeout=False,
    async_insert_busy_timeout_max_ms=500,
    async_insert_max_query_number=3,
    async_insert_max_data_size=80,
)
SHAPE = Shape("default", "t", ("k",), OPTIONS)
SHAPES = (
    SHAPE,
    replace(SHAPE, database="other"),
    replace(SHAPE, table="u"),
    replace(SHAPE, columns=("k", "v")),
    replace(SHAPE, options=replace(OPTIONS, insert_quorum="2", async_insert_busy_timeout_max_ms=2000)),
)


def insert(number: int, rows: int = 1) -> QueuedInsert:
    """Eight bytes a row."""
    return QueuedInsert(f"insert-{number}", 0.0, "", pa.table({"k": pa.array([number] * rows, pa.uint64())}))


@given(
    st.lists(
        st.tuples(
            st.sampled_from(SHAPES), st.integers(1, 12), st.floats(0, 1), st.sampled_from(["", "due", "all", "shape"])
        ),
        max_size=30,
    )
)
def test_no_insert_is_lost_or_overtakes_another_of_its_shape(
    steps: list[tuple[Shape, int, float, str]],
) -> None:
    buffers, now = Buffers(), 0.0
    came: dict[Shape, list[QueuedInsert]] = {shape: [] for shape in SHAPES}
    left: dict[Shape, list[QueuedInsert]] = {shape: [] for shape in SHAPES}

    def keep(taken: list[Buffer]) -> None:
        for each in taken:
            left[each.shape] += each.inserts

    for number, (shape, rows, seconds, then) in enumerate(steps):
        now += seconds
        came[shape].append(insert(number, rows))
        buffers.add(shape, came[shape][-1], now)
        match then:
            case "due":
                was_due = buffers.next_due
                taken = buffers.take_due(now)
                keep(taken)
                assert bool(taken) == (was_due is not None and was_due <= now)
                assert all(each.due > now and not each.is_full for each in buffers)
                assert buffers.take_due(now) == []
            case "all":
                keep(buffers.take())
                assert list(buffers) == []
                assert buffers.next_due is None
            case "shape":
                keep(buffers.take(lambda buffer, shape=shape: buffer.shape == shape))
                assert shape not in {each.shape for each in buffers}
    keep(buffers.take())
    assert left == came


def test_the_first_insert_says_when_its_buffer_is_due() -> None:
    buffers = Buffers()
    buffers.add(SHAPE, insert(1), 10.0)
    buffers.add(SHAPE, insert(2), 10.4)
    assert buffers.next_due == 10.5
    assert buffers.take_due(10.49) == []
    (taken,) = buffers.take_due(10.5)
    assert [each.query_id for each in taken.inserts] == ["insert-1", "insert-2"]
    buffers.add(SHAPE, insert(3), 11.0)
    assert buffers.next_due == 11.5


def test_the_earliest_of_several_buffers_is_due_first() -> None:
    buffers = Buffers()
    buffers.add(SHAPES[-1], insert(1), 0.0)
    buffers.add(SHAPE, insert(2), 1.0)
    assert buffers.next_due == 1.5
    assert [each.shape for each in buffers.take_due(1.5)] == [SHAPE]
    assert buffers.next_due == 2.0


def test_a_buffer_is_full_by_number_and_by_size() -> None:
    by_number, by_size = Buffers(), Buffers()
    for number in (1, 2):
        by_number.add(SHAPE, insert(number), 0.0)
    assert by_number.take_due(0.0) == []
    by_number.add(SHAPE, insert(3), 0.0)
    assert len(by_number.take_due(0.0)) == 1
    by_size.add(SHAPE, insert(1, rows=9), 0.0)
    assert by_size.take_due(0.0) == []
    by_size.add(SHAPE, insert(2, rows=1), 0.0)
    assert [each.bytes for each in by_size.take_due(0.0)] == [80]


def test_a_buffer_that_is_full_has_nothing_to_wait_for() -> None:
    buffers = Buffers()
    buffers.add(SHAPE, insert(1), 1.0)
    (buffer,) = buffers
    assert buffer.timeout_ms == 500
    buffers.add(SHAPE, insert(2, rows=9), 1.2)
    assert (buffer.timeout_ms, buffers.next_due) == (0, 1.0)


def test_the_number_counts_only_where_inserts_are_deduplicated() -> None:
    choice = {"deduplicate_insert": DeduplicateInsert.BACKWARD_COMPATIBLE_CHOICE}
    for options, taken in (
        (replace(OPTIONS, deduplicate_insert=DeduplicateInsert.DISABLE), 0),
        (replace(OPTIONS, **choice), 0),
        (replace(OPTIONS, **choice, async_insert_deduplicate=True, insert_deduplicate=False), 1),
    ):
        buffers = Buffers()
        for number in range(4):
            buffers.add(replace(SHAPE, options=options), insert(number), 0.0)
        assert len(buffers.take_due(0.0)) == taken


ADAPTIVE = replace(SHAPE, options=InsertOptions(async_insert=True))


def flush(buffers: Buffers, shape: Shape, now: float) -> None:
    buffers.take()
    buffers.flushed(shape, now)


def test_a_buffer_waits_as_long_as_its_first_insert_was_to() -> None:
    buffers = Buffers()
    for now in (0.0, 0.1):
        buffers.add(ADAPTIVE, insert(1), now)
        flush(buffers, ADAPTIVE, now)
    buffers.add(ADAPTIVE, insert(2), 0.11)
    buffers.add(ADAPTIVE, insert(3), 0.12)
    (buffer,) = buffers
    assert buffer.timeout_ms == 60
    flush(buffers, ADAPTIVE, 0.17)
    buffers.add(ADAPTIVE, insert(4), 0.175)
    (buffer,) = buffers
    assert buffer.timeout_ms == 72, "what the second one made of it; 55 ms later is neither soon nor late"


def test_an_insert_after_a_long_pause_is_due_at_once() -> None:
    buffers = Buffers()
    for now in (0.0, 0.3):
        buffers.add(ADAPTIVE, insert(1), now)
        flush(buffers, ADAPTIVE, now)
    buffers.add(ADAPTIVE, insert(2), 0.6)
    (buffer,) = buffers.take_due(0.6)
    assert buffer.timeout_ms == 0


def test_shapes_of_one_shard_share_a_timeout_and_others_do_not() -> None:
    others = [replace(ADAPTIVE, table=f"t{number}") for number in range(100)]
    near = next(shape for shape in others if shape.shard == ADAPTIVE.shard)
    far = next(shape for shape in others if shape.shard != ADAPTIVE.shard)
    buffers = Buffers()
    for now in (0.0, 0.1):
        buffers.add(ADAPTIVE, insert(1), now)
        flush(buffers, ADAPTIVE, now)
    for shape in (near, far):
        buffers.add(shape, insert(2), 0.11)
    assert [buffer.timeout_ms for buffer in buffers] == [60, 50]


def test_the_shard_of_a_shape_is_the_same_in_every_process() -> None:
    """Python's own hash is not; a history would not be the same again."""
    shapes = [Shape("d", f"t{number}", ("k",), InsertOptions()) for number in range(200)]
    assert [shape.shard for shape in shapes] == [zlib.crc32(repr(shape).encode()) % 16 for shape in shapes]
    assert len({shape.shard for shape in shapes}) == 16
