"""After quiescence, all replicas have the columns and values that result from one sequence of ALTERs."""

from __future__ import annotations

from collections.abc import Mapping

import pyarrow as pa

from clickhouse_sim.simulation.model.alter_statements import EXPLICIT_VALUES, NAMES, AddedColumn, AlterStatement
from clickhouse_sim.simulation.properties.broken import INVARIANTS, PropertyBroken
from replica.api.commands import CreateTable
from replica.api.errors import ClickHouseError, IncompatibleColumns

ONE_SCHEMA = INVARIANTS.add("replicas converge on one schema")
ALTER_IS_KEPT = INVARIANTS.add("an acknowledged ALTER is applied once")
VALUES_ARE_KEPT = INVARIANTS.add("altered columns equal the reference model")
OWN_PARTS_FIT = INVARIANTS.add("a table accepts the columns of its own detached parts")


class SchemaModel:
    """`sent` and `acknowledged` are keyed by the statements' markers. Methods raise PropertyBroken."""

    def __init__(self) -> None:
        self.sent: dict[str, AlterStatement] = {}
        self.acknowledged: set[str] = set()

    def check_definitions(self, definitions: Mapping[str, CreateTable], clears: int = 0) -> dict[str, AddedColumn]:
        """Return the added columns that all replicas have. Each of `clears` has raised the version too."""
        shapes = {
            name: (d.metadata_version, d.column_ids, d.columns, d.constraints) for name, d in definitions.items()
        }
        if len(set(shapes.values())) > 1:
            versions = {name: each.metadata_version for name, each in definitions.items()}
            raise PropertyBroken(ONE_SCHEMA, f"the definitions differ; their metadata versions are {versions}")
        table = next(iter(definitions.values()))
        applied = [each.name for each in table.constraints]
        if not self.acknowledged <= set(applied) or len(applied) + clears != table.metadata_version:
            raise PropertyBroken(
                ALTER_IS_KEPT,
                f"version {table.metadata_version} has {applied}; acknowledged: {sorted(self.acknowledged)}",
            )
        columns: dict[str, AddedColumn] = {}
        for marker in applied:
            columns = self.sent[marker].apply(columns)
        found = [(each.name, each.type) for each in table.columns if each.name in NAMES]
        if found != [(name, each.type) for name, each in columns.items()]:
            raise PropertyBroken(ALTER_IS_KEPT, f"{applied} must result in {columns}, not {found}")
        return columns


def check_values(replica: str, rows: pa.Table, columns: Mapping[str, AddedColumn]) -> None:
    """Raise PropertyBroken if a column has lost its values, or shows those of an earlier column of its name."""
    for name, column in columns.items():
        for key, value in zip(rows["k"].to_pylist(), rows[name].to_pylist(), strict=True):
            expected = key + column.origin if column.origin else EXPLICIT_VALUES.get(key, key)
            if value != (str(expected).encode() if column.type == "String" else expected):
                raise PropertyBroken(
                    VALUES_ARE_KEPT, f"{replica} has {name} = {value!r} at k = {key}, not {expected}"
                )


def check_attach_failure(error: ClickHouseError) -> None:
    """Raise PropertyBroken if ATTACH PARTITION refused a part for its columns. The plans' ALTERs always convert.

    A part may be refused for its metadata version, which is ahead of a lagging replica's.
    """
    if isinstance(error, IncompatibleColumns) and "different columns" in error.message:
        raise PropertyBroken(OWN_PARTS_FIT, error.message)
