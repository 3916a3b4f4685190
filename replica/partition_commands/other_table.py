"""The other table of a statement, and whether its parts can be parts of this one."""

from __future__ import annotations

from replica.api.errors import BadArguments, IncompatibleColumns, UnknownTable
from replica.expression.spelling import plain_spelling
from replica.protocol.quoting import did_you_mean
from replica.state.stored_table import StoredTable


def other_table(state: StoredTable, database: str, name: str) -> StoredTable:
    """Return a MergeTree table of the same server. Raises UnknownTable."""
    tables = state.server.tables
    other = tables.get((database, name))
    if other is None:
        known = [each for _, each in sorted(tables)]
        raise UnknownTable(
            f"Table {database}.{name} does not exist or is not a MergeTree table.{did_you_mean(name, known)}"
        )
    return other


def check_same_structure(one: StoredTable, other: StoredTable) -> None:
    """Raises IncompatibleColumns or BadArguments unless parts of one table can be parts of the other."""
    mine, theirs = one.structure, other.structure
    if [(each.name, each.type) for each in mine.schema.stored.columns] != [
        (each.name, each.type) for each in theirs.schema.stored.columns
    ]:
        raise IncompatibleColumns(f"Tables {one.full_name} and {other.full_name} have different structure")
    for what, my_text, their_text in (
        ("ordering", mine.sorting_key.text, theirs.sorting_key.text),
        ("partition key", mine.partition_key.text, theirs.partition_key.text),
        ("primary key", mine.primary_key.text, theirs.primary_key.text),
    ):
        if plain_spelling(my_text) != plain_spelling(their_text):
            raise BadArguments(f"Tables {one.full_name} and {other.full_name} have different {what}")
