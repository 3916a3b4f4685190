"""A table's columns, keys and settings, and their text in znodes.

All replicas must agree on it: a joining replica compares it with the `metadata` and `columns` znodes
(ClickHouse: ReplicatedMergeTreeTableMetadata.cpp).
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field, replace
from functools import lru_cache

from replica.api.commands import CreateTable, MergingMode, TableDefinition
from replica.api.errors import IncompatibleColumns, MetadataMismatch, ThereIsNoColumn
from replica.definition.expression.defaults import check_defaults
from replica.definition.expression.key import Key, check_primary_key, compile_key
from replica.definition.expression.spelling import plain_spelling
from replica.definition.metadata.clauses import constraint_text, index_text
from replica.definition.metadata.merging import Merging
from replica.definition.metadata.partition import PartitionKey
from replica.definition.metadata.settings import MergeTreeSettings
from replica.definition.metadata.ttl import TtlRule, ttl_rules
from replica.protocol.plurals import counted
from replica.protocol.quoting import unescape
from replica.schema import TableSchema

_GRANULARITY_BYTES = "10485760"


def compile_schema(definition: TableDefinition) -> TableSchema:
    """Return the columns and CHECK constraints of a table. Raises ClickHouseError; may call the SQL engine."""
    checks = [(each.name, each.expression) for each in definition.constraints if each.kind == "CHECK"]
    schema = check_defaults(TableSchema.from_definitions(definition.columns, checks))
    if isinstance(definition, CreateTable) and definition.metadata_version:
        return replace(schema, version=definition.metadata_version, ids=definition.column_ids)
    return schema


@dataclass(frozen=True, slots=True)
class _ByText:
    """Makes a definition hashable."""

    text: str
    definition: CreateTable = field(compare=False)


@lru_cache(maxsize=4096)
def _compiled(key: _ByText) -> TableStructure:
    """The servers of a throwaway cluster load the same definitions at every start."""
    return TableStructure._compile(key.definition)


@dataclass(frozen=True, slots=True)
class TableStructure:
    """Columns, keys and settings, compiled. The fields after `ttl_rules` are text for the `metadata` znode."""

    schema: TableSchema
    sorting_key: Key
    primary_key: Key
    partition_key: PartitionKey
    settings: MergeTreeSettings
    merging: Merging = field(default_factory=Merging)
    ttl_rules: tuple[TtlRule, ...] = ()
    sample_by: str = ""
    ttl: str = ""
    indices: str = ""
    projections: str = ""
    constraints: str = ""
    granularity_bytes: str = _GRANULARITY_BYTES

    @staticmethod
    def from_definition(definition: CreateTable) -> TableStructure:
        """Raises ClickHouseError for an invalid definition. May call the SQL engine, which blocks."""
        return _compiled(_ByText(repr(definition), definition))

    @staticmethod
    def _compile(definition: CreateTable) -> TableStructure:
        schema = compile_schema(definition)
        settings = MergeTreeSettings.from_text(definition.settings)
        nullable, floats = bool(settings.allow_nullable_key), bool(settings.allow_floating_point_partition_key)
        sorting_key = compile_key(definition.order_by, schema, nullable)
        primary_key = compile_key(definition.primary_key, schema, nullable) if definition.primary_key else sorting_key
        check_primary_key(primary_key, sorting_key)
        partition_key = PartitionKey.compile(definition.partition_by, schema, nullable, floats)
        return TableStructure(
            schema,
            sorting_key,
            primary_key,
            partition_key,
            settings,
            Merging.of(definition),
            ttl_rules(definition.ttl, schema),
            sample_by=definition.sample_by,
            ttl=definition.ttl,
            indices=", ".join(map(index_text, definition.indices)),
            projections=", ".join(definition.projections),
            constraints=", ".join(map(constraint_text, definition.constraints)),
            granularity_bytes=definition.settings.get("index_granularity_bytes", _GRANULARITY_BYTES),
        )

    @property
    def columns_text(self) -> str:
        return self.schema.to_text()

    @property
    def metadata_text(self) -> str:
        """Lines in ClickHouse's fixed order; a sorting key of its own comes only beside a different primary key."""
        lines = [
            "metadata format version: 1",
            "date column: ",
            f"sampling expression: {self.sample_by}",
            f"index granularity: {self.settings.index_granularity}",
            f"mode: {self.merging.number}",
            f"sign column: {self.merging.sign}",
            f"primary key: {self.primary_key.text}",
            "data format version: 1",
            f"partition key: {self.partition_key.text}",
        ]
        if self.sorting_key.text != self.primary_key.text:
            lines.append(f"sorting key: {self.sorting_key.text}")
        optional = {
            "ttl": self.ttl,
            "indices": self.indices,
            "projections": self.projections,
            "granularity bytes": "" if self.granularity_bytes == "0" else self.granularity_bytes,
            "constraints": self.constraints,
            "merge parameters format version": "2",
            "version column": self.merging.version,
            "is_deleted column": self.merging.is_deleted,
            "columns to sum": ",".join(self.merging.summed),
        }
        lines += [f"{label}: {text}" for label, text in optional.items() if text]
        return "".join(f"{line}\n" for line in lines)

    def check_deduplicate_by(self, names: tuple[str, ...]) -> None:
        """Raises NoSuchColumnInTable, and ThereIsNoColumn when a column of a key is not among the names."""
        for name in names:
            self.schema.column(name)
        keys = (self.sorting_key, self.primary_key, self.partition_key.key)
        used = {column for key in keys for expression in key.expressions for column in expression.columns}
        if self.merging.mode is MergingMode.VERSIONED_COLLAPSING:  # the engine appends it to the sorting key
            used.add(self.merging.version)
        if missing := [name for name in self.schema.names if name in used and name not in names]:
            raise ThereIsNoColumn(
                "DEDUPLICATE BY must name all columns of ORDER BY, PRIMARY KEY and PARTITION BY, "
                f"and {', '.join(missing)} is missing"
            )

    def check_same(self, metadata_text: str, columns_text: str, where: str) -> None:
        """Raises IncompatibleColumns or MetadataMismatch, with the columns or the first line that differ."""
        if not _same_text(columns_text, self.columns_text):
            raise IncompatibleColumns(
                f"The table at {where} has different columns: {_other_columns(columns_text, self.columns_text)}"
            )
        if not _same_text(metadata_text, self.metadata_text):
            raise MetadataMismatch(
                f"The table at {where} has different metadata: {_first_difference(metadata_text, self.metadata_text)}"
            )


