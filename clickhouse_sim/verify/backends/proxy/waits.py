"""Find the replicas that a write waits for, by its settings and the release (StorageReplicatedMergeTree.cpp)."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import NamedTuple

from clickhouse_sim.faults.catalog import Kind
from clickhouse_sim.verify.backends.proxy.catalog import Table
from clickhouse_sim.verify.statements.description import Description

_MUTATIONS = ("DELETE", "UPDATE", "MATERIALIZE", "APPLY")
_ON_EACH_HOST = frozenset(("MODIFY_SETTING", "RESET_SETTING", "COMMENT_COLUMN", "MODIFY_COMMENT"))  # DDLWorker.cpp


class Waits(NamedTuple):
    """With `is_for_any`, the write waits for one of `awaited`, which the servers choose.

    With `is_optional`, it may have no effect and wait for none.
    """

    awaited: Sequence[Table]
    lagging: Sequence[Table] = ()
    is_for_any: bool = False
    is_optional: bool = False


def waits_of(write: Description, replicas: Sequence[Table]) -> Waits:
    """Return the replicas that a write waits for, and those that may lag.

    `replicas` begin with the one that receives the write. A quorum takes them in this order.
    """
    count = awaited_count(write, len(replicas))
    if write.kind is Kind.INSERT:  # the part is committed without the queue of its own replica
        return Waits(replicas[1:count], replicas[max(1, count) :])
    commands = {command["command_type"] for command in write.alterations}
    if commands and commands <= _ON_EACH_HOST:  # it does not enter the log
        return Waits(())
    if has_one_leader(replicas[0]):
        if write.tree.get("kind") == "Truncate":
            return Waits(replicas)
        if write.type == "Optimize" and count:  # it waits only if it finds parts to merge
            return Waits(replicas, is_optional=True)
        if "DROP_PARTITION" in commands:  # also DETACH; the leader executes it
            replicas = sorted(replicas, key=is_leader, reverse=True)
            return Waits(replicas[:count], replicas[count:])
    if write.cluster and 0 < count < len(replicas):
        return Waits(replicas, is_for_any=write.kind is not Kind.DDL)
    return Waits(replicas[:count], replicas[count:])


def may_wait(statement: Description) -> bool:
    """Return False if no stopped queue can block the statement, however long it runs."""
    if statement.kind in (Kind.CHANGE, Kind.SYSTEM) or statement.cluster:
        return True
    settings = statement.context.effective_settings
    may_have_quorum = settings.get("insert_quorum", "0") != "0" or "profile" in settings
    return statement.kind is Kind.INSERT and may_have_quorum


def has_one_leader(table: Table) -> bool:
    return bool(table.path) and table.server.version < (20, 5)


def is_leader(table: Table) -> bool:
    return table.server.column(f"SELECT is_leader FROM system.replicas WHERE {table.condition}") == ["1"]


def is_lightweight(write: Description) -> bool:
    """Return True if its log entries only add or drop parts. Merges, mutations and other ALTERs do more."""
    if write.type == "Optimize" or mutates_rows(write):
        return False
    return all(command["command_type"].endswith("_PARTITION") for command in write.alterations)


def moves_partition(write: Description) -> bool:
    return any(command["command_type"] == "MOVE_PARTITION" for command in write.alterations)


def mutates_rows(statement: Description) -> bool:
    return statement.type in ("Delete", "Update") or any(
        command["command_type"].startswith(_MUTATIONS) or command.get("clear_column")
        for command in statement.alterations
    )


def awaited_count(statement: Description, replicas: int) -> int:
    """Return how many replicas must have a statement's effect before it ends."""
    settings, commands = statement.context.effective_settings, statement.alterations
    if statement.kind is Kind.INSERT:
        quorum = settings.get("insert_quorum", "0")
        return replicas // 2 + 1 if quorum.lower() == "auto" else _number(quorum)
    if statement.type in ("Delete", "Update"):
        level = settings.get("lightweight_deletes_sync", "2")
    elif commands and all(command["command_type"].startswith(_MUTATIONS) for command in commands):
        level = settings.get("mutations_sync", "0")
    else:
        alias = "replication_alter_partitions_sync"
        level = statement.context.settings.get(alias) or settings.get("alter_sync") or settings.get(alias, "1")
    return _number(level) if _number(level) < 2 else replicas


def _number(text: str) -> int:
    """Read a setting as a number, as old ClickHouse does: by its leading digits, so `False` is 0.

    A current release refuses other text.
    """
    digits = re.match(r"\+?\d{1,20}", text)
    return int(digits[0]) if digits else 0
