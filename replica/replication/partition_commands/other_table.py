"""The other table of a statement, and whether its parts can be parts of this one."""

from __future__ import annotations

from replica.api.errors import BadArguments, NotImplementedInModel, UnknownTable
from replica.definition.expression.spelling import plain_spelling
from replica.protocol.quoting import did_you_mean
from replica.replication.state.adoption import check_same_columns
from replica.replication.state.stored_table import StoredTable

_STRICT_MATCH = "enforce_index_structure_match_on_partition_manipulation"


def other_table(state: StoredTable, database: str, name: str) -> StoredTable:
    """Return a MergeTree table of the same server. Raises UnknownTable and TableIsReadOnly."""
    if failed := state.server.failed.get((database, name)):
        raise failed.error()
    tables = state.server.tables
    other = tables.get((database, name))
    if other is None:
        known = [each for _, each in sorted(tables)]
        raise UnknownTable(
            f"Table {database}.{name} does not exist or is not a MergeTree table.{did_you_mean(name, known)}"
        )
    if other.definition.log_engine:
        raise NotImplementedInModel(f"Table engine {other.definition.log_engine} doesn't support partitioning")
    return other


def check_same_structure(table: StoredTable, source: StoredTable) -> None:
    """Raises IncompatibleColumns or BadArguments unless the table can take parts of the source.

    ClickHouse: MergeTreeData.cpp, `checkStructureAndGetMergeTreeData`.
    """
    mine, theirs = table.structure, source.structure
    check_same_columns(table, source)
    for what, my_text, their_text in (
        ("ordering", mine.sorting_key.text, theirs.sorting_key.text),
        ("partition key", mine.partition_key.text, theirs.partition_key.text),
        ("primary key", mine.primary_key.text, theirs.primary_key.text),
    ):
        if plain_spelling(my_text) != plain_spelling(their_text):
            raise BadArguments(f"Tables {table.full_name} and {source.full_name} have different {what}")
    is_strict = table.definition.settings.get(_STRICT_MATCH, "0") != "0"
    for what, held, needed in (
        ("secondary indices", set[object](table.definition.indices), set[object](source.definition.indices)),
        ("projections", set[object](table.definition.projections), set[object](source.definition.projections)),
    ):
        if needed - held or (is_strict and held - needed):
            raise BadArguments(
                f"Tables {table.full_name} and {source.full_name} have different {what}: add the missing ones"
            )
