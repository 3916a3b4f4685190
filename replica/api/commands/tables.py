"""Statements that create, alter, describe and drop databases, tables and views.

In every definition, `or_replace` replaces whatever has the name, and `must_exist` makes that REPLACE TABLE.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from replica.api.commands.clients import ClientCommand

REPLACEMENT_PREFIX = "_tmp_replace_"  # of a table that is being filled, before it gets its name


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
    statistics: str = ""
    settings: str = ""


@dataclass(frozen=True, slots=True)
class Index:
    """A data skipping index."""

    name: str
    expression: str
    type: str
    granularity: int


@dataclass(frozen=True, slots=True)
class Constraint:
    """A constraint of the kind CHECK or ASSUME."""

    name: str
    kind: str
    expression: str


class MergingMode(StrEnum):
    """What a merge does with rows of equal sorting key. The value is its part of the engine's name."""

    ORDINARY = ""
    REPLACING = "Replacing"
    SUMMING = "Summing"
    AGGREGATING = "Aggregating"
    COLLAPSING = "Collapsing"
    VERSIONED_COLLAPSING = "VersionedCollapsing"
    COALESCING = "Coalescing"

    @property
    def lists_columns(self) -> bool:
        """Whether the engine's one argument is a list of the columns that it combines."""
        return self in (MergingMode.SUMMING, MergingMode.COALESCING)


class Engine(StrEnum):
    """Whether a table of the MergeTree family is replicated."""

    REPLICATED_MERGE_TREE = "ReplicatedMergeTree"
    MERGE_TREE = "MergeTree"
    SHARED_MERGE_TREE = "SharedMergeTree"  # only in what a server reports; see `as_reported`


@dataclass(frozen=True, slots=True)
class CreateTable:
    """CREATE TABLE … ENGINE = ReplicatedMergeTree(zookeeper_path, replica_name), or MergeTree, which has neither.

    Expressions are ClickHouse text; an empty `partition_by` means no partitions, an empty `primary_key` the
    sorting key. `zookeeper_path` and `replica_name` still hold their macros (`{shard}`, `{replica}`,
    `{database}`, `{table}`, `{uuid}`), which each server fills in for itself. `merging_columns` are the column
    names among the engine's arguments. Each of the `projections` is `name (SELECT …)`. A Log, TinyLog or
    StripeLog table is an unsorted MergeTree with that name in `log_engine`.

    The server maintains the last two fields. `metadata_version` counts ALTERs. `column_ids` has (name, id) for each
    name that RENAME or DROP COLUMN has touched; the id of any other column is its name.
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
    merging_mode: MergingMode = MergingMode.ORDINARY
    merging_columns: tuple[str, ...] = ()
    sample_by: str = ""
    ttl: str = ""
    indices: tuple[Index, ...] = ()
    projections: tuple[str, ...] = ()
    constraints: tuple[Constraint, ...] = ()
    comment: str = ""
    or_replace: bool = False
    must_exist: bool = False
    log_engine: str = ""
    metadata_version: int = 0
    column_ids: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class CreateMemoryTable:
    """CREATE TABLE … ENGINE = Memory, or Null if it `discards` its rows."""

    database: str
    table: str
    columns: tuple[ColumnDefinition, ...]
    discards: bool = False
    constraints: tuple[Constraint, ...] = ()
    if_not_exists: bool = False
    uuid: str = ""
    comment: str = ""
    or_replace: bool = False
    must_exist: bool = False


QUEUE_ENGINES = ("Kafka", "RabbitMQ", "NATS")
STREAM_ENGINES = (*QUEUE_ENGINES, "S3Queue", "AzureQueue", "FileLog")
"""The engines that push rows to their materialized views by themselves."""

FILE_ENGINES = (
    *("S3", "GCS", "OSS", "COSN", "AzureBlobStorage", "HDFS", "URL", "File", "Hive", "Hudi", "S3Queue", "AzureQueue"),
    *(lake + store for lake in ("Iceberg", "DeltaLake", "Paimon") for store in ("", "S3", "Azure", "HDFS", "Local")),
)
DICTIONARY_TABLE = "DictionaryTable"  # ENGINE = Dictionary(…), whose own name stands for dictionaries here
DECLARED_ENGINES = frozenset(
    (
        *STREAM_ENGINES,
        *FILE_ENGINES,
        *("PostgreSQL", "MaterializedPostgreSQL", "MySQL", "SQLite", "MongoDB", "Redis", "ODBC", "JDBC", "BigQuery"),
        *("Elasticsearch", "YTsaurus", "ArrowFlight", "ArrowStream", "ExternalDistributed", "Remote", "RemoteSecure"),
        *("Buffer", "EmbeddedRocksDB", "TimeSeries", "Executable", "ExecutablePool", "QueryRunner", DICTIONARY_TABLE),
        *("GenerateRandom", "FuzzJSON", "FuzzQuery", "Loop", "Obfuscate"),
        *("GraphiteMergeTree", "ReplicatedGraphiteMergeTree"),
    )
)
"""ClickHouse's table engines that the model lacks. Such a table is stored and shown, and every use is refused."""

