"""The texts in a database's log and `metadata` znodes, and the digest of a replica's tables.

No text names the database of its table, because that name can differ between replicas.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import lru_cache
from typing import TypeVar

from replica.api.commands import (
    AttachTable,
    Command,
    CreateAlias,
    CreateTable,
    CreateView,
    Definition,
    DetachTable,
    DropTable,
    Engine,
    RenameTable,
    TableDefinition,
)
from replica.definition.metadata.clauses import comment_clause, words
from replica.definition.metadata.create_statement import create_table_query
from replica.definition.metadata.create_view import create_dependent_query
from replica.hashing.siphash import siphash128
from replica.protocol.quoting import backquote_if_needed

_Table = TypeVar("_Table", bound=TableDefinition)


def is_replicated(definition: Definition | None) -> bool:
    return isinstance(definition, CreateTable) and definition.engine is Engine.REPLICATED_MERGE_TREE


def metadata_text(definition: Definition) -> str:
    """Return the value of `metadata/<table>` (DatabaseOnDisk.cpp, `getObjectDefinitionFromCreateQuery`)."""
    kind, body = _kind_and_body(definition)
    return f"ATTACH {kind} _ UUID '{definition.uuid}' {body}\n"


def uuid_of_metadata(text: str) -> str:
    return text.partition("'")[2].partition("'")[0]


def with_column_comments(table: _Table, source: CreateTable | CreateView) -> _Table:
    """Return the table with the comments that its columns have in `source`."""
    comments = {column.name: column.comment for column in source.columns}
    columns = (replace(column, comment=comments.get(column.name, column.comment)) for column in table.columns)
    return replace(table, columns=tuple(columns))


def query_of_metadata(table: str, text: str) -> str:
    """Return the CREATE statement for the value of `metadata/<table>`."""
    return text.replace("ATTACH", "CREATE", 1).replace(" _ ", f" {backquote_if_needed(table)} ", 1)


def query_text(command: Command, select: str = "") -> str:
    """Return the statement of a command that creates, drops or renames; "" for any other. See `ReplicateDdl`."""
    if isinstance(command, Definition):
        return _create_query(command, select)
    if not isinstance(command, DropTable | RenameTable | DetachTable | AttachTable):
        return ""
    name = backquote_if_needed(command.table)
    if isinstance(command, AttachTable):
        return words("ATTACH TABLE", "IF NOT EXISTS" if command.if_not_exists else "", name)
    name = f"IF EXISTS {name}" if command.if_exists else name
    if isinstance(command, DetachTable):
        return f"DETACH TABLE {name} PERMANENTLY"
    if isinstance(command, DropTable):
        return words(
            "DROP", "DICTIONARY" if command.only_dictionary else "TABLE", name, "SYNC" if command.sync else ""
        )
    other = backquote_if_needed(command.to_table)
    return f"EXCHANGE TABLES {name} AND {other}" if command.exchange else f"RENAME TABLE {name} TO {other}"


def _create_query(definition: Definition, select: str) -> str:
    kind, body = _kind_and_body(definition)
    if select and isinstance(definition, CreateView):
        ending = words(comment_clause(definition.comment), "AS", definition.select)
        body = f"{body.removesuffix(ending)}POPULATE {ending}"
    elif select:
        body = f"{body} AS {select}"
    verb = "CREATE OR REPLACE" if definition.or_replace else "CREATE"
    condition = "IF NOT EXISTS" if definition.if_not_exists else ""
    return words(verb, kind, condition, backquote_if_needed(definition.table), f"UUID '{definition.uuid}'", body)


def _kind_and_body(definition: Definition) -> tuple[str, str]:
    nameless = replace(definition, database="_", table="_")
    if isinstance(nameless, CreateView) and nameless.inner:  # the text has only the columns of the inner table
        nameless = replace(nameless, inner=with_column_comments(nameless.inner, nameless))
    if isinstance(nameless, TableDefinition):
        query = create_table_query(nameless)
    else:
        query = create_dependent_query(nameless, () if isinstance(nameless, CreateAlias) else nameless.columns)
    kind, _, body = query.removeprefix("CREATE ").partition(" _._ ")
    return kind, body


def digest_of(tables: Mapping[str, Definition | None]) -> int:
    """Return the sum of a hash of each table's name and metadata (DatabaseReplicated.cpp, `getMetadataHash`).

    Unlike in ClickHouse, a replicated table counts only with its UUID. Its own log changes its structure at any time.
    """
    texts = (
        name + (table.uuid if is_replicated(table) else metadata_text(table))
        for name, table in tables.items()
        if table
    )
    return sum(map(_hash, texts)) % 2**64


@lru_cache(maxsize=4096)
def _hash(text: str) -> int:
    low, high = siphash128(text.encode(errors="surrogateescape"))
    return low ^ high
