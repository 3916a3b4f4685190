"""Statements that create, alter, describe and drop tables and views."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum


@dataclass(frozen=True, slots=True)
class ColumnDefinition:
    """A column as DDL gives it: type, default expression, codec (`CODEC(…)`) and TTL as ClickHouse text.

    `default_kind` is DEFAULT, MATERIALIZED, ALIAS or EPHEMERAL; it has no meaning without a `default`.
    """

    name: str
    type: str
    default: str | None = None
    default_kind: str = "DEFAULT"
    comment: str = ""
    codec: str = ""
    ttl: str = ""


class Engine(StrEnum):
    """The engine of a table."""

    REPLICATED_MERGE_TREE = "ReplicatedMergeTree"
    MERGE_TREE = "MergeTree"


@dataclass(frozen=True, slots=True)
class CreateTable:
    """CREATE TABLE … ENGINE = ReplicatedMergeTree(zookeeper_path, replica_name), or MergeTree, which has neither.

    Expressions are ClickHouse text; an empty `partition_by` means no partitions, an empty `primary_key` the
    sorting key. `zookeeper_path` and `replica_name` still hold their macros (`{shard}`, `{replica}`,
    `{database}`, `{table}`, `{uuid}`), which each server fills in for itself.
    """

    database: str
    table: str
    columns: tuple[ColumnDefinition, ...]
    zookeeper_path: str
    replica_name: str
    order_by: str
    partition_by: str = ""
    primary_key: str = ""
    settings: Mapping[str, str] = field(default_factory=dict)
    if_not_exists: bool = False
    uuid: str = ""
    engine: Engine = Engine.REPLICATED_MERGE_TREE


@dataclass(frozen=True, slots=True)
class CreateView:
    """CREATE MATERIALIZED VIEW … TO target AS SELECT … FROM source.

    `select` is run over every block that is inserted into the source, its rows go into the target. `columns` are what
    it gives, with the types that the target has for them: the server fills them in.
    """

    database: str
    table: str
    target_database: str
    target_table: str
    source_database: str
    source_table: str
    select: str
    columns: tuple[ColumnDefinition, ...] = ()
    if_not_exists: bool = False
    uuid: str = ""


@dataclass(frozen=True, slots=True)
class CreateAlias:
    """CREATE TABLE … ENGINE = Alias(target): a second name of a table. `arguments` are the engine's as written."""

    database: str
    table: str
    target_database: str
    target_table: str
    arguments: tuple[str, ...]
    if_not_exists: bool = False
    uuid: str = ""


Dependent = CreateView | CreateAlias

Definition = CreateTable | Dependent


@dataclass(frozen=True, slots=True)
class DescribeTable:
    """Answers one row a column: {name, type, default_type, default_expression}."""

    database: str
    table: str


@dataclass(frozen=True, slots=True)
class ShowCreateTable:
    """Answers one row: {statement}, the CREATE TABLE that makes the table again."""

    database: str
    table: str


@dataclass(frozen=True, slots=True)
class ListTables:
    """Answers one row a table: {database, name, engine}; the system tables are among them."""


Question = DescribeTable | ShowCreateTable | ListTables


@dataclass(frozen=True, slots=True)
class OptimizeTable:
    """OPTIMIZE TABLE: one row for each partition that was looked at: {partition_id, new_part, reason}.

    `partition` is the text of a value, `partition_id` an id; both empty: every partition. Returns when this replica
    has carried out what was assigned.
    """

    database: str
    table: str
    partition: str = ""
    partition_id: str = ""
    final: bool = False
    deduplicate: bool = False
    deduplicate_by: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class DropTable:
    """DROP TABLE: answers no rows, when the table has left this server and its replica's znodes are gone.

    It drops views and aliases, too; DROP VIEW, with `only_view`, nothing else than views.
    """

    database: str
    table: str
    if_exists: bool = False
    only_view: bool = False


@dataclass(frozen=True, slots=True)
class AlterSettings:
    """ALTER TABLE … MODIFY SETTING or RESET SETTING, of the table on this server; no rows.

    The settings in `modified` get these values, those in `reset` lose theirs and have the default again.
    """

    database: str
    table: str
    modified: Mapping[str, str] = field(default_factory=dict)
    reset: tuple[str, ...] = ()


AlterCommand = AlterSettings