UNKNOWN_COLUMNS = (ColumnDefinition("_unknown_structure", "UInt8"),)
"""Stands for the columns that ClickHouse would get from another system."""

TABLE_FUNCTIONS = "_table_function"
"""A view names `_table_function.s3` in place of a call such as `s3(…)`, so that no address is stored or reached."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CreateSpecialTable(CreateMemoryTable):
    """A dictionary, or a table with the engine Merge, Join, Set, KeeperMap or one of the `DECLARED_ENGINES`.

    `clauses` is the SQL after `ENGINE =`, or after a dictionary's name. `arguments` are the values from it that the
    engine's class needs, and `joined` the tables that a dictionary reads.
    """

    engine: str
    clauses: str
    arguments: Mapping[str, str]
    joined: tuple[tuple[str, str], ...] = ()

    @property
    def name(self) -> tuple[str, str]:
        return self.database, self.table

    @property
    def is_queue(self) -> bool:
        return self.engine in QUEUE_ENGINES

    @property
    def is_declared(self) -> bool:
        # Release 0.8.0 stored a CoalescingMergeTree table as a declared one.
        return self.engine in DECLARED_ENGINES or self.engine.endswith("CoalescingMergeTree")


TableDefinition = CreateTable | CreateSpecialTable | CreateMemoryTable


@dataclass(frozen=True, slots=True)
class CreateView:
    """CREATE MATERIALIZED VIEW … TO target AS SELECT … FROM source.

    `select` runs on every block inserted into the source, and its rows go to the target. The server fills in
    `columns`: those of the SELECT, unless they are declared. `joined` are the other tables that it reads. With
    `inner`, the server creates that table as the target and chooses its name.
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
    joined: tuple[tuple[str, str], ...] = ()
    inner: TableDefinition | None = None
    comment: str = ""
    or_replace: bool = False
    must_exist: bool = False
    ignores_extra_columns: bool = False  # those that the target lacks; with `columns`, any flaw of `select`


@dataclass(frozen=True, slots=True)
class CreatePlainView:
    """CREATE VIEW. `joined` are the tables that `select` reads."""

    database: str
    table: str
    select: str
    columns: tuple[ColumnDefinition, ...]
    joined: tuple[tuple[str, str], ...] = ()
    if_not_exists: bool = False
    uuid: str = ""
    comment: str = ""
    or_replace: bool = False
    must_exist: bool = False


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
    comment: str = ""
    or_replace: bool = False
    must_exist: bool = False


@dataclass(frozen=True, slots=True)
class CreateDistributed:
    """CREATE TABLE … ENGINE = Distributed. `engine_full` has the cluster, the sharding key and the settings."""

    database: str
    table: str
    target_database: str
    target_table: str
    columns: tuple[ColumnDefinition, ...]
    engine_full: str
    if_not_exists: bool = False
    uuid: str = ""
    comment: str = ""
    or_replace: bool = False
    must_exist: bool = False


Dependent = CreateView | CreatePlainView | CreateAlias | CreateDistributed

Definition = TableDefinition | Dependent


@dataclass(frozen=True, slots=True)
class CreateDatabase:
    """CREATE DATABASE with the Atomic engine."""

    database: str
    if_not_exists: bool = False
    uuid: str = ""
    comment: str = ""


@dataclass(frozen=True, slots=True)
class DropDatabase:
    """DROP DATABASE: drops its tables one by one, then the database."""

    database: str
    if_exists: bool = False
    sync: bool = True


DatabaseCommand = CreateDatabase | DropDatabase


