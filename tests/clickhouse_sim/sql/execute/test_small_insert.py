"""Only an INSERT of one block waits for others."""

from __future__ import annotations

import pyarrow as pa
import pytest

from clickhouse_sim.sql.statements.insert.target import queued_only_if_small
from replica.api.commands import InsertOptions

BLOCKS = [pa.table({"k": [number]}) for number in range(3)]


@pytest.mark.parametrize(
    ("count", "asked", "queued"),
    [(1, True, True), (2, True, False), (3, True, False), (1, False, False), (0, True, True)],
)
def test_what_is_queued(count: int, asked: bool, queued: bool) -> None:
    options, blocks = queued_only_if_small(InsertOptions(async_insert=asked), iter(BLOCKS[:count]))
    assert options.async_insert is queued
    assert list(blocks) == BLOCKS[:count]
