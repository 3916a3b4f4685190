"""The part of a definition that replicas share, as they read it from znodes and ALTER_METADATA entries.

ClickHouse: ReplicatedMergeTreeTableMetadata.cpp, `Diff::getNewMetadata`.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace

from replica.api.commands import ColumnDefinition, CreateTable
from replica.api.errors import CannotParseText
from replica.definition.metadata.table_structure import TableStructure
from replica.definition.metadata.table_syntax import table_definition
from replica.definition.sql_engine.syntax import parse
from replica.schema import TableSchema

_ELEMENTS = {"indices": "INDEX", "projections": "PROJECTION", "constraints": "CONSTRAINT"}
_TOKEN = re.compile(r"""'(?:[^'\\]|\\.)*'|`(?:[^`\\]|\\.)*`|[][(){},]""", re.DOTALL)


@dataclass(frozen=True, slots=True)
class SharedMetadata:
    """The texts of the `columns` and `metadata` znodes at one version."""

    version: int
    columns: str
    metadata: str

    def applied_to(
        self, old: CreateTable, column_ids: tuple[tuple[str, str], ...]
    ) -> tuple[CreateTable, TableStructure]:
        """Return a replica's definition with this metadata. Raises ClickHouseError; may call the SQL engine."""
        lines = {label: text for label, _, text in (line.partition(": ") for line in self.metadata.split("\n"))}
        if "primary key" not in lines:
            raise CannotParseText(f"The table metadata of version {self.version} has no primary key line")
        columns = tuple(
            ColumnDefinition(
                c.name, c.type.text, c.default, c.default_kind, c.comment, c.codec, c.ttl, c.statistics, c.settings
            )
            for c in TableSchema.parse(self.columns).columns
        )
        listed = [f"{word} {each}" for label, word in _ELEMENTS.items() for each in _split(lines.get(label, ""))]
        elements = table_definition(
            parse(f"CREATE TABLE t ({', '.join(['a Int8', *listed])}) ENGINE MergeTree"), "", ""
        )
        assert isinstance(elements, CreateTable)
        new = replace(
            old,
            columns=columns,
            order_by=_key(lines.get("sorting key", lines["primary key"])),
            primary_key=_key(lines["primary key"]) if old.primary_key or "sorting key" in lines else "",
            sample_by=lines.get("sampling expression", ""),
            ttl=lines.get("ttl", ""),
            indices=elements.indices,
            projections=elements.projections,
            constraints=elements.constraints,
            metadata_version=self.version,
            column_ids=column_ids,
        )
        return new, TableStructure.from_definition(new)


def _key(text: str) -> str:
    return f"({text})" if len(_split(text)) > 1 else text or "tuple()"


def _split(text: str) -> list[str]:
    """Split at the commas outside brackets and quotes. The engine has no parser for these bare lists."""
    items, start, depth = [], 0, 0
    for token in _TOKEN.finditer(text):
        depth += (token[0] in "([{") - (token[0] in ")]}")
        if token[0] == "," and not depth:
            items.append(text[start : token.start()])
            start = token.end()
    return [*items, text[start:]] if text else []
