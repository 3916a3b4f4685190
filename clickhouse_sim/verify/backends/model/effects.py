"""Find the tables whose rows a command reads, and those that it changes through a queue."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, field, replace

from clickhouse_sim.verify.backends.model.lag.lag import identity
from clickhouse_sim.verify.history.statements import is_detach
from replica.api.commands import (
    AlterTable,
    AttachPartition,
    Command,
    DropPart,
    DropPartition,
    MovePartition,
    Mutate,
    OptimizeTable,
    ReplacePartition,
)
from replica.api.errors import ClickHouseError
from replica.replication.mutations.commands import parse_commands
from replica.replication.state.replicated import TableState
from replica.server.service.server import Server

_Write = (
    AlterTable
    | AttachPartition
    | DropPart
    | DropPartition
    | MovePartition
    | Mutate
    | OptimizeTable
    | ReplacePartition
)


@dataclass(frozen=True, slots=True)
class Effects:
    """`reads` and `subquery_reads` map names to identities. `writes` says for each identity if it is replicated."""

    reads: dict[str, str] = field(default_factory=dict)
    subquery_reads: dict[str, str] = field(default_factory=dict)
    writes: dict[str, bool] = field(default_factory=dict)


def tables_named(command: Command) -> list[str]:
    return [".".join(name) for name in names_in(command)]


def names_in(command: Command) -> list[tuple[str, str]]:
    """Return the tables that a command acts on, including the source or target of a RENAME or partition command."""
    names = (
        (getattr(command, f"{prefix}database", ""), getattr(command, f"{prefix}table", ""))
        for prefix in ("", "from_", "to_")
    )
    return [(database, table) for database, table in names if table]


def without_wait(command: Command) -> Command:
    """Return a command that ends as soon as its change is recorded."""
    if isinstance(command, Mutate):
        return replace(command, mutations_sync=0)
    if isinstance(command, _Write) and not isinstance(command, AttachPartition):
        return replace(command, alter_sync=0)
    return command


def effects_of(command: Command, server: Server) -> Effects:
    effects = Effects()
    if not isinstance(command, _Write):
        return effects
    own = (command.database, command.table)
    read, written, in_subqueries = [], [own], []
    if isinstance(command, ReplacePartition):
        read = [(command.from_database, command.from_table)]
    elif isinstance(command, MovePartition):
        read, written = [own], [own, (command.to_database, command.to_table)]
    elif isinstance(command, OptimizeTable | AttachPartition) or is_detach(command):
        read = [own]
    elif isinstance(command, Mutate):
        with suppress(ClickHouseError):  # the server reports it
            in_subqueries = [name for each in parse_commands(command.commands) for name in each.tables]
    for names, found in ((read, effects.reads), (in_subqueries, effects.subquery_reads)):
        for name in names:
            with suppress(ClickHouseError):  # a Memory table or a view has no queue
                found[".".join(name)] = identity(server.table(*name).state)
    for name in written:
        with suppress(ClickHouseError):
            table = server.table(*name).state
            if isinstance(table, TableState) or isinstance(command, Mutate):
                effects.writes[identity(table)] = isinstance(table, TableState)
    return effects