def _same_text(theirs: str, ours: str) -> bool:
    return theirs == ours or _respelled(theirs) == _respelled(ours)


def _respelled(text: str) -> str:
    text = re.sub(r"\tCOMMENT [^\t\n]+", "", text)  # each replica has its own comments
    text = re.sub(r"(?m)^(\w+ key: )(.+)", lambda key: key[1] + plain_spelling(key[2]), text)
    return re.sub(r"(?<=\tDEFAULT\t)[^\t\n]+", lambda default: plain_spelling(unescape(default[0])), text)


def _other_columns(theirs: str, ours: str) -> str:
    """Which columns are only there, only here, or declared otherwise; both texts begin with a version and a count."""
    their_columns, our_columns = theirs.splitlines()[2:], ours.splitlines()[2:]
    only_theirs = [line for line in their_columns if line not in our_columns]
    only_ours = [line for line in our_columns if line not in their_columns]
    if only_theirs and only_ours:
        return f"it has {_listed(only_theirs)}, but the statement has {_listed(only_ours)}"
    if only_theirs:
        return f"it also has {_listed(only_theirs)}, which the statement lacks"
    if only_ours:
        return f"it has no {_listed(only_ours)}, which the statement has"
    return f"the order differs: {_listed(their_columns)} in the table, {_listed(our_columns)} in the statement"


def _listed(columns: list[str]) -> str:
    return ", ".join(line.replace("\t", " ") for line in columns)


def _first_difference(theirs: str, ours: str) -> str:
    their_lines, our_lines = theirs.splitlines(), ours.splitlines()
    for their_line, our_line in zip(their_lines, our_lines, strict=False):
        if their_line != our_line:
            return f"it has {their_line!r}, but the statement has {our_line!r}"
    return f"it has {counted(len(their_lines), 'line')}, but the statement produces {len(our_lines)}"
