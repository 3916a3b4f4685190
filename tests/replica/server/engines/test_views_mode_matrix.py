"""Whether a retry is known in a table and behind a view: every cell of the settings, here and in ClickHouse."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from typing import Any

import pytest

from clickhouse_sim.sql.statements.parse import parse_statements
from replica.api.commands import CreateTable, DeduplicateInsert, Engine, InsertOptions
from replica.api.rows import InsertBlock, Scan
from tests.support.cluster import Cluster, definition, rows

Cell = tuple[DeduplicateInsert, bool, bool, int, int]
CELLS: list[Cell] = list(product(DeduplicateInsert, (False, True), (False, True), (0, 100), (0, 100)))
"""deduplicate_insert, the older switch, deduplicate_blocks_in_dependent_materialized_views, both windows."""


def in_both(cell: Cell) -> tuple[int, int]:
    """The rows in the table and in the target after one row came twice."""
    mode, old, behind, window, target_window = cell
    is_on = old if mode is DeduplicateInsert.BACKWARD_COMPATIBLE_CHOICE else mode is DeduplicateInsert.ENABLE
    return 1 if is_on and window else 2, 1 if is_on and behind and target_window else 2


def table(name: str, window: int) -> CreateTable:
    made = definition(table=name, engine=Engine.MERGE_TREE, partition_by="", zookeeper_path="", replica_name="")
    return replace(made, settings={"non_replicated_deduplication_window": str(window)})


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.slow
async def test_every_cell_of_the_matrix(cluster: Cluster, is_async: bool) -> None:
    server = (await cluster.start("r1")).server
    for number, cell in enumerate(CELLS):
        mode, old, behind, window, target_window = cell
        t, big = f"t{number}", f"big{number}"
        await server.execute(table(t, window))
        await server.execute(table(big, target_window))
        for view in parse_statements(f"CREATE MATERIALIZED VIEW mv{number} TO {big} AS SELECT k, v FROM {t}"):
            await server.execute(view)  # type: ignore[arg-type]
        options = InsertOptions(
            deduplicate_insert=mode,
            insert_deduplicate=old != is_async,  # of the two older switches, the other one says the opposite
            async_insert_deduplicate=old == is_async,
            deduplicate_blocks_in_dependent_materialized_views=behind,
            async_insert=is_async,
            async_insert_busy_timeout_max_ms=1,
        )
        for _ in range(2):
            await server.insert(InsertBlock("default", t, options, 0, rows(1)))
        found = [(await server.scan(Scan("default", each))).num_rows for each in (t, big)]
        assert tuple(found) == in_both(cell), cell


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    session = pytest.importorskip("chdb.session").Session(str(tmp_path_factory.mktemp("engine")))
    session.query("CREATE DATABASE d ENGINE = Atomic")
    yield session
    session.close()


@pytest.mark.chdb
@pytest.mark.parametrize("number", range(len(CELLS)))
def test_clickhouse_has_the_same_cells(real: Any, number: int) -> None:
    mode, old, behind, *windows = CELLS[number]
    for name, window in zip(("t", "big"), windows, strict=True):
        real.query(
            f"CREATE TABLE d.{name}{number} (k UInt64, v String) ENGINE = MergeTree ORDER BY k "
            f"SETTINGS non_replicated_deduplication_window = {window}"
        )
    real.query(f"CREATE MATERIALIZED VIEW d.mv{number} TO d.big{number} AS SELECT k, v FROM d.t{number}")
    for _ in range(2):
        real.query(
            f"INSERT INTO d.t{number} SETTINGS async_insert = 0, "
            f"deduplicate_insert = '{mode}', insert_deduplicate = {int(old)}, "
            f"deduplicate_blocks_in_dependent_materialized_views = {int(behind)} VALUES (1, '1')"
        )
    found = [int(str(real.query(f"SELECT count() FROM d.{name}{number}", "TSV"))) for name in ("t", "big")]
    assert tuple(found) == in_both(CELLS[number])
