"""Requests to a server and their results, as immutable values."""

from replica.api.commands.alter import AlterTable, ModifyQuery
from replica.api.commands.faults import ArmFault, FaultCommand, ListFaults
from replica.api.commands.inserts import (
    BlockOutcome,
    DeduplicateInsert,
    DeduplicateInsertSelect,
    InsertOptions,
    InsertStatus,
    PartOutcome,
    RowSource,
    ViewOutcome,
)
from replica.api.commands.mutations import KillMutation, Mutate
from replica.api.commands.partitions import (
    AttachPartition,
    DropDetached,
    DropPart,
    DropPartition,
    FetchPartition,
    ForgetPartition,
    MovePartition,
    PartitionCommand,
    ReplacePartition,
)
from replica.api.commands.serialization import from_json, to_json
from replica.api.commands.system import (
    Action,
    DropReplica,
    FlushAsyncInserts,
    RestartReplica,
    RestoreReplica,
    SwitchAction,
    SyncMode,
    SyncReplica,
    SystemCommand,
)
from replica.api.commands.table_statements import AttachTable, CheckTable, DetachTable, NameCommand, RenameTable
from replica.api.commands.tables import (
    AlterCommand,
    AlterSettings,
    ColumnDefinition,
    Constraint,
    CreateAlias,
    CreateDatabase,
    CreateDistributed,
    CreateMemoryTable,
    CreatePlainView,
    CreateTable,
    CreateView,
    DatabaseCommand,
    Definition,
    Dependent,
    DescribeStorage,
    DescribeTable,
    DropDatabase,
    DropTable,
    Engine,
    Index,
    ListTables,
    MergingMode,
    OptimizeTable,
    Question,
    ShowCreateTable,
    TableDefinition,
)

Command = (
    Definition
    | DatabaseCommand
    | DropTable
    | Question
    | OptimizeTable
    | Mutate
    | KillMutation
    | AlterCommand
    | AlterTable
    | ModifyQuery
    | PartitionCommand
    | SystemCommand
    | FaultCommand
    | NameCommand
    | CheckTable
)

__all__ = [
    "Action",
    "AlterCommand",
    "AlterSettings",
    "AlterTable",
    "ArmFault",
    "AttachPartition",
    "AttachTable",
    "BlockOutcome",
    "CheckTable",
    "ColumnDefinition",
    "Command",
    "Constraint",
    "CreateAlias",
    "CreateDatabase",
    "CreateDistributed",
    "CreateMemoryTable",
    "CreatePlainView",
    "CreateTable",
    "CreateView",
    "DatabaseCommand",
    "DeduplicateInsert",
    "DeduplicateInsertSelect",
    "Definition",
    "Dependent",
    "DescribeStorage",
    "DescribeTable",
    "DetachTable",
    "DropDatabase",
    "DropDetached",
    "DropPart",
    "DropPartition",
    "DropReplica",
    "DropTable",
    "Engine",
    "FaultCommand",
    "FetchPartition",
    "FlushAsyncInserts",
    "ForgetPartition",
    "Index",
    "InsertOptions",
    "InsertStatus",
    "KillMutation",
    "ListFaults",
    "ListTables",
    "MergingMode",
    "ModifyQuery",
    "MovePartition",
    "Mutate",
    "NameCommand",
    "OptimizeTable",
    "PartOutcome",
    "PartitionCommand",
    "Question",
    "RenameTable",
    "ReplacePartition",
    "RestartReplica",
    "RestoreReplica",
    "RowSource",
    "ShowCreateTable",
    "SwitchAction",
    "SyncMode",
    "SyncReplica",
    "SystemCommand",
    "TableDefinition",
    "ViewOutcome",
    "from_json",
    "to_json",
]
