"""The time of `chsim verify --migration`, for a folder of ordinary size and one of ten times that."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

from benchmarks.our_services import ROOT
from benchmarks.report import Row
from benchmarks.verify_times import SECONDS, measure

_FILES = 64  # the median of eleven public folders
_FILES_OF_A_TABLE = 8
_TYPES = ("String", "LowCardinality(String)", "UInt64", "Nullable(Float64)", "Map(String, String)", "Array(String)")
_COLUMNS = 40
_SELECT = "SELECT toDate(time) AS day, tenant, count() AS events FROM {} {} GROUP BY day, tenant"
_VIEW = f"CREATE MATERIALIZED VIEW {{0}}_mv ON CLUSTER default TO {{0}}_days AS {_SELECT.format('{0}', '{1}')};"
# The newest file, with the exit code that is right for it.
_NEW_FILES = {
    "column and index": (
        "ALTER TABLE events ON CLUSTER default ADD COLUMN region String;\n"
        "ALTER TABLE events ON CLUSTER default ADD INDEX by_region region TYPE set(100);",
        0,
    ),
    "MODIFY QUERY": (
        f"ALTER TABLE events_mv ON CLUSTER default MODIFY QUERY {_SELECT.format('events', 'WHERE id > 0')};",
        0,
    ),
    "DROP and CREATE of a view": (
        f"DROP VIEW events_mv ON CLUSTER default SYNC;\n{_VIEW.format('events', 'WHERE id > 0')}",
        1,
    ),
}


def verify_migration() -> list[Row]:
    """Verify three new files after each history, and a backfill of five statements, all with default options."""
    rows = []
    for files in (_FILES, 10 * _FILES):
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            for number, text in zip(range(files), _history(), strict=False):
                (folder / f"{number}_earlier.up.sql").write_text(text)
            for what, (text, status) in _NEW_FILES.items():
                (folder / f"{files}_new.up.sql").write_text(text)
                seconds = measure(["--migration", folder], status=status).seconds
                rows.append(Row(f"verify {what}, after {files} files", SECONDS.format(seconds)))
    arguments = ["--schema", "schema.sql", "--migration", "view_then_backfill.sql"]
    backfill = measure(arguments, ROOT / "examples/migrations")
    return [*rows, Row("verify view_then_backfill.sql", SECONDS.format(backfill.seconds))]


def _history() -> Iterator[str]:
    """Yield files without end. Each eighth creates a table with a view, and a quarter of the rest alter `events`."""
    number, table = 0, "events"
    while True:
        if number % _FILES_OF_A_TABLE == 0:
            table = f"table_{number}" if number else table
            yield _tables(table)
        else:
            altered = "events" if number % 4 == 1 else table
            column = f"added_{number}"
            yield (
                f"ALTER TABLE {altered} ON CLUSTER default ADD COLUMN {column} UInt32 CODEC(ZSTD(1));\n"
                f"ALTER TABLE {altered} ON CLUSTER default COMMENT COLUMN {column} 'Added in file {number}';\n"
            )
        number += 1


def _tables(name: str) -> str:
    columns = ", ".join(f"value_{number} {_TYPES[number % len(_TYPES)]}" for number in range(_COLUMNS))
    return f"""
        CREATE TABLE {name} ON CLUSTER default (id UInt64, tenant String, time DateTime64(3), {columns})
        ENGINE = ReplicatedReplacingMergeTree PARTITION BY toYYYYMM(time) ORDER BY (tenant, id);
        CREATE TABLE {name}_days ON CLUSTER default (day Date, tenant String, events UInt64)
        ENGINE = ReplicatedSummingMergeTree ORDER BY (tenant, day);
        {_VIEW.format(name, "")}
    """