@dataclass(frozen=True, slots=True)
class DescribeTable:
    """Returns one row per column: {name, type, default_type, default_expression}.

    `full` adds comment, codec_expression and ttl_expression.
    """

    database: str
    table: str
    full: bool = False


@dataclass(frozen=True, slots=True)
class DescribeStorage:
    """Returns one row about the table that holds the rows: {engine, select, order_by, partition_by, sample_by}.

    `select` is empty except for a plain view. An engine that supports FINAL adds {copy_engine, columns}: see
    `Merging` and `TableSchema.to_text`. The other keys describe the name itself: `described` is the rows of
    `DescribeTable` as JSON, and the rest are those of `Views.mirrored`.
    """

    database: str
    table: str


@dataclass(frozen=True, slots=True)
class ShowCreateTable:
    """Returns one row: {statement}, the CREATE statement of the table, or of the database if `table` is empty."""

    database: str
    table: str


@dataclass(frozen=True, slots=True)
class ListTables:
    """Returns one row per table, including system tables: `{database, name, engine}`."""


@dataclass(frozen=True, slots=True)
class ListParts:
    """Returns one row per part that a SELECT would read now: `{key, rows, is_masked, uuid, version}`.

    A key is `part:NAME:`, then the checksum and a serial number. A scan whose `paths` are such keys, up to
    any space, returns the rows of those parts. It computes the defaults of absent columns under `settings`.
    """

    database: str
    table: str
    sequential_consistency: bool = False
    settings: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class PrunePartitions:
    """Returns one row: the ids of the `partitions` in which no row can match, and the table's `version`.

    A row matches if it meets all conditions of one of the `filters`, under `settings`. A condition is the JSON of
    the engine's syntax tree.
    """

    database: str
    table: str
    filters: tuple[tuple[str, ...], ...]
    settings: tuple[tuple[str, str], ...] = ()


@dataclass(frozen=True, slots=True)
class ProbeTable:
    """What a server asks before it inserts into another's table. Returns one row.

    `columns` has the type and default kind of each name, `is_readonly` is as in system.replicas, and `delay` is its
    `absolute_delay`. A Distributed table adds its `target` and the servers of each of its `shards`.
    """

    database: str
    table: str


Question = (
    DescribeTable
    | ProbeTable
    | DescribeStorage
    | ShowCreateTable
    | ListTables
    | ListParts
    | PrunePartitions
    | ClientCommand
)


ALREADY_MERGED = "Partition skipped due to optimize_skip_merged_partitions"
"""The one reason for assigning no merge that is not a failure."""


@dataclass(frozen=True, slots=True)
class OptimizeTable:
    """OPTIMIZE TABLE. Returns one row per examined partition: `{partition_id, new_part, reason}`.

    `partition` is a value as text and `partition_id` an id; if both are empty, it applies to every partition. Returns
    when this replica has executed the merges.
    """

    database: str
    table: str
    partition: str = ""
    partition_id: str = ""
    final: bool = False
    deduplicate: bool = False
    deduplicate_by: tuple[str, ...] = ()
    cleanup: bool = False
    alter_sync: int = 1  # 0 does not wait, 2 waits for all replicas, and 3 for the active ones
    receive_timeout: float = 0  # limits the waits for the queue before a merge is assigned; 0 means the server's
    inactive_timeout: float | None = None
    skip_merged_partitions: bool = False  # FINAL leaves a partition that is one merged part already


@dataclass(frozen=True, slots=True)
class DropTable:
    """DROP TABLE, which also drops views and aliases; with `only_view`, DROP VIEW.

    With `sync`, it returns after the replica's znodes are removed. Otherwise they are removed after a delay.
    """

    database: str
    table: str
    if_exists: bool = False
    only_view: bool = False
    if_empty: bool = False
    sync: bool = True
    only_dictionary: bool = False
    checks_dependents: bool = True  # refuse if a dictionary reads the table


@dataclass(frozen=True, slots=True)
class AlterSettings:
    """ALTER TABLE … MODIFY SETTING or RESET SETTING, on this server only. Returns no rows.

    Settings in `modified` get the given values, and those in `reset` return to their defaults.
    """

    database: str
    table: str
    modified: Mapping[str, str] = field(default_factory=dict)
    reset: tuple[str, ...] = ()
